# A cluster on three hosts with known addresses, clients on 2379 and 4001.
#
#   quorate install -f deploy/samples/howto.yaml               on each of the hosts
#   quorate render -f deploy/samples/howto.yaml --out etcd.d   or only write their configurations
#
# To try it on one machine, take howto-local.yaml.
apiVersion: quorate.dev/v1alpha1
kind: EtcdCluster
metadata:
  name: hilinux-etcd-cluster
spec:
  token: hilinux-etcd-cluster
  nodes:
  - {name: etcd1, address: 192.168.2.210}
  - {name: etcd2, address: 192.168.2.211}
  - {name: etcd3, address: 192.168.2.212}
  clientPorts: [2379, 4001]
  # Plain text, so whoever reaches the ports can read and delete everything. `tls: {}` closes them.
  tls: {peer: {mode: Disabled}, client: {mode: Disabled}}
