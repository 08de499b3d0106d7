"""Control-plane nodes of kubeadm, each in namespaces of its own, on a bridge of the caller's network namespace.

kubeadm and the programs in its manifests are real. A thread stands in for the kubelet, and a script for systemd.
"""

import os
import subprocess
import threading
import time
from pathlib import Path

import yaml
from cluster import NEWEST_ETCD, wait_for

SYSTEMCTL = r"""#!/bin/sh
case "$*" in
'show --value --property MainPID quorate.service') cat /run/agent.pid 2>/dev/null || echo 0 ;;
'restart quorate.service')
    unit=$(cat /etc/systemd/system/quorate.service /etc/systemd/system/quorate.service.d/*.conf 2>/dev/null)
    eval "$(echo "$unit" | sed -n 's/^Environment=/export /p')"
    setsid sh -c "exec $(echo "$unit" | sed -n 's/^ExecStart=//p')" >>agent.log 2>&1 &
    echo $! >/run/agent.pid ;;
'start quorate-renew') sed -n 's/^ExecStart=//p' /etc/systemd/system/quorate-renew.service | sh -e ;;
esac
"""


def find_kubeadm():
    """It is installed beside kube-apiserver, to which KUBE_DIR may have only a link."""
    return Path(os.environ["KUBE_DIR"], "kube-apiserver").resolve().with_name("kubeadm")


class Host:
    def __init__(self, number):
        self.name, self.address = f"cp{number}", f"192.0.2.{10 + number}"
        self.directory = Path(self.name).absolute()
        (self.directory / "layers").mkdir(parents=True)
        # These processes end with the caller's PID namespace.
        self.pid = subprocess.Popen(["unshare", "--net", "--mount", "--uts", "sleep", "infinity"]).pid
        wait_for(lambda: Path(f"/proc/{self.pid}/comm").read_text() == "sleep\n")
        link = f"ip link add {self.name} master lan up type veth peer eth0 netns {self.pid}"
        subprocess.run(link.split(), check=True)
        self(f"""
            hostname {self.name}
            ip link set lo up && ip link set eth0 up && ip address add {self.address}/24 dev eth0
            ip route add default dev eth0
            mount -t tmpfs tmpfs layers
            for directory in /etc /usr /var/lib; do
                mkdir -p layers$directory/upper layers$directory/work
                mount -t overlay overlay \
                    -o lowerdir=$directory,upperdir=layers$directory/upper,workdir=layers$directory/work $directory
            done
            rm -rf /etc/kubernetes /etc/quorate /var/lib/etcd /var/lib/quorate /var/lib/kubelet
            mount -t tmpfs tmpfs /run && mkdir -p /run/systemd/system /etc/kubernetes/manifests
            ln -sf {os.environ["KUBE_DIR"]}/kube-apiserver {os.environ["KUBE_DIR"]}/kubectl {find_kubeadm()} \
                {NEWEST_ETCD}/etcd {NEWEST_ETCD}/etcdutl {os.environ["QUORATE"]} /usr/local/bin
        """)
        self.file("/usr/local/bin/systemctl").write_text(SYSTEMCTL)
        self.file("/usr/local/bin/systemctl").chmod(0o755)
        threading.Thread(target=self.run_static_pods, daemon=True).start()

    def file(self, path):
        return Path(f"/proc/{self.pid}/root{path}")

    def command(self, *words):
        variables = ["PATH=/usr/local/bin:/usr/sbin:/usr/bin", "KUBECONFIG=/etc/kubernetes/admin.conf", "HOME=/run"]
        enter = ["nsenter", f"--target={self.pid}", "--net", "--mount", "--uts"]
        return [*enter, "env", "-i", f"--chdir={self.directory}", *variables, *words]

    def __call__(self, script, stdin=""):
        done = subprocess.run(self.command("sh", "-ec", script), input=stdin, capture_output=True, text=True)
        assert done.returncode == 0, f"{self.name}: {script}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()

    def run_static_pods(self):
        """Runs the command of each manifest, and starts it again if that changes or it ends."""
        running = {}
        while True:
            for name in ["etcd", "kube-apiserver"]:
                try:
                    pod = yaml.safe_load(self.file(f"/etc/kubernetes/manifests/{name}.yaml").read_text())
                except FileNotFoundError:
                    pod = None
                wanted = pod and self.command(*pod["spec"]["containers"][0]["command"])
                if name in running and (running[name].args != wanted or running[name].poll() is not None):
                    running[name].kill()
                    running.pop(name).wait()
                if wanted and name not in running:
                    with open(self.directory / f"{name}.log", "a") as log:
                        running[name] = subprocess.Popen(wanted, stdout=log, stderr=log)
            self.api_server = running.get("kube-apiserver")
            time.sleep(0.5)

    def kubectl(self, arguments, stdin=""):
        """Calls this host's own API server."""
        return self(f"kubectl --server https://{self.address}:6443 --request-timeout 30s {arguments}", stdin)

    def wait_for_api_server(self, etcd_servers):
        wait_for(lambda: self.api_server and f"--etcd-servers={etcd_servers}" in self.api_server.args)
        wait_for(lambda: self.kubectl("get --raw /readyz"))

    def register(self):
        """Creates the objects that a kubelet would, and that kubeadm reads in an upgrade."""
        annotations = {"kubeadm.alpha.kubernetes.io/cri-socket": "unix:///run/none.sock"}
        node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": self.name, "annotations": annotations}}
        pod = yaml.safe_load(self.file("/etc/kubernetes/manifests/kube-apiserver.yaml").read_text())
        pod["metadata"]["name"] += f"-{self.name}"
        pod["metadata"]["annotations"]["kubernetes.io/config.mirror"] = "mirror"
        pod["spec"]["nodeName"] = self.name
        self.kubectl("create -f -", yaml.safe_dump_all([node, pod]))
