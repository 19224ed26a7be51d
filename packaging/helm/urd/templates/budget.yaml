{{- /* With fewer members no pod can go without a pause, and a budget would block every drain of a node. */ -}}
{{- if ge (int .Values.members) 3 }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "urd.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "urd.selector" . | nindent 6 }}
{{- end }}
