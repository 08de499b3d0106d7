# Connects the nodes, and cuts them off from each other.
# shellcheck shell=bash disable=SC2154 # `testbed` has the settings, and sources this file.

# in_net NETNS COMMAND...: nsenter and not `ip netns exec`, which would mount a
# new /sys over the cgroups.
in_net() { local net=$1; shift; nsenter --net="/run/netns/$net" "$@"; }

# Whether a namespace lives. A reboot may leave its name behind, as a plain file.
net_exists() { in_net "$1" true 2>/dev/null || { rm -f "/run/netns/$1"; return 1; }; }

# The hub is a namespace with the control plane and a bridge that every node is
# plugged into.
hub_network() {
  net_exists "$hub" && return
  ip netns add "$hub"
  ip -n "$hub" -batch - <<BATCH
link set lo up
link add br0 type bridge
link set br0 up
addr add $hub_ip/24 dev br0
$(for n in $(seq $max_nodes); do echo "route add $(node_pods "$n") via $(node_ip "$n")"; done)
BATCH
  in_net "$hub" sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
}

# A node is a namespace with one cable, to the hub's bridge; it knows the way to
# every other node's pods.
node_network() {
  local net=$name-node-$1
  if ! net_exists "$net"; then
    ip netns add "$net"
    ip -n "$net" link add eth0 type veth peer name "node-$1" netns "$hub"
    ip -n "$hub" link set "node-$1" master br0
    ip -n "$net" -batch - <<BATCH
link set lo up
link set eth0 up
addr add $(node_ip "$1")/24 dev eth0
route add default via $hub_ip
$(for n in $(seq $max_nodes); do [ "$n" = "$1" ] || echo "route add $(node_pods "$n") via $(node_ip "$n")"; done)
BATCH
    in_net "$net" sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
  fi
  ip -n "$hub" link set "node-$1" up
}

# sever N M: node N and its pods hear nothing more from M and its pods.
sever() {
  local from
  for from in "$(node_ip "$2")" "$(node_pods "$2")"; do
    in_net "$name-node-$1" iptables -t raw -A PREROUTING -s "$from" -j DROP
  done
}

mend() {
  local from
  for from in "$(node_ip "$2")" "$(node_pods "$2")"; do
    while in_net "$name-node-$1" iptables -t raw -D PREROUTING -s "$from" -j DROP 2>/dev/null; do :; done
  done
}
