apiVersion: v2
name: quorate
description: An operator that bootstraps, repairs, upgrades and backs up etcd clusters
type: application
# The chart is released with the program, under the same number.
version: 0.6.0
appVersion: 0.6.0
# The CRD's rules are CEL; the operator's disruption budgets ask for unhealthyPodEvictionPolicy.
kubeVersion: ">=1.31.0-0"
keywords: [etcd, raft, operator]
annotations:
  licenses: Apache-2.0
