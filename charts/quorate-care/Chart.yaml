apiVersion: v2
name: quorate-care
description: Diagnosis, continuous backups and upkeep for the etcd of this Kubernetes
type: application
# The chart is released with the program, under the same number.
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.25.0-0"
keywords: [etcd, backup, kubeadm, k3s, rke2, talos]
annotations:
  licenses: Apache-2.0
  # How the remedies name this chart to `helm upgrade`. A published chart has its address here.
  quorate.dev/reference: charts/quorate-care
