{{- /* Secrets that the values do not name. Existing ones keep their contents, and stay with the volumes after `helm uninstall`. */ -}}
{{- $name := include "urd.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $days := int .Values.tls.days }}
{{- $domain := include "urd.domain" . }}
{{- $hosts := list (print "*." $domain) (print "*." $domain "." .Values.clusterDomain) }}
{{- $serverHosts := concat $hosts (list "localhost" (print "*." $name "." $namespace)) .Values.tls.extraNames }}
{{- range $service := list $name (print $name "-client") }}
{{- $qualified := print $service "." $namespace }}
{{- $serverHosts = concat $serverHosts (list $service $qualified (print $qualified ".svc") (print $qualified ".svc." $.Values.clusterDomain)) }}
{{- end }}

{{- /* Each certificate has a separate CA, whose key is not kept. So no client's certificate opens the peer port. */}}
{{- range $use, $names := dict "server" $serverHosts "peer" $hosts }}
{{- if and $.Values.tls.enabled (not (get $.Values.tls (print $use "Secret"))) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "urd.metadata" (list $ (print "-" $use "-tls")) | nindent 2 }}
  annotations: { helm.sh/resource-policy: keep }
type: kubernetes.io/tls
{{- with lookup "v1" "Secret" $namespace (print $name "-" $use "-tls") }}
data: {{ toJson .data }}
{{- else }}
{{- $ca := genCAWithKey (print "urd " $use " CA") $days (genPrivateKey "ecdsa") }}
{{- $certificate := genSignedCertWithKey (print "urd " $use) (list "127.0.0.1") $names $days $ca (genPrivateKey "ecdsa") }}
data:
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
{{- end }}
{{- end }}
{{- end }}

{{- if and .Values.auth.enabled (not .Values.auth.rootSecret) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "urd.metadata" (list . "-root") | nindent 2 }}
  annotations: { helm.sh/resource-policy: keep }
{{- with lookup "v1" "Secret" $namespace (print $name "-root") }}
data: {{ toJson .data }}
{{- else }}
data:
  password: {{ randAlphaNum 32 | b64enc }}
{{- end }}
{{- end }}
