# A cluster on Kubernetes that is backed up to S3. See docs/backup.md.
#
#   kubectl create secret generic s3 --from-literal=AWS_ACCESS_KEY_ID=... --from-literal=AWS_SECRET_ACCESS_KEY=...
#   age-keygen -o key.txt && kubectl create secret generic backup-key --from-file=key.txt
#
# Keep a copy of key.txt outside of Kubernetes. Without it, the backups cannot be read.
apiVersion: quorate.dev/v1alpha1
kind: EtcdCluster
metadata:
  name: ledger
spec:
  replicas: 3
  tls: {}
  backup:
    store:
      # `gcs` and `azure` have the same fields.
      s3:
        bucket: my-backups
        prefix: etcd/ledger
        # Leave this out for Amazon S3, and write its region instead.
        endpoint: https://s3.example.org
        credentialsSecret: s3
        # If the server has a private CA: a Secret with its ca.crt.
        # caSecret: s3-ca
    encryption: {identitySecret: backup-key}
    # These are the defaults. Schedules are in UTC.
    fullSchedule: "0 3 * * *"
    changesSeconds: 10
    drillSchedule: "0 5 * * 0"
