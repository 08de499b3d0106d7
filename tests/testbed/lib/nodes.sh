# Starts, stops and freezes nodes.
# shellcheck shell=bash disable=SC2154 # `testbed` has the settings, and sources this file.

# A node is a process tree in namespaces of its own (mount, pid, network, uts,
# ipc), with its own /var, /run and /tmp. Its disk is nodes/node-N/var here.

node_dir() { echo "$run/nodes/node-$1"; }

node_prepare() {
  local node=node-$1 dir var
  dir=$(node_dir "$1") var=$(node_dir "$1")/var
  [ -f "$pki/$node.conf" ] || identity "$node" "/O=system:nodes/CN=system:node:$node"
  rm -rf --one-file-system "$dir/run" # as a reboot empties it
  mkdir -p "$dir/run/testbed" "$var/etc" "$var/lib/kubelet" "$var/lib/cni/net.d" "$var/log"

  cat >"$var/etc/containerd.toml" <<CONF
version = 2
root = "/var/lib/containerd"
state = "/run/containerd"
disabled_plugins = [
  "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.btrfs",
  "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs",
]
[grpc]
  address = "/run/containerd/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "$pause_image"
  # Root may lack CAP_SYS_RESOURCE, which lowering an OOM score needs.
  restrict_oom_score_adj = true
  disable_apparmor = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
    conf_dir = "/var/lib/cni/net.d"
CONF

  cat >"$var/lib/cni/net.d/10-testbed.conflist" <<CONF
{"cniVersion": "1.0.0", "name": "testbed", "plugins": [
  {"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true,
   "ipam": {"type": "host-local", "ranges": [[{"subnet": "$(node_pods "$1")"}]],
            "routes": [{"dst": "0.0.0.0/0"}]}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
CONF

  cat >"$var/etc/kubelet.yaml" <<CONF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
cgroupRoot: /$name/$node
failCgroupV1: false
failSwapOn: false
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
volumePluginDir: /var/lib/kubelet/plugins-flexvolume
featureGates: {KubeletInUserNamespace: true}
authentication: {anonymous: {enabled: false}, x509: {clientCAFile: /run/testbed/run/pki/ca.crt}}
clusterDomain: cluster.local
clusterDNS: [$dns_ip]
resolvConf: ""
nodeLeaseDurationSeconds: 20
shutdownGracePeriod: 0s
imageGCHighThresholdPercent: 100
imageGCLowThresholdPercent: 99
evictionHard: {memory.available: 100Mi, nodefs.available: 1%, imagefs.available: 1%, nodefs.inodesFree: 1%}
CONF

  cat >"$var/etc/kube-proxy.yaml" <<CONF
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: iptables
clusterCIDR: $pod_cidr
hostnameOverride: $node
clientConnection: {kubeconfig: /run/testbed/run/pki/kube-proxy.conf}
conntrack: {maxPerCore: 0, min: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}
CONF
}

# The kubelet wants its cgroup root to exist; the freezer holds the whole node.
node_cgroups() {
  local controller dir
  for controller in $cgroup_controllers; do
    for dir in "$name" "$name/node-$1" "$name/node-$1/system"; do
      dir=/sys/fs/cgroup/$controller/$dir
      [ -d "$dir" ] && continue
      mkdir "$dir"
      [ "$controller" != cpuset ] || {
        cat "$dir/../cpuset.cpus" >"$dir/cpuset.cpus"
        cat "$dir/../cpuset.mems" >"$dir/cpuset.mems"
      }
    done
  done
  # Each daemon of the control plane weighs 1024. With as little for all nodes
  # together, pods stall for seconds on a busy machine.
  echo 4096 >"/sys/fs/cgroup/cpu/$name/cpu.shares"
}

node_start() {
  pid_of "node-$1" >/dev/null && return
  node_network "$1"
  node_prepare "$1"
  node_cgroups "$1"
  daemon "node-$1" nsenter --net="/run/netns/$name-node-$1" \
    unshare --mount --uts --ipc --pid --fork --kill-child --propagation private "$self" __node "$1"
}

# PID 1 of a node; everything in the node dies with it.
node_init() {
  local node=node-$1 dir archive controller
  dir=$(node_dir "$1")
  for controller in $cgroup_controllers; do
    echo $$ >"/sys/fs/cgroup/$controller/$name/$node/system/cgroup.procs"
  done
  hostname "$node"
  # /run first: home, wherever it is, stays in reach as /run/testbed.
  mount --bind "$home" "$dir/run/testbed"
  mount --rbind "$dir/run" /run
  mount --bind "/run/testbed/run/nodes/$node/var" /var
  mount -t tmpfs tmpfs /tmp
  mount -t proc proc /proc
  mount --make-rshared /
  cd /
  export PATH=/run/testbed/cache/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

  containerd --config /var/etc/containerd.toml >>/var/log/containerd.log 2>&1 &
  until_ok 30 ctr version
  for archive in /run/testbed/cache/pause.tar /run/testbed/run/images/*.tar; do
    [ ! -f "$archive" ] || ctr -n k8s.io images import "$archive" || true
  done
  kube-proxy --config=/var/etc/kube-proxy.yaml >>/var/log/kube-proxy.log 2>&1 &
  kubelet --config=/var/etc/kubelet.yaml --kubeconfig="/run/testbed/run/pki/$node.conf" \
    --hostname-override="$node" --node-ip="$(node_ip "$1")" \
    --node-labels="topology.kubernetes.io/region=testbed,topology.kubernetes.io/zone=zone-$1" \
    >>/var/log/kubelet.log 2>&1 &
  wait # and reap whatever loses its parent
}

# The pid, on this machine, of a node's PID 1.
node_pid() {
  local pid children
  pid=$(pid_of "node-$1") || return 1
  read -r children </proc/"$pid"/task/"$pid"/children || true
  [ -n "${children:-}" ] && echo "${children%% *}"
}

# in_node N COMMAND...: with the node's files, processes and network.
in_node() {
  local pid
  pid=$(node_pid "$1") || die "node-$1 does not run"
  shift
  nsenter --target "$pid" --mount --uts --ipc --net --pid env PATH="/run/testbed/cache/bin:$PATH" "$@"
}

# Killing the outer process kills the node's PID 1, and the kernel the rest.
node_stop() {
  freezer "$1" THAWED # frozen processes do not die
  local pid
  pid=$(node_pid "$1") || pid=
  end "node-$1"
  [ -z "$pid" ] || while born "$pid" >/dev/null; do sleep 0.05; done
  ! net_exists "$name-node-$1" || ip -n "$hub" link set "node-$1" down
  remove_cgroups "node-$1"
}

node_kill() {
  node_stop "$1"
  remove_network "$name-node-$1"
  rm -rf --one-file-system "$(node_dir "$1")"
}

freezer() {
  local state=/sys/fs/cgroup/freezer/$name/node-$1/freezer.state
  [ ! -e "$state" ] || echo "$2" >"$state"
}

remove_cgroups() {
  local controller dir
  for controller in $cgroup_controllers unified; do # runc makes some in unified, too
    dir=/sys/fs/cgroup/$controller/$name${1:+/$1}
    [ ! -d "$dir" ] || until_ok 10 find "$dir" -depth -type d -exec rmdir {} + ||
      say "could not remove $dir"
  done
}

# Interfaces go at once; the namespace itself when its last process is gone.
remove_network() {
  net_exists "$1" || return 0
  ip -n "$1" link del eth0 2>/dev/null || true
  ip netns del "$1"
}

nodes() { # the numbers of the nodes that have a disk
  local dir
  for dir in "$run"/nodes/node-*; do
    [ ! -d "$dir" ] || echo "${dir##*-}"
  done | sort -n
}

node_state() {
  local state=stopped
  if pid_of "node-$1" >/dev/null; then
    state=running
    [ "$(cat "/sys/fs/cgroup/freezer/$name/node-$1/freezer.state")" = THAWED ] || state=frozen
    ip -n "$hub" link show "node-$1" | grep -q 'state UP' || state+=", partitioned"
  fi
  echo "$state"
}
