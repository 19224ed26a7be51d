{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "urd.metadata" (list . "" dict .Values.monitoring.labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "urd.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      {{- with .Values.monitoring.scrape }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ include "urd.job" . | quote }} }
        # A pod keeps its name, but not its address.
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
{{- if .Values.monitoring.alerts }}
{{- $rules := .Files.Get "alerts.yaml" | replace "job=\"urd\"" (printf "job=%q" (include "urd.job" .)) | fromYaml }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "urd.metadata" (list . "" dict .Values.monitoring.labels) | nindent 2 }}
spec:
  groups:
    {{- required "the chart's alerts.yaml has no rules" $rules.groups | toYaml | nindent 4 }}
    {{- if and (include "urd.archive" .) (.Values.backup).verifySchedule }}
    {{- $cronJob := printf "{namespace=%q,cronjob=\"%s-verify\"}" .Release.Namespace (include "urd.name" .) }}
    # These metrics are those of kube-state-metrics.
    - name: urd-backup
      rules:
        - alert: UrdBackupNotVerified
          expr: >-
            kube_cronjob_status_last_schedule_time{{ $cronJob }} unless
            kube_cronjob_status_last_successful_time{{ $cronJob }} >= kube_cronjob_status_last_schedule_time{{ $cronJob }}
          for: 1h
          labels: { severity: critical }
          annotations:
            runbook: docs/operating/runbooks.md#backups-are-missing-or-old
            summary: The backup of {{ include "urd.job" . }} could not be verified.
            description: It may be impossible to restore. The log of the last Job of {{ include "urd.name" . }}-verify has the reason.
    {{- end }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "urd.metadata" (list . "-dashboard" dict (dict "grafana_dashboard" "1")) | nindent 2 }}
data:
  urd.json: {{ .Files.Get "dashboard.json" | toJson }}
{{- end }}
