# Starts the components of the control plane.
# shellcheck shell=bash disable=SC2154 # `testbed` has the settings, and sources this file.

# In the order in which they are started.
control_plane="etcd kube-apiserver forward kube-controller-manager kube-scheduler coredns volumes"

control_start() {
  # Streamed lists need reports of a watch's progress, which Debian 12's etcd lacks. If they are on,
  # the API server also fails every watch that names no resource version.
  local streams_lists=false
  [ -z "$etcd_servers" ] || streams_lists=true
  case $1 in
  etcd)
    [ -z "$etcd_servers" ] || return 0
    # Tests lose nodes, never this machine: etcd need not wait for the disk.
    daemon etcd nsenter --net="/run/netns/$hub" etcd --data-dir="$run/etcd" --unsafe-no-fsync \
      --listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379 \
      --listen-peer-urls=http://127.0.0.1:2380 --log-level=warn
    ;;
  kube-apiserver)
    # shellcheck disable=SC2086 # The variable is a list of flags.
    daemon kube-apiserver nsenter --net="/run/netns/$hub" kube-apiserver \
      --etcd-servers="${etcd_servers:-http://127.0.0.1:2379}" --advertise-address="$hub_ip" --secure-port=6443 \
      --tls-cert-file="$pki/kube-apiserver.crt" --tls-private-key-file="$pki/kube-apiserver.key" \
      --client-ca-file="$pki/ca.crt" --authorization-mode=Node,RBAC \
      --enable-admission-plugins=NodeRestriction --allow-privileged=true \
      --kubelet-client-certificate="$pki/apiserver-to-kubelet.crt" \
      --kubelet-client-key="$pki/apiserver-to-kubelet.key" \
      --kubelet-preferred-address-types=InternalIP \
      --service-cluster-ip-range="$service_cidr" \
      --service-account-issuer=https://kubernetes.default.svc.cluster.local \
      --service-account-key-file="$pki/tokens.pub" --service-account-signing-key-file="$pki/tokens.key" \
      --default-not-ready-toleration-seconds="$evict_after" \
      --default-unreachable-toleration-seconds="$evict_after" \
      --feature-gates="WatchList=$streams_lists" \
      --enable-aggregator-routing=true --profiling=false $apiserver_flags
    ;;
  forward)
    daemon forward python3 "$here/programs/forward.py" "$port" "/run/netns/$hub" "$hub_ip:6443"
    ;;
  kube-controller-manager)
    daemon kube-controller-manager nsenter --net="/run/netns/$hub" kube-controller-manager \
      --kubeconfig="$pki/kube-controller-manager.conf" --leader-elect=false --secure-port=0 \
      --root-ca-file="$pki/ca.crt" --service-account-private-key-file="$pki/tokens.key" \
      --cluster-signing-cert-file="$pki/ca.crt" --cluster-signing-key-file="$pki/ca.key" \
      --flex-volume-plugin-dir="$run/flexvolume" --feature-gates="WatchListClient=$streams_lists" \
      --use-service-account-credentials --node-monitor-grace-period="$node_grace" --profiling=false
    ;;
  kube-scheduler)
    daemon kube-scheduler nsenter --net="/run/netns/$hub" kube-scheduler \
      --kubeconfig="$pki/kube-scheduler.conf" --leader-elect=false --secure-port=0 --profiling=false
    ;;
  coredns)
    cat >"$run/Corefile" <<CONF
cluster.local:53 in-addr.arpa:53 {
    bind $hub_ip
    errors
    ready $hub_ip:8181
    kubernetes cluster.local in-addr.arpa {
        kubeconfig $pki/coredns.conf
        ttl 1
    }
    loadbalance
}
.:53 {
    bind $hub_ip
    template ANY ANY {
        rcode NXDOMAIN
    }
}
CONF
    daemon coredns nsenter --net="/run/netns/$hub" coredns -conf "$run/Corefile"
    ;;
  volumes)
    daemon volumes nsenter --net="/run/netns/$hub" \
      python3 "$here/programs/volumes.py" "https://$hub_ip:6443" "$pki" "$run/nodes"
    ;;
  *) die "no such component: $1 (one of: $control_plane)" ;;
  esac
}

api_ready() { kubectl get --raw=/readyz; }
