{{- if or .Values.metrics.service.enabled .Values.metrics.serviceMonitor.enabled }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.fullname" . }}-metrics
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  {{- with .Values.metrics.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: ClusterIP
  # Each replica has figures of its own: they are asked one by one.
  clusterIP: None
  ports:
  - {name: metrics, port: {{ .Values.metrics.port }}, targetPort: metrics, protocol: TCP}
  selector:
    {{- include "quorate.selectorLabels" . | nindent 4 }}
{{- end }}
{{- if .Values.metrics.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "quorate.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
    {{- with .Values.metrics.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  endpoints:
  - port: metrics
    path: /metrics
    interval: {{ .Values.metrics.serviceMonitor.interval }}
    # A target label `cluster` would merge all clusters, and a healthy one would hide a lost quorum.
    honorLabels: true
  selector:
    matchLabels:
      {{- include "quorate.selectorLabels" . | nindent 6 }}
{{- end }}
{{- if .Values.metrics.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "quorate.fullname" . }}-members
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
    {{- with .Values.metrics.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  namespaceSelector:
    {{- if .Values.watchNamespaces }}
    matchNames: {{ toJson .Values.watchNamespaces }}
    {{- else }}
    any: true
    {{- end }}
  selector:
    matchExpressions:
    - {key: quorate.dev/cluster, operator: Exists}
  podTargetLabels: [quorate.dev/cluster, quorate.dev/node]
  podMetricsEndpoints:
  {{- /* `helm upgrade --reuse-values` from a release without this value leaves it out. */}}
  {{- $mode := .Values.metrics.podMonitor.etcdJob | default "none" }}
  {{- $jobs := get (dict "none" (list "default") "replace" (list "etcd") "add" (list "default" "etcd")) $mode }}
  {{- range $index, $job := $jobs }}
  {{- range $port := list "client" "metrics" }}
  - port: {{ $port }}
    path: /metrics
    interval: {{ $.Values.metrics.podMonitor.interval }}
    relabelings:
    {{- if eq $port "client" }}
    # A member whose client port requires TLS has the port `metrics` instead.
    - {action: drop, sourceLabels: [__meta_kubernetes_pod_annotation_quorate_dev_client_tls], regex: Required}
    {{- end }}
    {{- if eq $job "etcd" }}
    - {action: replace, sourceLabels: [namespace, quorate_dev_cluster], separator: /, targetLabel: job, replacement: etcd/$1}
    # etcd's alerts take members for one cluster only if they differ in no label but `instance`.
    - {action: replace, sourceLabels: [pod], targetLabel: instance}
    - {action: labeldrop, regex: pod|endpoint|quorate_dev_node}
    {{- end }}
    {{- if eq $index 0 }}
    # The name `cluster` would hide the external label that many give to their Kubernetes cluster.
    - {action: replace, sourceLabels: [namespace, quorate_dev_cluster], separator: /, targetLabel: quorate_cluster}
    {{- else }}
    # Queries that select a cluster must not count the second scrape.
    - {action: labeldrop, regex: quorate_dev_cluster}
    {{- end }}
  {{- end }}
  {{- end }}
{{- end }}
