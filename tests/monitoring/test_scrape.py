"""A real Prometheus scrapes real clusters as the guide says. Faults are fixed as the runbooks say."""

import re
import shutil
from contextlib import contextmanager

import yaml
from harness import run, wait_for
from prometheus import DASHBOARD, QUERIES, RULE_FILE, example, run_prometheus

SMALL_QUOTA = {"quotaBackendBytes": 2 << 20}


@contextmanager
def scrape(scratch, *clusters):
    agents, _ = yaml.safe_load(example("rule_files"))["scrape_configs"]
    agents["static_configs"][0]["targets"] = [it.metrics_address for it in clusters]
    jobs = [agents]
    for cluster in clusters:
        text = example("rule_files").replace("orders", cluster.name)
        text = text.replace(f"/etc/prometheus/{cluster.name}", str(cluster.home / "tls/client"))
        _, members = yaml.safe_load(text)["scrape_configs"]
        members["static_configs"][0]["targets"] = list(cluster.client_addresses.values())
        if "tls" not in cluster.spec:
            del members["scheme"], members["tls_config"]
        jobs.append(members)
    with run_prometheus(scratch, {"rule_files": [str(RULE_FILE)], "scrape_configs": jobs}) as prometheus:
        wait_for(lambda: prometheus.values("sum(quorate:has_quorum)") == [len(clusters)])
        yield prometheus
        [group] = prometheus.get("rules")["groups"]
        assert [it for it in group["rules"] if it["health"] != "ok"] == []


def backup_to(directory):
    directory.mkdir()
    return {"store": {"path": str(directory)}, "changesSeconds": 2}


def test_every_query_of_the_dashboard_returns_data(scratch, start_cluster):
    source = start_cluster(tls={}, backup=backup_to(scratch / "store"), options=SMALL_QUOTA)
    follow = {"endpoints": source.endpoints, "credentialsDir": str(source.home / "tls/root")}
    standby = start_cluster("copy", size=1, tls={}, standby=follow)
    with scrape(scratch, source, standby) as prometheus:
        wait_for(lambda: prometheus.values("sum(up)") == [6])
        prometheus.wait_for_alerts()
        variable = DASHBOARD["templating"]["list"][1]["query"]
        metric, label = re.fullmatch(r"label_values\((\w+), (\w+)\)", variable).groups()
        assert prometheus.get(f"label/{label}/values", **{"match[]": metric}) == ["copy", "orders"]

        # The panels for alerts and problems are empty while all is well.
        source.fill_quota()

        def has_data(query):
            cluster = standby if "standby" in query else source
            return prometheus.values(query.replace("$cluster", cluster.name).replace("$__rate_interval", "5m"))

        def all_have_data():
            # What follows `or on ()` is a placeholder, which always has data.
            assert [it for it in QUERIES if not has_data(it.split(" or on () ")[0])] == []
            return True

        wait_for(all_have_data)


def test_a_full_quota_alerts_until_it_is_compacted_or_raised(scratch, start_cluster):
    cluster = start_cluster(options=SMALL_QUOTA, rollout={"canarySeconds": 1})
    with scrape(scratch, cluster) as prometheus:
        cluster.fill_quota()
        prometheus.wait_for_alerts("QuorateWritesRefused")
        cluster.etcdctl("del", "--prefix", "/fill/")
        revisions = re.findall(r'"Revision" : (\d+)', cluster.etcdctl("endpoint", "status", "-w", "fields"))
        cluster.etcdctl("compact", max(revisions, key=int))
        prometheus.wait_for_alerts()

        cluster.fill_quota()
        prometheus.wait_for_alerts("QuorateWritesRefused")
        cluster.change(options={"quotaBackendBytes": int(SMALL_QUOTA["quotaBackendBytes"] * 1.17)})
        cluster.wait_until_healthy()
        prometheus.wait_for_alerts("QuorateQuotaNearlyFull")


