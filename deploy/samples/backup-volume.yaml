# A cluster on Kubernetes that is backed up to a volume. See docs/backup.md.
#
# Create the claim etcd-backups first, on other storage than that of the members.
apiVersion: quorate.dev/v1alpha1
kind: EtcdCluster
metadata:
  name: journal
spec:
  replicas: 3
  tls: {}
  backup:
    store: {volumeClaim: etcd-backups}
    # Whichever of the two keeps more applies.
    keep: {days: 14, fulls: 7}
