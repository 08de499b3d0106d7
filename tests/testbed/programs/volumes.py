"""Provisions the volumes of the StorageClass `local`: volumes.py API_SERVER_URL PKI NODES

A volume is a directory on the disk of the node that the scheduler chose, with an affinity to that
node, so that a pod and its data stay together and both are lost with their node. The nodes' disks
are directories in NODES, so no helper pod is needed. PKI has ca.crt, volumes.crt and volumes.key.
"""

import http.client
import json
import shutil
import ssl
import sys
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path

PROVISIONER = "testbed/local"
VOLUMES_ON_NODE = "var/lib/volumes"
WANTED_PROVISIONER = "volume.kubernetes.io/storage-provisioner"
SELECTED_NODE = "volume.kubernetes.io/selected-node"
PROVISIONED_BY = "pv.kubernetes.io/provisioned-by"
# Each watch begins with all objects, so whatever has failed is tried again after this time.
WATCH_SECONDS = 15
FAILURES = (OSError, ValueError, http.client.HTTPException)


def log(message):
    print(time.strftime("%T"), message, flush=True)


class Api:
    """A client of the API server."""

    def __init__(self, url, pki):
        tls = ssl.create_default_context(cafile=pki / "ca.crt")
        tls.load_cert_chain(pki / "volumes.crt", pki / "volumes.key")
        no_proxy = urllib.request.ProxyHandler({})
        self.opener = urllib.request.build_opener(no_proxy, urllib.request.HTTPSHandler(context=tls))
        self.url = url

    def open(self, method, path, body=None):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        data = json.dumps(body).encode() if body else None
        request = urllib.request.Request(self.url + path, data, {"Content-Type": kind}, method=method)
        return self.opener.open(request, timeout=2 * WATCH_SECONDS)

    def call(self, method, path, body=None, tolerated_status=None):
        try:
            with self.open(method, path, body) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            if error.code != tolerated_status:
                raise OSError(f"{method} {path}: {error.read().decode()}") from error

    def watch(self, resource):
        """Yields each object that is not being deleted, at first and after each change, forever."""
        path = f"/api/v1/{resource}?watch=true&resourceVersion=0&timeoutSeconds={WATCH_SECONDS}"
        while True:
            try:
                with self.open("GET", path) as events:
                    for event in map(json.loads, events):
                        item = event["object"]
                        if event["type"] == "ERROR":
                            raise OSError(item["message"])
                        if event["type"] != "DELETED" and "deletionTimestamp" not in item["metadata"]:
                            yield item
            except FAILURES as error:
                log(f"cannot watch {resource}: {error}")
                time.sleep(1)


def provision(api, nodes, claim):
    """Creates the volume of a claim that waits for this provisioner."""
    metadata, spec = claim["metadata"], claim["spec"]
    annotations = metadata.get("annotations", {})
    node = annotations.get(SELECTED_NODE)
    if spec.get("volumeName") or annotations.get(WANTED_PROVISIONER) != PROVISIONER or not node:
        return
    if not (nodes / node).is_dir():
        # The node has lost its disk. Without the annotation, the scheduler chooses again.
        path = f"/api/v1/namespaces/{metadata['namespace']}/persistentvolumeclaims/{metadata['name']}"
        patch = {"resourceVersion": metadata["resourceVersion"], "annotations": {SELECTED_NODE: None}}
        api.call("PATCH", path, {"metadata": patch})
        return

    storage_class = api.call("GET", f"/apis/storage.k8s.io/v1/storageclasses/{spec['storageClassName']}")
    name = f"pvc-{metadata['uid']}"
    directory = nodes / node / VOLUMES_ON_NODE / name
    directory.mkdir(parents=True, exist_ok=True)
    # A pod that does not run as root must be able to write.
    directory.chmod(0o777)
    on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}
    reference = {key: metadata[key] for key in ("namespace", "name", "uid")}
    volume = {
        "metadata": {"name": name, "annotations": {PROVISIONED_BY: PROVISIONER}},
        "spec": {
            "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", **reference},
            "storageClassName": spec["storageClassName"],
            "persistentVolumeReclaimPolicy": storage_class["reclaimPolicy"],
            "accessModes": spec["accessModes"],
            "capacity": {"storage": spec["resources"]["requests"]["storage"]},
            "local": {"path": f"/{VOLUMES_ON_NODE}/{name}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        },
    }
    api.call("POST", "/api/v1/persistentvolumes", volume, tolerated_status=http.HTTPStatus.CONFLICT)


def reclaim(api, nodes, volume):
    """Deletes a volume of this provisioner, with its data, once its claim is gone."""
    name = volume["metadata"]["name"]
    is_ours = volume["metadata"].get("annotations", {}).get(PROVISIONED_BY) == PROVISIONER
    is_released = volume["status"].get("phase") == "Released"
    if is_ours and is_released and volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete":
        for directory in list(nodes.glob(f"*/{VOLUMES_ON_NODE}/{name}")):
            shutil.rmtree(directory)
        api.call("DELETE", f"/api/v1/persistentvolumes/{name}", tolerated_status=http.HTTPStatus.NOT_FOUND)


def reconcile(api, nodes, resource, handle):
    for item in api.watch(resource):
        try:
            handle(api, nodes, item)
        except FAILURES as error:
            log(f"cannot {handle.__name__} {item['metadata']['name']}: {error}")


def main():
    url, pki, nodes = sys.argv[1:]
    api, nodes = Api(url, Path(pki)), Path(nodes)
    threading.Thread(target=reconcile, args=(api, nodes, "persistentvolumes", reclaim), daemon=True).start()
    reconcile(api, nodes, "persistentvolumeclaims", provision)


if __name__ == "__main__":
    main()
