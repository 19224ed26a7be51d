{{- if (.Values.networkPolicy).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "urd.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "urd.selector" . | nindent 6 }}
  policyTypes: [Ingress{{ if .Values.networkPolicy.egress }}, Egress{{ end }}]
  {{- with .Values.networkPolicy.egress }}
  egress:
    - ports: [{ port: 53, protocol: UDP }, { port: 53, protocol: TCP }]
    - to:
        - podSelector: { matchLabels: {{ include "urd.selector" $ | fromYaml | toJson }} }
    {{- toYaml . | nindent 4 }}
  {{- end }}
  ingress:
    - ports: [{ port: peer }]
      from:
        - podSelector: { matchLabels: {{ include "urd.selector" . | fromYaml | toJson }} }
    - ports: [{ port: client }]
      {{- with .Values.networkPolicy.clients }}
      from:
        - podSelector: { matchLabels: {{ include "urd.labels" $ | fromYaml | toJson }} }
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports: [{ port: metrics }]
      {{- with .Values.networkPolicy.metrics }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}
