"""Standbys of each release of etcd and of Quorate, with faults before and during the switch."""

import random
import re
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests
from cluster import NEWEST_ETCD, PASSWORD, PROGRAMS, Tool, wait_for
from moves import Standby, Writer, call, encode, promote, quorate, restart, wait_for_obstacle, wait_until_equal

STAGES = ["the relays", "the fence", "the last changes", "the promotion", "the answer"]


def change_at_random(source, number):
    chance = random.Random(number)
    member = chance.choice(source.members)
    first, second = sorted(encode(f"key{it:02}") for it in chance.sample(range(40), 2))
    put = {"key": second, "value": encode("v" * chance.randrange(2000))}
    match chance.randrange(8):
        case 0:
            call(member, "kv/deleterange", key=first, range_end=second)
        case 1:
            call(member, "kv/txn", success=[{"request_delete_range": {"key": first}}, {"request_put": put}])
        case 2:
            call(member, "kv/put", **put, lease=call(member, "lease/grant", TTL=2)["ID"])
        case _:
            call(member, "kv/put", **put)


def compact(cluster):
    etcdctl = cluster.tool()
    wait_for(lambda: etcdctl(f"compact --physical {etcdctl.json('put last write')['header']['revision']}"))


def content(cluster):
    answer = cluster.tool().json("get '' --prefix")
    return answer["header"]["revision"], answer["kvs"]


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_standby_follows_through_compactions_and_kills_and_takes_over(start_cluster, program):
    source = start_cluster(program)
    lease = source.tool()("lease grant 600").split()[1]
    with Writer(lambda number: change_at_random(source, number)) as writer:
        writer.goes_on(50)
        compact(source)
        standby = Standby(source, relay=False)
        wait_until_equal(standby)
        restart(source, [source.leader()])
        restart(standby, [standby.leader()])
        compact(source)
        wait_until_equal(standby)
        for member in standby.members:
            member.kill()
        writer.goes_on(50)
        compact(source)
        restart(standby)
        wait_until_equal(standby)
    for command in ["put k v", "lease grant 5", f"lease keep-alive --once {lease}", "role add r"]:
        standby.tool()(command, error="is a standby")
    wait_for(lambda: "found 1 leases" in source.tool()("lease list"))
    with source.tool().start(f"lease keep-alive {lease}"):
        wait_for_obstacle(standby, "use the source directly")
    promote(standby)
    source.tool()("put k v", error="corrupt cluster")
    assert "TTL(600s)" in standby.tool()(f"lease timetolive {lease}")
    restart(standby)
    assert wait_for(lambda: content(standby)) == content(source)
    standby.tool()("put k v")


def test_a_changed_byte_forbids_the_promotion(start_cluster):
    source = start_cluster("etcd", size=1)
    source.tool()("put key original-value")
    compact(source)
    standby = Standby(source, size=1)
    wait_until_equal(standby)
    source.members[0].process.terminate()
    source.members[0].process.wait()
    database = source.directory / "m0/member/snap/db"
    database.write_bytes(database.read_bytes().replace(b"original-value", b"original-valuE"))
    restart(source)
    wait_for_obstacle(standby, "hashes of the standby and its source differ")


def test_a_large_gap_is_closed_and_leases_expire_only_after_the_promotion(start_cluster):
    source = start_cluster("etcd", size=1)
    quorate(source, "bench put --sequential --total 30000 --clients 100 --prefix many/")
    standby = Standby(source, size=1, relay=False)
    wait_until_equal(standby)
    standby.members[0].kill()
    for prefix in ["many/0", "many/"]:
        source.tool()(f"del {prefix} --prefix")
        compact(source)
    restart(standby)
    wait_until_equal(standby)
    assert content(standby) == content(source)
    lease = source.tool()("lease grant 5").split()[1]
    source.tool()(f"put leased value --lease {lease}")
    promote(standby)
    assert "value" in standby.tool()("get leased")
    wait_for(lambda: standby.tool()("get leased") == "")


