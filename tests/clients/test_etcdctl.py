"""Every command of etcdctl 3.4 and of the newest etcdctl."""

import re
import signal
import subprocess
from pathlib import Path

import pytest
from cluster import NEWEST_ETCD, PASSWORD, Member, Tool, wait_for

OLD, NEWEST = "etcdctl", NEWEST_ETCD / "etcdctl"
# These commands call no server and read no file that a server of API 3 has written.
OFFLINE = {"completion", "help", "migrate", "options", "version"}


@pytest.fixture(params=[OLD, NEWEST], ids=["old", "newest"])
def program(request):
    return request.param


def list_commands(etcdctl, parent=""):
    """Reads the help. The old etcdctl lists all commands at once, the newest one level."""
    text = etcdctl(f"{parent} --help")
    sections = "".join(re.findall(r"(?im)^[\w -]*commands:?\n((?:.+\n)+)", text))
    if etcdctl.program == OLD:
        return re.findall(r"(?m)^\t([a-z -]+)\t", sections)
    children = [f"{parent} {name}".strip() for name in re.findall(r"(?m)^  (\S+)", sections)]
    return [leaf for child in children for leaf in list_commands(etcdctl, child)] or [parent]


def test_this_file_runs_every_command_in_the_help(program, tmp_path):
    commands = list_commands(Tool(program, tmp_path))
    assert len(commands) > 45
    source = Path(__file__).read_text()
    missing = [it for it in commands if not re.search(rf'\(f?"{it}[ "]', source)]
    assert [it for it in missing if it.split()[0] not in OFFLINE] == []


@pytest.mark.parametrize("security", ["plain", "tls+auth"])
def test_commands_for_applications_work(start_cluster, engine, program, security):
    ctl = start_cluster(engine, security).application(program)
    check_keys(ctl)
    check_watches(ctl)
    check_leases(ctl)
    check_locks_and_elections(ctl)


def check_keys(ctl):
    assert ctl("put a 1") == ctl("put b", stdin="2") == "OK"
    assert ctl("put a 3 --prev-kv") == "OK\na\n1"
    assert ctl("get a --rev=2 --print-value-only") == "1"
    assert ctl("get a --from-key --sort-by=MODIFY --keys-only").split() == ["b", "a"]
    page = ctl.json("get '' --prefix --limit=1")
    assert (len(page["kvs"]), page["count"], page["more"]) == (1, 2, True)
    if ctl.program == NEWEST:
        assert ctl("get a z --stream") == "a\n3\nb\n2"
        assert ctl("get a z --max-mod-rev=3") == "b\n2"
    swap = 'value("a") = "3"\n\nput a 4\n\nget a\n\n'
    assert ctl("txn", stdin=swap).split() == ["SUCCESS", "OK"]
    assert ctl("txn", stdin=swap).split() == ["FAILURE", "a", "4"]
    assert ctl("del b z --prev-kv") == "1\nb\n2"
    assert ctl("compaction 4 --physical") == "compacted revision 4"
    ctl("get a --rev=3", error="required revision has been compacted")
    ctl("put large", stdin="x" * 1_600_000, error="request is too large")


def check_watches(ctl):
    with ctl.start("watch a z --rev=6 --prev-kv") as watch:
        assert watch.read_lines(5) == ["DELETE", "b", "2", "b", ""]
        ctl("put c 5")
        assert watch.read_lines(3) == ["PUT", "c", "5"]
    with ctl.start("watch --interactive") as watch:
        print("watch c --rev=7", file=watch.stdin, flush=True)
        assert watch.read_lines(3) == ["PUT", "c", "5"]
        print("progress", file=watch.stdin, flush=True)
        assert watch.read_lines(1) == ["progress notify: 7"]
    ctl("watch a --rev=2", error="required revision has been compacted")


def check_leases(ctl):
    lease = ctl("lease grant 600").split()[1]
    ctl(f"put a --ignore-value --lease={lease}")
    assert re.search(r"TTL\(600s\).*keys\(\[a\]\)", ctl(f"lease timetolive {lease} --keys"))
    assert ctl("lease list") == f"found 1 leases\n{lease}"
    assert ctl(f"lease keep-alive {lease} --once") == f"lease {lease} keepalived with TTL(600)"
    assert ctl(f"lease revoke {lease}") == f"lease {lease} revoked"
    assert ctl("get a") == ""
    ctl(f"lease revoke {lease}", error="requested lease not found")