def test_a_quorum_alerts_when_it_is_at_risk_and_when_it_is_lost(scratch, start_cluster):
    cluster = start_cluster(remediation={"unhealthySeconds": 600})
    [leader] = [it["node"] for it in cluster.status()["members"] if it["leader"]]
    other = next(it for it in cluster.client_addresses if it != leader)
    with scrape(scratch, cluster) as prometheus, cluster.frozen(leader):
        prometheus.wait_for_alerts("QuorateQuorumAtRisk")
        wait_for(lambda: prometheus.values("quorate_cluster_leader_changes_total > 0"))
        with cluster.frozen(other):
            prometheus.wait_for_alerts("QuorateQuorumLost")
            cluster.kill(leader, other)
            prometheus.wait_for_alerts()


def test_a_change_that_fails_alerts_until_it_is_taken_back(scratch, start_cluster):
    cluster = start_cluster()
    for number in range(4):
        cluster.etcdctl("put", str(number), stdin="x" * 1_000_000)
    with scrape(scratch, cluster) as prometheus:
        cluster.change(options=SMALL_QUOTA)
        prometheus.wait_for_alerts("QuorateUpgradeFailed")
        cluster.change(options={})
        prometheus.wait_for_alerts()


def test_a_store_that_fails_alerts_until_it_is_back(scratch, start_cluster):
    cluster = start_cluster(size=1, backup=backup_to(scratch / "store"))
    with scrape(scratch, cluster) as prometheus:
        wait_for(lambda: prometheus.values("quorate_cluster_backup_ready") == [1])
        (scratch / "store").rename(scratch / "unmounted")
        cluster.etcdctl("put", "key", "value")
        prometheus.wait_for_alerts("QuorateBackupFailing", "QuorateChangesNotArchived")
        (scratch / "unmounted").rename(scratch / "store")
        prometheus.wait_for_alerts()


def create_ca(folder, days_left):
    """The CA has been valid for years, because only the last part of a lifetime is reported."""
    (folder / "index").write_text("")
    (folder / "ca.cnf").write_text(
        "[ca]\ndefault_ca=own\n[own]\ndatabase=index\nserial=serial\nnew_certs_dir=.\npolicy=names\nx509_extensions=extensions\n"
        "[names]\ncommonName=supplied\n[extensions]\nbasicConstraints=critical,CA:TRUE\n"
    )
    request = "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ca.key -out ca.csr"
    run(*f"{request} -subj /CN=ca{days_left}".split(), cwd=folder)
    sign = "openssl ca -config ca.cnf -batch -notext -selfsign -rand_serial -md sha256 -keyfile ca.key -in ca.csr"
    run(*f"{sign} -startdate 20200101000000Z -days {days_left} -out ca.crt".split(), cwd=folder)


def test_an_expiring_ca_alerts_until_it_is_replaced(scratch, start_cluster):
    cluster = start_cluster(size=1, wait=False)
    [host] = [it["address"] for it in cluster.spec["nodes"]]

    def issue(ca_days):
        new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        create_ca(scratch, days_left=ca_days)
        signed = f"-CA ../ca.crt -CAkey ../ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{host}"
        for folder, name in [("server", "server"), ("peer", "quorate-peer"), ("root", "root")]:
            (scratch / folder).mkdir(exist_ok=True)
            shutil.copy(scratch / "ca.crt", scratch / folder)
            run(*f"{new} {signed} -days 90 -subj /CN={name} -out tls.crt -keyout tls.key".split(), cwd=scratch / folder)

    with scrape(scratch, cluster) as prometheus:
        issue(ca_days=10)
        cluster.change(tls={"issuer": {"files": {"directory": str(scratch)}}})
        prometheus.wait_for_alerts("QuorateCertificateExpires")
        wait_for(lambda: cluster.status()["tls"]["phase"] == "Settled")
        problem = cluster.status()["tls"]["problem"]
        assert problem.startswith("the CA expires at ") and "renew the clients' certificates" in problem
        issue(ca_days=365)
        prometheus.wait_for_alerts()


def test_a_wiped_member_needs_no_person_but_a_bad_spec_and_a_dead_reconciler_do(scratch, start_cluster):
    cluster = start_cluster()
    with scrape(scratch, cluster) as prometheus:
        cluster.wipe("etcd2")
        wait_for(lambda: prometheus.values('quorate_steps_total{step="promote"}'))
        prometheus.wait_for_alerts()
        cluster.change(misspelt=True)
        prometheus.wait_for_alerts("QuorateBlocked")
        cluster.up.kill()
        prometheus.wait_for_alerts("QuorateAgentDown")