@pytest.mark.parametrize("bump", ["", "--bump-revision=1000 --mark-compacted"], ids=["plain", "bumped"])
def test_a_restored_source_is_not_followed_but_a_new_standby_follows_it(start_cluster, bump):
    source = start_cluster("etcd", size=1)
    (member,), etcdctl = source.members, source.tool()
    etcdctl("put old value")
    etcdctl("snapshot save saved.db")
    etcdctl("put new value")
    standby = Standby(source, size=1, relay=False)
    wait_until_equal(standby)
    standby.members[0].kill()
    member.kill()
    shutil.rmtree(source.directory / member.name)
    Tool(NEWEST_ETCD / "etcdutl", source.directory)(f"snapshot restore saved.db {bump} {' '.join(source.identity(member))}")
    restart(source)
    etcdctl("put other value")
    restart(standby)
    wait_for_obstacle(standby, "was restored or bootstrapped again")
    assert standby.tool()("get '' --prefix --keys-only").split() == ["new", "old"]
    wait_until_equal(Standby(source, size=1))


def test_a_small_quota_and_another_cluster_are_reported_and_leave_the_source_alone(start_cluster):
    source, other = [start_cluster("etcd", size=1) for _ in range(2)]
    source.tool()("put large", stdin="v" * 200_000)
    before = content(source)
    standby = Standby(source, size=1, relay=False, flags=["--quota-backend-bytes=100000"])
    wait_for_obstacle(standby, "raise spec.options.quotaBackendBytes")
    standby.tool().using(command_timeout="2s")("get large", error="no whole copy")
    standby.flags = [f"--standby-endpoints={other.endpoints}"]
    restart(standby)
    wait_for_obstacle(standby, "and the source is")
    assert content(source) == before and source.tool()("alarm list") == ""


@pytest.mark.parametrize("program", ["installed", "etcd", "quorate"])
def test_a_password_that_was_changed_meanwhile_works_and_a_lock_stays_held(start_cluster, program):
    source = start_cluster(program, "tls+auth", size=1)
    for command in ["user add app:first", "user grant-role app root"]:
        source.tool()(command)
    standby = Standby(source, size=1)
    wait_until_equal(standby)
    (standby.directory / "password").write_text("wrong")
    wait_for_obstacle(standby, "password is wrong")
    standby.tool()("user passwd app --interactive=false", stdin="second\n")
    (standby.directory / "password").write_text(f"\ufeff{PASSWORD}\r\n")
    app = standby.tool().using(user="app:second")
    with app.start("lock held --ttl 6") as lock, app.start("watch event --rev 1") as watch:
        (key,) = lock.read_lines(1)
        app("put event before")
        assert watch.read_lines(3)[2] == "before"
        promote(standby)
        # Another lease shows that the lock has outlived its TTL.
        app(f"put event after --lease {app('lease grant 8').split()[1]}")
        assert watch.read_lines(4)[2:] == ["after", "DELETE"]
        assert key in app("get held --prefix") and lock.poll() is None
    standby.tool().using(user="app:first")("get event", error="authentication failed")
    # The gateway ignores a common name, as a source without `client-cert-auth` does for Patroni.
    tls = {"verify": str(standby.directory / "ca.pem"), "cert": tuple(str(standby.directory / it) for it in ["root.pem", "root.key"])}
    login = requests.post(f"{standby.endpoints}/v3/auth/authenticate", json={"name": "app", "password": "second"}, **tls)
    assert login.json()["token"]
    assert "user name is empty" in requests.post(f"{standby.endpoints}/v3/kv/range", json={"key": "YQ=="}, **tls).text


@pytest.mark.parametrize("stage", STAGES)
def test_a_leader_that_dies_during_the_switch_leaves_one_writer(start_cluster, stage):
    source = start_cluster("etcd", size=1)
    standby = Standby(source, variables={"QUORATE_TEST_ABORT": f"switch:{stage}"})
    wait_until_equal(standby)
    with Writer.of(standby, "relayed/") as relayed, Writer.of(source, "direct/") as direct:
        direct.goes_on()
        wait_for(lambda: quorate(standby, "promote -y", error="whether it was done"))
        relayed.goes_on()
        if stage != STAGES[-1]:
            direct.goes_on()
        standby.variables = {}
        restart(standby)
        promote(standby)
        relayed.goes_on()
    source.tool()("put late write", error="corrupt cluster")
    relayed.assert_kept(standby, "relayed/")
    direct.assert_kept(standby, "direct/")


def test_members_of_etcd_3_4_agree_after_a_role_was_added_under_the_fence(start_cluster):
    source = start_cluster("installed")
    etcdctl = source.tool()
    standby = Standby(source, size=1, variables={"QUORATE_TEST_ABORT": "switch:the last changes"})
    wait_for(lambda: quorate(standby, "promote -y", error="whether it was done"))
    etcdctl("put refused write", error="corrupt cluster")
    etcdctl("role add late")
    restart(standby)
    wait_until_equal(standby)
    for member in source.members[:2]:
        member.process.send_signal(signal.SIGTERM)
        member.process.wait()
        source.start(member)
        source.wait_until_healthy()
    assert len({it["HashKV"]["hash"] for it in etcdctl.json("endpoint hashkv")}) == 1
    assert etcdctl("get refused") == ""


