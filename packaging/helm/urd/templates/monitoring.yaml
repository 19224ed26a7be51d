{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "urd.metadata" (list . "") | nindent 2 }}
    {{- range $label, $value := .Values.monitoring.labels }}
    {{ quote $label }}: {{ quote $value }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "urd.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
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
  {{- include "urd.metadata" (list . "") | nindent 2 }}
    {{- range $label, $value := .Values.monitoring.labels }}
    {{ quote $label }}: {{ quote $value }}
    {{- end }}
spec:
  groups:
    {{- required "the chart's alerts.yaml has no rules" $rules.groups | toYaml | nindent 4 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "urd.metadata" (list . "-dashboard") | nindent 2 }}
    grafana_dashboard: "1"
data:
  urd.json: {{ .Files.Get "dashboard.json" | toJson }}
{{- end }}
