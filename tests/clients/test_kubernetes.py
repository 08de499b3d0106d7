"""A real kube-apiserver and controller manager, which keep their data in three members over TLS.

There is no kubelet, because it never calls etcd. The tests report the status of pods in its place.
"""

import itertools
import json
import os
import re
import threading
import time
from collections import Counter, namedtuple
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import requests
from cluster import HOST, TIMEOUT_SECONDS, Tool, as_flags, free_port, wait_for

KUBE_DIR = os.environ.get("KUBE_DIR")
pytestmark = [
    pytest.mark.skipif(not KUBE_DIR, reason="KUBE_DIR does not name Kubernetes' programs"),
    pytest.mark.timeout(900),
]

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
WRITERS = 4
KILLS = 3
# Where Quorate reports the change of leader, etcd waits and then answers "request timed out".
FAILOVER_ERROR = "500 (etcdserver: leader changed|rpc error: code = Unavailable)"
CRD = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
"""

Write = namedtuple("Write", "name seconds error")


class Kubernetes:
    def __init__(self, cluster):
        self.cluster, self.port = cluster, free_port()
        self.url = f"https://{HOST}:{self.port}"
        variables = {"KUBECONFIG": "kubeconfig", "HOME": cluster.directory}
        self.kubectl = Tool(Path(KUBE_DIR, "kubectl"), cluster.directory, variables)
        for arguments in [
            f"set-cluster test --server={self.url} --certificate-authority=ca.pem",
            "set-credentials root --client-certificate=root.pem --client-key=root.key",
            "set-context test --cluster=test --user=root --namespace=shop",
            "use-context test",
        ]:
            self.kubectl(f"config {arguments}")
        self.start_api_server()

    def spawn(self, program, **settings):
        self.cluster.spawn(program, [Path(KUBE_DIR, program), *as_flags(**settings)])

    def start_api_server(self):
        self.spawn(
            "kube-apiserver",
            etcd_servers=self.cluster.endpoints,
            etcd_cafile="ca.pem",
            etcd_certfile="client.pem",
            etcd_keyfile="client.key",
            etcd_compaction_interval="20s",
            bind_address=HOST,
            advertise_address=HOST,
            endpoint_reconciler_type="none",
            secure_port=self.port,
            tls_cert_file="node.pem",
            tls_private_key_file="node.key",
            client_ca_file="ca.pem",
            authorization_mode="RBAC",
            service_cluster_ip_range="10.96.0.0/24",
            service_account_issuer=self.url,
            service_account_key_file="node.pub",
            service_account_signing_key_file="node.key",
        )
        wait_for(lambda: self.get("/readyz"))

    def start_controller_manager(self):
        flags = {"kubeconfig": "kubeconfig", "secure_port": 0, "flex_volume_plugin_dir": "plugins"}
        self.spawn("kube-controller-manager", **flags)

    def session(self):
        session, path = requests.Session(), self.cluster.path
        session.verify, session.cert = path("ca.pem"), (path("root.pem"), path("root.key"))
        session.trust_env = False
        return session

    def get(self, path):
        response = self.session().get(self.url + path, stream=True, timeout=TIMEOUT_SECONDS)
        response.raise_for_status()
        return response

    def wait_for_pods(self, label, count):
        def find():
            pods = self.kubectl(f"get pods -l {label} -o name").split()
            return len(pods) == count and pods

        return wait_for(find)

    def report_status(self, pods, **status):
        for pod in pods:
            self.kubectl(f"patch {pod} --subresource=status -p '{json.dumps({'status': status})}'")


def test_controllers_work_before_and_after_the_leader_is_killed(start_cluster, engine):
    cluster = start_cluster(engine, "tls")
    kubernetes = Kubernetes(cluster)
    kubernetes.start_controller_manager()
    kubectl, etcdctl = kubernetes.kubectl, cluster.tool()
    kubectl("create namespace shop")
    kubectl("apply -f -", stdin=CRD)
    widget = "apiVersion: example.com/v1\nkind: Widget\nmetadata: {name: first}"
    wait_for(lambda: kubectl("apply -f -", stdin=widget))
    kubectl("create deployment web --image=web --replicas=2")
    kubernetes.wait_for_pods("app=web", 2)

    cluster.leader().kill()
    wait_for(lambda: kubectl("scale deployment web --replicas=4"))
    ready = [{"type": "Ready", "status": "True"}]
    kubernetes.report_status(kubernetes.wait_for_pods("app=web", 4), conditions=ready)
    kubectl(f"rollout status deployment web --timeout={TIMEOUT_SECONDS}s")
    kubectl("create job once --image=once")
    kubernetes.report_status(kubernetes.wait_for_pods("job-name=once", 1), phase="Succeeded")
    kubectl(f"wait job once --for=condition=Complete --timeout={TIMEOUT_SECONDS}s")

    assert "/widgets/shop/first" in etcdctl("get /registry/ --prefix --keys-only")
    kubectl(f"delete namespace shop --timeout={TIMEOUT_SECONDS}s")
    assert "/shop" not in etcdctl("get /registry/ --prefix --keys-only")
    wait_for(lambda: etcdctl("get any --rev=2", error="has been compacted") == "")
    # Lists come from the cache only if the members report the progress of watches, and a version
    # that Kubernetes trusts with that.
    from_cache = r'watch_cache_consistent_read_total\{fallback="false",.*success="true"'
    assert re.search(from_cache, kubernetes.get("/metrics").text)


def test_kubernetes_moves_from_etcd_with_a_snapshot(start_cluster):
    read = "get namespaces,secrets,clusterroles -o yaml"
    with start_cluster("etcd", "tls", size=1) as etcd:
        kubectl = Kubernetes(etcd).kubectl
        kubectl("create namespace shop")
        kubectl("create secret generic moved --from-literal=key=value")
        objects = kubectl(read)
        etcd.tool()("snapshot save saved.db")
    kubectl = Kubernetes(start_cluster("quorate", "tls", snapshot=etcd.path("saved.db"))).kubectl
    assert kubectl(read) == objects
    kubectl("delete secret moved")


def create_config_map(kubernetes, session, name):
    body, start = {"metadata": {"name": name}}, time.monotonic()
    response = session.post(kubernetes.url + CONFIG_MAPS, json=body, timeout=TIMEOUT_SECONDS)
    error = None if response.ok else f"{response.status_code} {response.json()['message']}"
    return Write(name, time.monotonic() - start, error)


def write_while_killing_leaders(kubernetes):
    cluster, writes, stop = kubernetes.cluster, [], threading.Event()

    def write(writer):
        session, numbers = kubernetes.session(), itertools.count()
        while not stop.is_set():
            writes.append(create_config_map(kubernetes, session, f"{writer}-{next(numbers)}"))

    def wait_for_every_writer():
        start = len(writes)

        def have_all_written():
            counts = Counter(it.name.split("-")[0] for it in writes[start:] if not it.error)
            return len(counts) == WRITERS and min(counts.values()) > 50

        wait_for(have_all_written)

    with ThreadPoolExecutor(WRITERS) as threads:
        results = threads.map(write, range(WRITERS))
        try:
            for _ in range(KILLS):
                wait_for_every_writer()
                leader = cluster.leader()
                leader.kill()
                wait_for_every_writer()
                cluster.start(leader)
                cluster.wait_until_healthy()
        finally:
            stop.set()
        list(results)
    return writes


def read_names_until(watch, last):
    names = []
    for event in map(json.loads, watch.iter_lines()):
        assert event["type"] == "ADDED", event
        names.append(event["object"]["metadata"]["name"])
        if names[-1] == last:
            return names
    pytest.fail("the watch ended early")


def check_failovers(cluster):
    """Checks that nothing is lost or missed, and returns all writes."""
    with ThreadPoolExecutor() as threads, cluster:
        kubernetes = Kubernetes(cluster)
        watch = wait_for(lambda: kubernetes.get(f"{CONFIG_MAPS}?watch=true"))
        watcher = threads.submit(read_names_until, watch, "last")
        writes = write_while_killing_leaders(kubernetes)
        assert create_config_map(kubernetes, kubernetes.session(), "last").error is None
        watched = watcher.result()
        assert {it.name for it in writes if not it.error} <= set(watched)
        # The members are asked directly, because the API server lists from the cache of its watch.
        for member in cluster.members:
            etcdctl = cluster.tool().using(endpoints=member.url)
            keys = etcdctl("get /registry/configmaps/default/ --prefix --keys-only --sort-by=CREATE")
            assert [key.rpartition("/")[2] for key in keys.split()] == watched
    errors = Counter(it.error for it in writes if it.error)
    slowest = max(it.seconds for it in writes)
    print(f"{cluster.engine}: {len(writes)} writes, the slowest in {slowest:.1f} s, errors: {errors}")
    return writes


def test_killed_leaders_lose_nothing_and_disturb_writers_no_more_than_in_etcd(start_cluster):
    theirs, ours = [check_failovers(start_cluster(engine, "tls")) for engine in ["etcd", "quorate"]]
    assert max(it.seconds for it in ours) <= max(it.seconds for it in theirs)
    errors = [it.error for it in ours if it.error]
    assert [error for error in errors if not re.match(FAILOVER_ERROR, error)] == []
    # On either engine, a kill can fail one write on the leader and the next one on a follower.
    assert len(errors) <= max(2 * WRITERS * KILLS, sum(1 for it in theirs if it.error))
