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
  groups:
  - name: quorate
    rules:
    - alert: QuorateChangesNotArchived
      expr: time() > max by (cluster) (quorate_cluster_backup_deadline_timestamp_seconds{kind="changes"})
      for: 1m
      labels: {severity: critical}
      annotations:
        summary: The latest writes to {{ "{{ $labels.cluster }}" }} are in no backup.
        description: The cluster's condition BackupReady says why, and what to do.
    - alert: QuorateBackupMissed
      expr: time() > max by (cluster, kind) (quorate_cluster_backup_deadline_timestamp_seconds{kind!="changes"})
      for: 15m
      labels: {severity: warning}
      annotations:
        summary: A {{ "{{ $labels.kind }} of {{ $labels.cluster }}" }} is overdue.
        description: The cluster's condition BackupReady says why, and what to do.
    - alert: QuorateBackupFailing
      expr: max by (cluster) (quorate_cluster_backup_ready) == 0
      for: 15m
      labels: {severity: warning}
      annotations:
        summary: The backups of {{ "{{ $labels.cluster }}" }} are not ready.
        description: The cluster's condition BackupReady says why, and what to do.
    - alert: QuorateCertificateExpires
      expr: (max by (cluster) (quorate_certificate_expiry_timestamp_seconds) > 0) - time() < 21 * 86400
      for: 15m
      labels: {severity: warning}
      annotations:
        summary: A certificate of {{ "{{ $labels.cluster }}" }} expires within 21 days.
        description: Its issuer should have renewed it. The cluster's status.tls has the details.
{{- end }}
