"""Kubernetes, Patroni and a large store move from etcd to Quorate while they run."""

import os
import re
import shlex
import signal
import time
import urllib.request
from pathlib import Path

import pytest
from cluster import HOST, NEWEST_ETCD, Tool, wait_for
from moves import Standby, Writer, promote, quorate, wait_until_equal
from postgres import run_patroni
from test_kubernetes import CONFIG_MAPS, KUBE_DIR, Kubernetes, read_names_until

pytestmark = pytest.mark.timeout(900)


@pytest.mark.skipif(not KUBE_DIR, reason="KUBE_DIR does not name Kubernetes' programs")
def test_kubernetes_lists_nothing_again_and_goes_back_to_etcd(start_cluster):
    source = start_cluster("etcd", "tls", size=1)
    standby = Standby(source)
    wait_until_equal(standby)
    kubernetes = Kubernetes(standby)
    session = kubernetes.session()

    def create(name):
        session.post(kubernetes.url + CONFIG_MAPS, json={"metadata": {"name": str(name)}}).raise_for_status()

    def count_lists():
        counts = re.findall(r"^apiserver_watch_cache_initializations_total\S* (\d+)", kubernetes.get("/metrics").text, re.M)
        return sum(map(int, counts))

    wait_for(lambda: source.tool()("get any --rev=2", error="has been compacted") == "")
    watch, lists = kubernetes.get(f"{CONFIG_MAPS}?watch=true"), count_lists()
    with Writer(create) as writer:
        writer.goes_on(50)
        promote(standby)
        source.members[0].kill()
        writer.goes_on(200)
    print(f"kube-apiserver has paused for {writer.longest_pause():.1f} s")
    create("last")
    assert {str(it) for it in writer.acknowledged} <= set(read_names_until(watch, "last"))
    assert count_lists() == lists > 0

    commands = [it.strip().split(" ", 1) for it in quorate(standby, "hand-over final.db -y").splitlines() if it.startswith("  ")]
    for member in standby.members:
        member.kill()
    tls = [it for it in standby.flags if not it.startswith("--standby")]
    for program, arguments in commands:
        if program == "etcdutl":
            Tool(NEWEST_ETCD / program, standby.directory)(arguments)
        else:
            standby.spawn("successor", [NEWEST_ETCD / program, *shlex.split(arguments), *tls])
    wait_for(lambda: create(f"back-{time.monotonic_ns()}") is None)
    writer.assert_kept(standby, "/registry/configmaps/default/")


def patroni(cluster, scope, uses_proxies):
    hosts = [f"{HOST}:{it.port}" for it in cluster.members]
    return run_patroni(cluster.directory, scope, {"hosts": hosts, "use_proxies": uses_proxies})


def test_a_direct_patroni_aborts_the_switch_and_a_relayed_one_stays_the_leader(start_cluster):
    source = start_cluster("etcd", size=1)
    standby = Standby(source)
    wait_until_equal(standby)
    # Without use_proxies, Patroni goes to the addresses in the member list.
    with patroni(standby, "direct", False):
        assert "aborted" in quorate(standby, "promote -y", error="use the source directly")
    assert "CORRUPT" not in (source.directory / "m0.log").read_text()
    with patroni(standby, "relayed", True) as state:

        def leadership():
            return state()["postmaster_start_time"], standby.tool().json("get /service/relayed/leader")["kvs"]

        before = leadership()
        promote(standby)
        after_ttl = time.time() + 25
        wait_for(lambda: state()["dcs_last_seen"] > after_ttl)
        assert leadership() == before and state()["role"] == "primary"


def measure_lag(source, standby):
    """The seconds until all members of the standby have the source's present revision."""

    def revision(url):
        with urllib.request.urlopen(f"{url}/metrics") as page:
            return float(re.search(rb"^etcd_debugging_mvcc_current_revision (\S+)", page.read(), re.M)[1])

    time.sleep(0.5)
    begun, goal = time.monotonic(), revision(source.endpoints)
    while any(revision(it) < goal for it in standby.endpoints.split(",")):
        assert time.monotonic() - begun < 120, "the standby does not catch up"
        time.sleep(0.02)
    return time.monotonic() - begun


def test_one_gibibyte_moves_under_a_thousand_writes_a_second(start_cluster):
    quota = [f"--quota-backend-bytes={4 << 30}"]
    source = start_cluster("etcd", size=1, flags=quota)
    for part in range(4):
        quorate(source, f"bench put --sequential --clients 16 --total 16384 --value-size 16384 --prefix large{part}/")
    begun, standby = time.monotonic(), Standby(source, flags=quota)
    wait_for(lambda: any("the copy is complete" in it.read_text() for it in standby.directory.glob("*.log")), 600)
    print(f"The copy has taken {time.monotonic() - begun:.0f} s")
    bench = standby.tool(os.environ["QUORATE"])
    with bench.start("bench put --rate 1000 --clients 50 --duration 600s") as load, Writer.of(standby, "k/") as writer:
        writer.goes_on(200)
        wait_until_equal(standby)
        print(f"The greatest of 30 lags was {max(measure_lag(source, standby) for _ in range(30)):.2f} s")
        promote(standby)
        writer.goes_on(100)
        load.send_signal(signal.SIGINT)
        print(load.stdout.read())
    peaks = [re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{it.process.pid}/status").read_text())[1] for it in standby.members]
    print(f"The longest pause was {writer.longest_pause():.1f} s; peak memory in MiB: {[int(it) >> 10 for it in peaks]}")
    writer.assert_kept(standby, "k/")
    assert standby.tool().json("get large --prefix --limit 1")["count"] == 4 * 16384
