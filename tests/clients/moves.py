"""A standby of a cluster, and a client that writes while they switch."""

import base64
import itertools
import os
import shutil
import threading
import time

import requests
from cluster import PASSWORD, Cluster, wait_for


class Standby(Cluster):
    """Members that follow `source`. They share its certificates, as relayed clients need."""

    def __init__(self, source, size=3, relay=True, flags=(), variables=()):
        directory = source.directory / f"standby-{len(list(source.directory.glob('standby-*')))}"
        directory.mkdir()
        flags = [f"--standby-endpoints={source.endpoints}", f"--standby-relay={relay}", *flags]
        super().__init__("quorate", directory, "tls" if source.has_tls else "plain", flags)
        source.enter_context(self)
        self.has_auth, self.variables = source.has_auth, dict(variables)
        for pattern in ["*.pem", "*.key", "*.pub"]:
            for file in source.directory.glob(pattern):
                shutil.copy(file, directory)
        if source.has_tls:
            self.flags += ["--standby-credentials-dir=."]
            for file, name in [("ca.pem", "ca.crt"), ("client.pem", "tls.crt"), ("client.key", "tls.key")]:
                shutil.copy(directory / file, directory / name)
            (directory / "password").write_text(f"{PASSWORD}\n")
        for member in [self.new_member() for _ in range(size)]:
            self.start(member)


def quorate(cluster, arguments, **options):
    return cluster.tool(os.environ["QUORATE"])(f"{arguments} --endpoints={cluster.endpoints}", **options)


def wait_until_equal(standby):
    """Waits until the standby follows, and a new comparison finds equal hashes."""
    wait_for(lambda: "No obstacle" in quorate(standby, "promote --check --allow-direct-clients"))


def wait_for_obstacle(standby, words):
    wait_for(lambda: quorate(standby, "promote --check", error=words))


def promote(standby, flags=""):
    """On a busy machine, a switch can take longer than its limit."""
    print(wait_for(lambda: quorate(standby, f"promote -y {flags}")))


def restart(cluster, members=None):
    for member in members or cluster.members:
        member.kill()
        cluster.start(member)


def encode(text):
    return base64.b64encode(text.encode()).decode()


def call(member, path, **request):
    response = requests.post(f"{member.url}/v3/{path}", json=request, timeout=10)
    response.raise_for_status()
    return response.json()


class Writer(threading.Thread):
    """Calls `write` with one number after the other during its `with` block, and notes which have succeeded."""

    def __init__(self, write):
        super().__init__()
        self.write, self.acknowledged, self.stop = write, {}, threading.Event()

    @classmethod
    def of(cls, cluster, prefix):
        members = itertools.cycle(cluster.members)
        return cls(lambda number: call(next(members), "kv/put", key=encode(f"{prefix}{number}")))

    def run(self):
        for number in itertools.takewhile(lambda _: not self.stop.wait(0.02), itertools.count()):
            try:
                self.write(number)
                self.acknowledged[number] = time.monotonic()
            except OSError:
                continue

    def goes_on(self, count=10):
        goal = len(self.acknowledged) + count
        wait_for(lambda: len(self.acknowledged) >= goal)

    def longest_pause(self):
        return max(later - earlier for earlier, later in itertools.pairwise(self.acknowledged.values()))

    def assert_kept(self, cluster, prefix):
        keys = cluster.tool()(f"get {prefix} --prefix --keys-only").split()
        assert self.acknowledged and {f"{prefix}{it}" for it in self.acknowledged} <= set(keys)

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *error):
        self.stop.set()
        self.join()
