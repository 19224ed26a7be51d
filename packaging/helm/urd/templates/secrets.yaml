{{- /* Secrets that the values do not name. Existing ones keep their contents, and stay with the volumes after `helm uninstall`. */ -}}
{{- $name := include "urd.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $days := int .Values.tls.days }}

{{- /* Each certificate has a separate CA, whose key is not kept. So no client's certificate opens the peer port. */}}
{{- range $use := list "peer" "server" }}
{{- if and (include (print "urd." $use "Tls") $) (not (get $.Values.tls (print $use "Secret"))) (not ($.Values.tls.certManager).enabled) }}
{{- $names := include "urd.hosts" (list $ $use) | fromJsonArray }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "urd.keptMetadata" (list $ (print "-" $use "-tls")) | nindent 2 }}
type: kubernetes.io/tls
{{- with lookup "v1" "Secret" $namespace (print $name "-" $use "-tls") }}
{{- /* In DER, a host name follows its length. */}}
{{- $der := regexReplaceAll "-----[^-]*-----|\\s" (get .data "tls.crt" | b64dec) "" | b64dec }}
{{- range $host := $names }}
{{- if not (contains (ternary (printf "%c%s" (len $host) $host) $host (lt (len $host) 128)) $der) }}
{{- $advice := ternary "For new tls.extraNames, delete that Secret and upgrade again: clients then need the new ca.crt" "clusterDomain cannot be changed" (has $host $.Values.tls.extraNames) }}
{{- fail (printf "the certificate in the Secret %s-%s-tls lacks %s. %s" $name $use $host $advice) }}
{{- end }}
{{- end }}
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
  {{- include "urd.keptMetadata" (list . "-root") | nindent 2 }}
{{- with lookup "v1" "Secret" $namespace (print $name "-root") }}
data: {{ toJson .data }}
{{- else }}
data:
  password: {{ randAlphaNum 32 | b64enc }}
{{- end }}
{{- end }}
