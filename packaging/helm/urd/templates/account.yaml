{{- if not (.Values.serviceAccount).name }}
# It has no rights in Kubernetes. A cloud can give it those for the bucket.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "urd.metadata" (list . "" (.Values.serviceAccount).annotations) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}
