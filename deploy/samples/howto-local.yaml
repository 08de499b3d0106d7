# The three members of howto.yaml on one machine: the same ports, on loopback addresses.
#
#   quorate up -f deploy/samples/howto-local.yaml
apiVersion: quorate.dev/v1alpha1
kind: EtcdCluster
metadata:
  name: hilinux-etcd-cluster
spec:
  token: hilinux-etcd-cluster
  nodes:
  - {name: etcd1, address: 127.0.2.210}
  - {name: etcd2, address: 127.0.2.211}
  - {name: etcd3, address: 127.0.2.212}
  clientPorts: [2379, 4001]
  # Plain text, so whoever reaches the ports can read and delete everything. `tls: {}` closes them.
  tls: {peer: {mode: Disabled}, client: {mode: Disabled}}
