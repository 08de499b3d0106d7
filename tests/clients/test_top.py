"""`quorate top` on each release of etcd and on Quorate, in a terminal, and below a real Kubernetes."""

import fcntl
import json
import os
import pty
import select
import signal
import struct
import termios
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from cluster import PASSWORD, PROGRAMS, TIMEOUT_SECONDS, Process, wait_for
from test_kubernetes import CONFIG_MAPS, KUBE_DIR, Kubernetes

QUORATE = os.environ["QUORATE"]
WATCHES = 30_000


def report_of(quorate, arguments=""):
    return json.loads(quorate(f"top -o json {arguments}"))


@contextmanager
def repeating(action):
    stop = threading.Event()

    def repeat():
        while not stop.wait(0.02):
            action()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def put_many(etcdctl, keys, value):
    etcdctl("txn", stdin="\n" + "".join(f"put {key} {value}\n" for key in keys) + "\n\n")


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_leak_and_a_hot_key_come_first_with_the_variables_of_etcdctl(start_cluster, program):
    cluster = start_cluster(program, "tls+auth", flags=[f"--quota-backend-bytes={16 << 20}"])
    leader = cluster.leader()
    etcdctl, quorate = (cluster.tool(*it).using(endpoints=leader.url) for it in [[], [QUORATE]])
    put_many(etcdctl, [f"/app/leak/{n}" for n in range(100)], "x" * 10_000)
    put_many(etcdctl, [f"/app/many/{n}" for n in range(120)], "x")
    with repeating(lambda: etcdctl("put /app/locks/hot x")):
        report = report_of(quorate, "--interval 3s")
    assert (report["prefixes"][0]["name"], report["prefixes"][0]["keys"]) == ("/app/leak/", 100)
    assert report["mostWritten"][0]["name"] == "/app/locks/hot"
    assert report["member"] in {it.name for it in cluster.members} - {leader.name}
    assert report["quotaBytes"] == 16 << 20
    assert (report["clients"] is None) == (program != "quorate")

    with pytest.raises(AssertionError, match="space exceeded"):
        for _ in range(100):
            etcdctl("put /app/state", stdin="x" * 1_000_000)
    report = report_of(quorate)
    assert (report["prefixes"][0]["name"], report["alarms"]) == ("/app/state", ["NOSPACE"])
    assert report_of(quorate, "/app/many/")["total"]["keys"] == 120

    etcdctl(f"user add bob:{PASSWORD}")
    quorate.using(user=f"bob:{PASSWORD}")("top", error="this needs the role root")
    if program != "quorate":
        quorate("top --scratch-dir missing", error="name another directory with --scratch-dir")
        database = f"{leader.name}/member/snap/db"
        quorate(f"top --snapshot {database}", error="an etcd is using")
        leader.kill()
        assert report_of(quorate, f"--snapshot {database}")["prefixes"][0]["name"] == "/app/state"


class Terminal:
    """Runs `quorate top` on a screen of 80 columns and 24 lines."""

    def __init__(self, cluster, *arguments):
        self.screen, device = pty.openpty()
        fcntl.ioctl(device, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 80, 0, 0))
        variables = cluster.tool().variables | {"TERM": "xterm"}
        self.process = cluster.enter_context(
            Process([QUORATE, "top", *arguments], env=variables, stdout=device, stderr=device)
        )
        os.close(device)
        cluster.callback(os.close, self.screen)
        self.output = b""

    def wait_for(self, condition):
        """Waits for a new whole frame that meets the condition."""
        start = len(self.output)

        def read():
            while select.select([self.screen], [], [], 0)[0]:
                self.output += os.read(self.screen, 1 << 16)
            frames = self.output[start:].split(b"\x1b[1;1H")[1:]
            return any(b"\x1b[J" in it and condition(it.decode()) for it in frames)

        wait_for(read)