def check_locks_and_elections(ctl):
    with ctl.start("lock mutex") as owner:
        assert owner.read_lines(1)[0].startswith("mutex/")
        with ctl.start("lock mutex echo acquired") as waiter:
            wait_for(lambda: ctl.json("get mutex/ --prefix")["count"] == 2)
            assert waiter.poll() is None
            owner.send_signal(signal.SIGINT)
            assert waiter.read_lines(1) == ["acquired"]
    with ctl.start("elect chair first") as first, ctl.start("elect chair --listen") as observer:
        assert first.read_lines(2)[1] == observer.read_lines(2)[1] == "first"
        with ctl.start("elect chair second"):
            first.send_signal(signal.SIGINT)
            assert observer.read_lines(2)[1] == "second"


@pytest.mark.parametrize("security", ["plain", "tls+jwt"])
def test_commands_for_administrators_work(start_cluster, engine, program, security):
    cluster = start_cluster(engine, security, flags=["--quota-backend-bytes=8000000"])
    ctl = cluster.tool(program)
    ctl("put key value")
    check_endpoints(cluster, ctl)
    check_snapshots(cluster, ctl)
    check_mirror(ctl, start_cluster(engine, size=1))
    check_members(cluster, ctl)
    check_alarms(ctl)


def check_endpoints(cluster, ctl):
    assert [row["health"] for row in ctl.json("endpoint health")] == [True] * 3
    hashes = [row["HashKV"]["hash"] for row in ctl.json("endpoint hashkv --rev=2")]
    assert hashes == hashes[:1] * 3
    assert ctl("endpoint status -w table").count(cluster.scheme) == 3
    assert len(ctl.json("endpoint status --cluster")) == 3


def check_snapshots(cluster, ctl):
    ctl.using(endpoints=cluster.members[0].url)("snapshot save saved.db")
    etcdutl = ctl if ctl.program == OLD else Tool(NEWEST_ETCD / "etcdutl", cluster.directory)
    assert etcdutl.json("snapshot status saved.db")["revision"] == 2
    etcdutl("snapshot restore saved.db --data-dir restored")
    assert b"value" in (cluster.directory / "restored/member/snap/db").read_bytes()


def check_mirror(ctl, destination):
    with ctl.start(f"make-mirror {destination.endpoints} --prefix=k --dest-prefix=copy/k"):
        wait_for(lambda: destination.tool()("get copy/key") == "copy/key\nvalue")
        ctl("del key")
        wait_for(lambda: destination.tool()("get copy/key") == "")


def check_members(cluster, ctl):
    leader, new = cluster.leader(), cluster.new_member()
    wrong_url = Member("unused", cluster.scheme).peer_url
    # etcd refuses a change until its members have been connected for five seconds.
    added = wait_for(lambda: ctl(f"member add {new.name} --learner --peer-urls={new.peer_url}"))
    member_id = added.split()[1]
    ctl(f"member promote {member_id}", error="in sync with leader")
    cluster.start(new, state="existing")
    wait_for(lambda: ctl(f"member promote {member_id}"))
    wait_for(lambda: f"{new.name}, {new.peer_url}, {new.url}, false" in ctl("member list"))

    # The old etcdctl takes the endpoints of this command only from a flag.
    unset = ctl.using(endpoints="")
    assert "transferred" in unset(f"move-leader {member_id} --endpoints={leader.url}")
    assert cluster.leader() is new
    ctl(f"member update {member_id} --peer-urls={new.peer_url},{wrong_url}")
    wait_for(lambda: wrong_url in ctl("member list"))
    wait_for(lambda: ctl(f"member remove {member_id}"))
    cluster.members.pop().process.wait()
    cluster.wait_until_healthy()
    assert len(ctl.json("member list")["members"]) == 3


def check_alarms(ctl):
    assert ctl("alarm list") == ""
    wait_for(lambda: ctl("put large", stdin="x" * 1_000_000, error="space exceeded") == "")
    assert "alarm:NOSPACE" in ctl("alarm list")
    ctl("put key value", error="database space exceeded")
    revision = ctl.json("del large")["header"]["revision"]
    ctl(f"compaction {revision} --physical")
    assert ctl("defrag").count("Finished defragmenting") == 3
    assert "alarm:NOSPACE" in ctl("alarm disarm")
    assert (ctl("put key value"), ctl("alarm list")) == ("OK", "")


