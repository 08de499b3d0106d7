"""Starts the clusters and the other processes of all tests in this directory."""

import itertools
import json
import os
import random
import shlex
import shutil
import socket
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

NEWEST_ETCD = Path(os.environ["ETCD_DIR"])
ENGINES = {"etcd": [NEWEST_ETCD / "etcd"], "quorate": [os.environ["QUORATE"], "node"]}
OLDER_ETCDS = {Path(it).name: [Path(it, "etcd")] for it in os.environ["OLDER_ETCD_DIRS"].split(":")}
# On Debian 12, the installed etcd is 3.4.
PROGRAMS = {"installed": [shutil.which("etcd")]} | OLDER_ETCDS | ENGINES
PASSWORD = "secret"
TIMEOUT_SECONDS = 120

# With a loopback address for each run, no other process takes a port between its choice and its use.
HOST = f"127.77.{random.randrange(256)}.{random.randrange(1, 255)}"
PORTS = itertools.count(12000)


def free_port():
    for port in PORTS:
        with socket.socket() as probe:
            try:
                probe.bind((HOST, port))
                return port
            except OSError:
                continue


def wait_for(condition, seconds=TIMEOUT_SECONDS):
    """Returns the first true result of `condition`, which may fail until the timeout."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            result = condition()
            assert result, "timed out"
            return result
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
        time.sleep(0.2)


def as_flags(**settings):
    return [f"--{name.replace('_', '-')}={value}" for name, value in settings.items()]


class Process(subprocess.Popen):
    """A process that is killed at the end of its `with` block."""

    def __exit__(self, *error):
        self.kill()
        super().__exit__(*error)

    def read_lines(self, count):
        return [self.stdout.readline().strip() for _ in range(count)]


class Tool:
    """A program that runs in `directory` with only the given variables."""

    def __init__(self, program, directory, variables=()):
        self.program, self.directory, self.variables = program, directory, dict(variables)

    def using(self, **options):
        """Returns the same tool with other options of etcdctl. An empty one is unset."""
        changed = {f"ETCDCTL_{name.upper()}": value for name, value in options.items()}
        variables = {name: value for name, value in (self.variables | changed).items() if value}
        return Tool(self.program, self.directory, variables)

    def start(self, arguments, **streams):
        return Process(
            [self.program, *shlex.split(arguments)],
            cwd=self.directory,
            env={"PATH": os.environ["PATH"], **self.variables},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            **streams,
        )

    def __call__(self, arguments, stdin="", error=None):
        """Returns the output. The program has to succeed, or to fail with the text `error`."""
        with self.start(arguments, stderr=subprocess.PIPE) as process:
            try:
                stdout, stderr = process.communicate(stdin, TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                stdout, stderr = process.communicate()
        report = f"{arguments}: exit code {process.returncode}\n{stdout}\n{stderr}"
        if error is None:
            assert process.returncode == 0, report
        else:
            assert process.returncode > 0 and error in stdout + stderr, report
        return stdout.strip()

    def json(self, arguments):
        return json.loads(self(f"{arguments} -w json"))


def create_certificates(directory):
    openssl = Tool("openssl", directory)
    new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    openssl(f"{new} -subj /CN=ca -out ca.pem -keyout ca.key -addext keyUsage=keyCertSign")
    signed = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE"
    hosts = f"-addext subjectAltName=IP:{HOST},IP:127.0.0.1,DNS:localhost"
    # The JSON gateway refuses certificates with a common name while authentication is on.
    subjects = {"node": "/CN=node", "client": "/O=tests", "root": "/O=system:masters/CN=root"}
    for name, subject in subjects.items():
        openssl(f"{new} {signed} {hosts} -subj {subject} -out {name}.pem -keyout {name}.key")
    openssl("pkey -in node.key -pubout -out node.pub")


class Member:
    def __init__(self, name, scheme):
        self.name, self.port, self.process = name, free_port(), None
        self.url = f"{scheme}://{HOST}:{self.port}"
        self.peer_url = f"{scheme}://{HOST}:{free_port()}"

    def kill(self):
        self.process.kill()
        self.process.wait()


class Cluster(ExitStack):
    """Members of one engine. Their data, logs and certificates are in `directory`.

    `security` is "plain", or some of these, joined by "+": "tls" requires certificates of clients and
    peers, and "auth" or "jwt" turns authentication on, with simple tokens or with JWTs.
    """

    def __init__(self, engine, directory, security, flags):
        super().__init__()
        self.engine, self.directory, self.flags = engine, directory, list(flags)
        self.has_tls = "tls" in security
        self.has_auth = "auth" in security or "jwt" in security
        self.scheme = "https" if self.has_tls else "http"
        self.members, self.variables = [], {}
        create_certificates(directory)
        if self.has_tls:
            for prefix in ["--", "--peer-"]:
                self.flags += [f"{prefix}cert-file=node.pem", f"{prefix}key-file=node.key"]
                self.flags += [f"{prefix}trusted-ca-file=ca.pem", f"{prefix}client-cert-auth"]
        if "jwt" in security:
            self.flags += ["--auth-token=jwt,pub-key=node.pub,priv-key=node.key,sign-method=ES256"]
        if self.has_auth:
            self.flags += ["--bcrypt-cost=4"]

    def found(self, size, snapshot):
        for member in [self.new_member() for _ in range(size)]:
            if snapshot:
                restore = [os.environ["QUORATE"], "snapshot", "restore", "--bump-revision=0", snapshot]
                subprocess.run(restore + self.identity(member), cwd=self.directory, check=True)
            self.start(member)
        anonymous = self.tool().using(user="")
        wait_for(lambda: anonymous.json("endpoint health"))
        if self.has_auth:
            anonymous(f"user add root:{PASSWORD}")
            anonymous("auth enable")
            self.wait_until_healthy()

    def new_member(self):
        self.members.append(Member(f"m{len(self.members)}", self.scheme))
        return self.members[-1]

    def identity(self, member):
        return as_flags(
            name=member.name,
            data_dir=member.name,
            initial_advertise_peer_urls=member.peer_url,
            initial_cluster=",".join(f"{it.name}={it.peer_url}" for it in self.members),
        )

    def start(self, member, state="new"):
        flags = self.identity(member) + as_flags(
            listen_client_urls=member.url,
            advertise_client_urls=member.url,
            listen_peer_urls=member.peer_url,
            initial_cluster_state=state,
        )
        member.process = self.spawn(member.name, PROGRAMS[self.engine] + flags + self.flags)

    def spawn(self, name, command):
        """Starts a server that ends with the cluster."""
        with open(self.directory / f"{name}.log", "a") as log:
            process = Process(command, cwd=self.directory, env=self.variables, stdout=log, stderr=log)
        return self.enter_context(process)

    @property
    def endpoints(self):
        return ",".join(member.url for member in self.members)

    def path(self, name):
        return str(self.directory / name)

    def tool(self, program=NEWEST_ETCD / "etcdctl"):
        """Returns a client that finds the cluster and its credentials in etcdctl's variables."""
        tool = Tool(program, self.directory)
        tool = tool.using(endpoints=self.endpoints, dial_timeout="20s", command_timeout="20s")
        if self.has_tls:
            tool = tool.using(cacert="ca.pem", cert="client.pem", key="client.key")
        return tool.using(user=f"root:{PASSWORD}") if self.has_auth else tool

    def application(self, program):
        """Like `tool`, for a client that does not have to reach every member."""
        # etcd refuses a new token on a member that has not applied the login yet. Quorate must not.
        if self.engine == "etcd" and self.has_auth:
            return self.tool(program).using(endpoints=self.members[0].url)
        return self.tool(program)

    def wait_until_healthy(self):
        wait_for(lambda: self.tool().json("endpoint health"))

    def leader(self):
        def find():
            for member, row in zip(self.members, self.tool().json("endpoint status")):
                if row["Status"].get("leader") == row["Status"]["header"]["member_id"]:
                    return member

        return wait_for(find)