def test_a_terminal_is_refreshed_while_members_hang_and_return(start_cluster, engine, tmp_path):
    cluster, scratch = start_cluster(engine), tmp_path / "scratch"
    scratch.mkdir()
    etcdctl, quorate = cluster.tool(), cluster.tool(QUORATE).using(dial_timeout="3s")
    terminal = Terminal(cluster, "--dial-timeout=3s", f"--scratch-dir={scratch}")
    terminal.wait_for(lambda it: "There are no keys" in it)
    with repeating(lambda: etcdctl("put /first x")):
        terminal.wait_for(lambda it: "/first" in it)

    leader = cluster.leader()
    followers = [it for it in cluster.members if it is not leader]
    etcdctl = etcdctl.using(endpoints=leader.url)
    for number, hung in enumerate(followers):
        hung.process.send_signal(signal.SIGSTOP)
        with repeating(lambda: wait_for(lambda: etcdctl(f"put /while/{number} x"))):
            terminal.wait_for(lambda it: f"/while/{number}" in it)
        if engine == "quorate":
            warning = f"the clients of {hung.name} are not counted"
            terminal.wait_for(lambda it: warning in it)
            assert f"/while/{number}" in quorate("top /while/", error=warning)
        hung.process.send_signal(signal.SIGCONT)
        terminal.wait_for(lambda it: "warning" not in it)
    assert terminal.output.count(b"Downloading a snapshot of") == (engine == "etcd")
    assert list(scratch.iterdir()) == []
    for descriptor in Path(f"/proc/{terminal.process.pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            assert str(scratch) not in os.readlink(descriptor)

    for member in cluster.members:
        member.kill()
    terminal.wait_for(lambda it: "no member answers" in it)
    terminal.process.send_signal(signal.SIGINT)
    assert terminal.process.wait(TIMEOUT_SECONDS) == 0
    quorate("top", error="no member answers")


def test_a_client_with_many_watches_on_several_members_comes_first(start_cluster):
    cluster = start_cluster("quorate", "auth")
    etcdctl = cluster.tool()
    for command in [f"user add inventory:{PASSWORD}", "user grant-role inventory root"]:
        etcdctl(command)
    for member in cluster.members:
        watcher = etcdctl.using(user=f"inventory:{PASSWORD}", endpoints=member.url)
        process = cluster.enter_context(watcher.start("watch -i"))
        process.stdin.write("".join(f"watch /items/{n}\n" for n in range(WATCHES // 3)))
        process.stdin.flush()
    quorate = cluster.tool(QUORATE).using(endpoints=cluster.members[0].url)
    with repeating(lambda: etcdctl("put /other x")):
        wait_for(lambda: report_of(quorate)["clients"][0]["watches"] == WATCHES)
        clients = report_of(quorate)["clients"]
    assert [it["user"] for it in clients[:2]] == ["inventory", "root"]


@pytest.mark.skipif(not KUBE_DIR, reason="KUBE_DIR does not name Kubernetes' programs")
@pytest.mark.timeout(900)
def test_one_object_of_kubernetes_comes_before_many_small_ones(start_cluster, engine):
    cluster = start_cluster(engine, "tls")
    kubernetes, quorate = Kubernetes(cluster), cluster.tool(QUORATE)
    kubernetes.start_controller_manager()
    session, hot_key = kubernetes.session(), "/registry/configmaps/default/nightly"

    def create(path, name, **fields):
        body = {"metadata": {"name": name}, **fields}
        session.post(kubernetes.url + path, json=body, timeout=TIMEOUT_SECONDS).raise_for_status()

    def update():
        body = {"metadata": {"name": "nightly"}, "data": {"state": os.urandom(100_000).hex()}}
        url = f"{kubernetes.url}{CONFIG_MAPS}/nightly"
        session.put(url, json=body, timeout=TIMEOUT_SECONDS).raise_for_status()

    for number in range(300):
        create("/api/v1/namespaces/default/secrets", f"job-{number}", stringData={"a": "x" * 3000})
    leak = report_of(quorate)["prefixes"][0]
    assert leak["name"].startswith("/registry/secrets/") and leak["keys"] >= 300

    def is_hot_key_first():
        report = report_of(quorate, "--interval 3s")
        assert hot_key.startswith(report["prefixes"][0]["name"]), report
        assert report["prefixes"][0]["historyBytes"] > leak["liveBytes"]
        return report["mostWritten"][0]["name"] == hot_key

    create(CONFIG_MAPS, "nightly")
    with repeating(update):
        wait_for(is_hot_key_first)
        print(quorate("top --rows 5"))
        print(quorate("top --rows 3 /registry/secrets/"))
    quorate("snapshot save saved.db")
    print(quorate("top --rows 3 --snapshot saved.db"))
    secrets = report_of(quorate, f"--snapshot saved.db {leak['name']}")["total"]
    assert (secrets["keys"], secrets["liveBytes"]) == (leak["keys"], leak["liveBytes"])