@pytest.mark.parametrize("security", ["tls+auth", "tls+jwt"])
def test_users_get_the_rights_of_their_roles(start_cluster, engine, program, security):
    ctl = start_cluster(engine, security).application(program)
    anonymous, alice = ctl.using(user=""), ctl.using(user="alice:first")
    anonymous("get app/a", error="permission denied")
    assert anonymous.using(cert="root.pem", key="root.key")("put shared 1") == "OK"
    ctl("user add alice --interactive=false", stdin="first\n")
    ctl("user add service --no-password")
    ctl("role add app")
    ctl("role grant-permission app readwrite app/ --prefix")
    ctl("role grant-permission app read shared")
    ctl("user grant-role alice app")
    assert ctl("user list").split() == ["alice", "root", "service"]
    assert ctl("role list").split() == ["app", "root"]
    assert alice("user get alice") == "User: alice\nRoles: app"
    assert alice("role get app").count("[app/, app0) (prefix app/)") == 2
    assert (alice("put app/a 1"), alice("get shared")) == ("OK", "shared\n1")
    for forbidden in ["put shared 2", "get a z", "watch other", "user list", "compaction 2"]:
        alice(forbidden, error="permission denied")

    ctl("role revoke-permission app shared")
    alice("get shared", error="permission denied")
    ctl("user passwd alice --interactive=false", stdin=f"{PASSWORD}\n")
    alice("get app/a", error="invalid user ID or password")
    ctl("user revoke-role alice app")
    ctl.using(user=f"alice:{PASSWORD}")("get app/a", error="permission denied")
    assert ctl("role delete app") == "Role app deleted"
    assert ctl("user delete alice") == "User alice deleted"
    ctl("user delete root", error="invalid auth management")
    if program == NEWEST:
        assert "Authentication Status: true" in ctl("auth status")
    ctl("auth disable")
    assert anonymous("get app/a") == ctl("get app/a") == "app/a\n1"
    anonymous("auth enable")
    anonymous("put app/a 2", error="permission denied")


def test_a_watch_and_a_lock_outlast_a_kill_of_each_member(start_cluster, engine):
    cluster = start_cluster(engine, "tls")
    ctl = cluster.tool()
    with ctl.start("watch key --rev=1") as watch, ctl.start("lock mutex --ttl=30") as owner:
        [lock] = owner.read_lines(1)
        for member in cluster.members:
            member.kill()
            put_once = f'version("{member.name}") = "0"\n\nput {member.name} 1\nput key {member.name}'
            wait_for(lambda: ctl("txn", stdin=f"{put_once}\n\n\n"))
            assert watch.read_lines(3) == ["PUT", "key", member.name]
            cluster.start(member)
            cluster.wait_until_healthy()
        assert owner.poll() is None and ctl("get mutex --prefix --keys-only") == lock


def test_a_downgrade_is_enabled_and_cancelled(start_cluster, engine):
    ctl = start_cluster(engine, size=1).tool()
    ctl("downgrade validate 3.4", error="invalid downgrade target version")
    assert "validate success" in ctl("downgrade validate 3.6")
    ctl("downgrade enable 3.6")
    assert ctl.json("endpoint status")[0]["Status"]["downgradeInfo"]["targetVersion"] == "3.6.0"
    ctl("downgrade cancel")
    assert ctl.json("endpoint status")[0]["Status"]["downgradeInfo"] == {}


def test_the_load_checks_run_without_errors(start_cluster, engine):
    cluster = start_cluster(engine, size=1)
    old, newest = cluster.tool(OLD), cluster.tool(NEWEST)
    for ctl in [old, newest]:
        assert "PASS: Approximate system memory" in ctl("check datascale --auto-compact")
    # Each takes a minute. The verdict depends on the machine, so only errors count.
    with (
        old.start("check perf --prefix=old/", stderr=subprocess.DEVNULL) as first,
        newest.start("check perf --prefix=newest/", stderr=subprocess.DEVNULL) as second,
    ):
        for report in [first.stdout.read(), second.stdout.read()]:
            assert "Throughput" in report and "too many errors" not in report
    assert newest("get '' --prefix") == ""
