# The API server's audit log contains the operator's calls only. audit.rs reads it.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: Metadata
  users: ["system:serviceaccount:quorate-system:quorate-operator"]
- level: None
