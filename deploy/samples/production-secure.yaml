# A cluster for production that has users and is backed up. production.yaml explains
# the sizes and the placement.
#
#   kubectl create secret generic s3 --from-literal=AWS_ACCESS_KEY_ID=... --from-literal=AWS_SECRET_ACCESS_KEY=...
#   age-keygen -o key.txt && kubectl create secret generic backup-key --from-file=key.txt
#
# Keep a copy of key.txt outside of Kubernetes. The application mounts the Secret payments-user-app,
# which has its certificate and, under `endpoints`, the URL to connect to.
apiVersion: quorate.dev/v1alpha1
kind: EtcdCluster
metadata:
  name: payments
spec:
  replicas: 3
  tls:
    peer: {mode: Required}
    client: {mode: Required, certificates: Required}
  auth:
    roles:
    - name: app
      permissions:
      - {prefix: /payments/, access: ReadWrite}
    users:
    - {name: app, roles: [app]}
  backup:
    store:
      s3: {bucket: my-backups, prefix: etcd/payments, region: eu-west-1, credentialsSecret: s3}
    encryption: {identitySecret: backup-key}
  options:
    quotaBackendBytes: 4Gi
    settings: {auto-compaction-retention: 1h}
  storage:
    volumeClaimTemplate: {size: 20Gi}
  resources:
    requests: {cpu: 500m, memory: 2Gi}
    limits: {memory: 4Gi}
  podTemplate:
    topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: topology.kubernetes.io/zone
      whenUnsatisfiable: DoNotSchedule
      labelSelector: {matchLabels: {quorate.dev/cluster: payments}}