def test_of_two_standbys_that_switch_at_once_one_is_promoted(start_cluster):
    source = start_cluster("etcd", size=1)
    standbys = [Standby(source, size=1, relay=False) for _ in range(2)]

    def switch(standby):
        try:
            return "is promoted" in quorate(standby, "promote -y --allow-direct-clients")
        except AssertionError:
            return False

    for standby in standbys:
        wait_until_equal(standby)
    with ThreadPoolExecutor() as threads:
        assert sum(threads.map(switch, standbys)) <= 1
    assert wait_for(lambda: sum(map(switch, standbys))) == 1
    wait_for(lambda: len(source.tool()("alarm list").splitlines()) == 1)


@pytest.mark.parametrize("program", PROGRAMS)
def test_other_standbys_are_no_direct_clients_and_hide_none(start_cluster, program):
    source = start_cluster(program, "tls", size=1)
    standby, stopped, other = [Standby(source, size=1, relay=False) for _ in range(3)]
    for each in [standby, stopped, other]:
        wait_until_equal(each)
    stopped.members[0].kill()
    with source.tool().start("watch key"):
        wait_for_obstacle(standby, "streams: 1;")
    promote(standby)


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_standby_without_tls_stops_following_once_its_source_has_users(start_cluster, program):
    source = start_cluster(program, size=1)
    standby = Standby(source, size=1, relay=False, flags=["--standby-credentials-dir=."])
    (standby.directory / "password").write_text(PASSWORD)
    wait_until_equal(standby)

    def count_marks():
        text = requests.get(f"{source.endpoints}/metrics").text
        started, ended = [re.findall(rf'^grpc_server_{it}_total.*"Observe".* (\d+)$', text, re.M) for it in ["started", "handled"]]
        return sum(map(int, started)) - sum(map(int, ended))

    assert count_marks() == 1
    for command in [f"user add root:{PASSWORD}", "auth enable"]:
        source.tool()(command)
    # The connection stays, so a mark that outlived its watch would hide a client.
    wait_for(lambda: count_marks() == 0)
    source.tool().using(user=f"root:{PASSWORD}")("put later secret")
    wait_for_obstacle(standby, "the source has authentication enabled")
    assert standby.tool()("get later") == ""


def test_two_sites_switch_over_and_back_and_a_returning_source_is_fenced(start_cluster):
    east = start_cluster("quorate", size=1)
    east.tool()("put first east")
    west = Standby(east, size=1, relay=False)
    quorate(east, "hand-over final.db -y")
    wait_for_obstacle(west, "was handed over")
    quorate(east, "hand-over --undo -y")
    promote(west)
    quorate(east, "hand-over final.db -y", error="a standby has fenced")
    west.tool()("put second west")
    east.flags += [f"--standby-endpoints={west.endpoints}"]
    restart(east)
    wait_until_equal(east)
    promote(east)
    east.tool()("put third east")
    wait_until_equal(west)
    assert content(west) == content(east)

    west.members[0].kill()
    last = east.tool().json("put lost east")["header"]["revision"]
    east.members[0].kill()
    restart(west)
    wait_for_obstacle(west, "check the source")
    assert "TWO WRITERS" in quorate(west, "promote --force -y")
    west.tool()(f"get first --rev={last}", error="compacted")
    restart(east)
    wait_for(lambda: "that this cluster lacks" in quorate(west, "promote --check"))
    east.tool()("put late write", error="corrupt cluster")
    west.tool()("put fourth west")
    restart(west)
    assert len(wait_for(lambda: content(west))[1]) == 4


def test_a_standby_that_would_lock_out_its_relayed_clients_is_not_promoted(start_cluster):
    source = start_cluster("etcd", "tls", size=1)
    standby = Standby(source, size=1)
    wait_until_equal(standby)
    # The standby gets a CA of its own, and keeps its credentials for the source.
    other = start_cluster("quorate", "tls", size=1)
    for file in [*other.directory.glob("*.pem"), *other.directory.glob("*.key")]:
        shutil.copy(file, standby.directory)
    restart(standby)
    wait_for_obstacle(standby, "would be locked out")
    source.tool()("put still served")
    promote(standby, "--allow-other-tls")
