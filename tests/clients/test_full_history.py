"""History never stops a real Kubernetes, whose data is in a cluster under `quorate up`.

The cluster has TLS, authentication and backups, a small quota, and no setting for compaction. Each test prints its
figures, which `-s` shows.
"""

import base64
import json
import os
import re
import signal
import time
from contextlib import contextmanager

import pytest
import yaml
from cluster import NEWEST_ETCD, TIMEOUT_SECONDS, Cluster, Tool, wait_for
from test_kubernetes import CONFIG_MAPS, Kubernetes, pytestmark  # noqa: F401

QUOTA_BYTES = 32 << 20
OBJECT_BYTES = 256 << 10
# This is a quota in half a minute, which is faster than the API server compacts.
UPDATES_PER_SECOND = 4
LEASE = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager"


class ManagedCluster(Cluster):
    """Three members that `quorate up` looks after."""

    def __init__(self, engine, directory):
        super().__init__(engine, directory, "plain", [])
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(directory)}
        self.quorate = Tool(os.environ["QUORATE"], directory, self.variables)
        (directory / "backups").mkdir()
        spec = {
            "replicas": 3,
            "tls": {},
            "auth": {},
            "options": {"quotaBackendBytes": QUOTA_BYTES},
            "maintenance": {"compactWhenFull": "Auto"},
            "backup": {"store": {"path": self.path("backups")}},
        }
        cluster = {"apiVersion": "quorate.dev/v1alpha1", "kind": "EtcdCluster", "metadata": {"name": "kube"}}
        (directory / "cluster.yaml").write_text(yaml.safe_dump(cluster | {"spec": spec}))

    def up(self):
        engine = NEWEST_ETCD / "etcd" if self.engine == "etcd" else "embedded"
        command = [self.quorate.program, "up", "-f", "cluster.yaml", "--home", "home", "--engine", engine]
        self.callback(self.quorate, "down --home home")
        self.reconciler = self.spawn("up", command)
        wait_for(lambda: self.backups()["ready"])

    @contextmanager
    def unattended(self):
        self.reconciler.send_signal(signal.SIGSTOP)
        yield
        self.reconciler.send_signal(signal.SIGCONT)

    def backups(self):
        return json.loads(self.quorate("status --home home -o json")).get("backup") or {"ready": False}

    def printed(self):
        return (self.directory / "up.log").read_text()

    @property
    def endpoints(self):
        return ",".join((self.directory / "home/backup.endpoints").read_text().split())

    def tool(self):
        files = {"cacert": "ca.crt", "cert": "tls.crt", "key": "tls.key"}
        return super().tool().using(**{option: f"home/tls/root/{file}" for option, file in files.items()})


class HostedKubernetes(Kubernetes):
    def spawn(self, program, **settings):
        if program == "kube-apiserver":
            files = {"etcd_cafile": "ca.crt", "etcd_certfile": "tls.crt", "etcd_keyfile": "tls.key"}
            settings |= {flag: f"home/tls/root/{file}" for flag, file in files.items()}
            # The default of five minutes would only delay the key. The prefix shows that the key has none.
            settings |= {"etcd_compaction_interval": "1m", "etcd_prefix": "/other"}
        super().spawn(program, **settings)

    def update(self, session):
        """Gives one object a new value, and returns the error."""
        body = {"data": {"state": base64.b64encode(os.urandom(OBJECT_BYTES * 3 // 4)).decode()}}
        headers = {"Content-Type": "application/merge-patch+json"}
        response = session.patch(f"{self.url}{CONFIG_MAPS}/hot", json=body, headers=headers, timeout=TIMEOUT_SECONDS)
        return None if response.ok else response.text


@pytest.fixture
def kubernetes(engine, tmp_path):
    print(f"The logs are in {tmp_path}")
    with ManagedCluster(engine, tmp_path) as cluster:
        cluster.up()
        kubernetes = HostedKubernetes(cluster)
        wait_for(lambda: kubernetes.kubectl("create configmap hot --namespace=default"))
        yield kubernetes


def wait_for_key(cluster):
    wait_for(lambda: cluster.tool()("get compact_rev_key"))


def fill_quota(kubernetes):
    session = kubernetes.session()
    for _ in range(3 * QUOTA_BYTES // OBJECT_BYTES):
        if "space exceeded" in (kubernetes.update(session) or ""):
            return
    pytest.fail("the quota was never used up")


def test_one_object_writes_ten_quotas_without_a_failed_renewal_or_a_gap_in_the_backups(kubernetes):
    cluster, session = kubernetes.cluster, kubernetes.session()
    kubernetes.start_controller_manager()
    holder = wait_for(lambda: kubernetes.get(LEASE).json()["spec"]["holderIdentity"])
    wait_for_key(cluster)
    began, updates = time.monotonic(), 10 * QUOTA_BYTES // OBJECT_BYTES
    for number in range(updates):
        time.sleep(max(0, began + number / UPDATES_PER_SECOND - time.monotonic()))
        assert kubernetes.update(session) is None, f"update {number}\n{cluster.printed()}"
    seconds = time.monotonic() - began

    lease = kubernetes.get(LEASE).json()["spec"]
    wait_for(lambda: kubernetes.get(LEASE).json()["spec"]["renewTime"] > lease["renewTime"], 20)
    assert lease["holderIdentity"] == holder
    log = (cluster.directory / "kube-controller-manager.log").read_text()
    assert not re.search("space exceeded|Failed to (update|renew) (lock|lease)|leaderelection lost", log)
    steps = re.findall(r"compact to revision \d+ \(\d+% of the quota is in use\)", cluster.printed())
    assert len(steps) >= 5 and "NOSPACE" not in cluster.printed()
    revision = cluster.tool().json("get any")["header"]["revision"]
    wait_for(lambda: cluster.backups().get("restorableRevision", 0) >= revision)
    backups = cluster.backups()
    assert backups["timeline"] == 1 and "lastGap" not in backups, backups
    print(f"{cluster.engine}: {updates} updates in {seconds:.0f} s, {len(steps)} compactions")


def test_a_cluster_that_its_history_has_stopped_accepts_writes_within_30_s(kubernetes):
    cluster, session = kubernetes.cluster, kubernetes.session()
    wait_for_key(cluster)
    with cluster.unattended():
        fill_quota(kubernetes)
    began = time.monotonic()
    wait_for(lambda: kubernetes.update(session) is None)
    seconds = time.monotonic() - began
    print(f"{cluster.engine}: writes are accepted after {seconds:.1f} s\n{cluster.printed()}")
    assert seconds < 30


def test_without_the_key_of_kubernetes_nothing_is_compacted(engine, tmp_path):
    with ManagedCluster(engine, tmp_path) as cluster:
        cluster.up()
        etcdctl, value = cluster.tool(), "x" * (1 << 20)
        first = etcdctl.json("put ballast first")["header"]["revision"]
        wait_for(lambda: etcdctl("put ballast", stdin=value, error="space exceeded") == "")
        wait_for(lambda: "writes are refused" in cluster.printed())
        time.sleep(10)
        assert etcdctl(f"get ballast --rev={first} --print-value-only") == "first"
        assert "compact to" not in cluster.printed()
