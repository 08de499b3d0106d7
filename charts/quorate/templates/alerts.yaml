{{- /* `helm upgrade --reuse-values` from a release without this value leaves it out. */}}
{{- $rule := .Values.metrics.prometheusRule | default dict }}
{{- if $rule.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "quorate.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
    {{- with $rule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $file := .Files.Get "files/alerts.yaml" | fromYaml }}
  {{- range $file.groups }}
  {{- range .rules }}
  {{- if and .alert $rule.runbookBaseUrl }}
  {{- $url := printf "%s/%s" (trimSuffix "/" $rule.runbookBaseUrl) .annotations.runbook }}
  {{- $_ := set .annotations "runbook_url" $url }}
  {{- end }}
  {{- end }}
  {{- end }}
  {{- toYaml $file | nindent 2 }}
{{- end }}
