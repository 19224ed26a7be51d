{{- /* The flags of a member's first start, and the checks of values that the schema cannot express. */ -}}
{{- $name := include "urd.name" . }}
{{- $members := int .Values.members }}
{{- $isNew := eq .Values.initialClusterState "new" }}

{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,50}[a-z0-9])?$" $name) }}
{{- fail (printf "%s is no name for a StatefulSet and its Service: set fullnameOverride to at most 52 of a-z, 0-9 and -, beginning with a letter" $name) }}
{{- end }}
{{- if and $isNew (not (has $members (list 1 3 5))) }}
{{- fail (printf "members is %d, but a new cluster has 1, 3 or 5" $members) }}
{{- end }}
{{- range $key := list "serverSecret" "peerSecret" "clientSecret" "extraNames" }}
{{- if and (get $.Values.tls $key) (not $.Values.tls.enabled) }}
{{- fail (printf "tls.%s needs tls.enabled=true" $key) }}
{{- end }}
{{- end }}
{{- if and .Values.tls.clientSecret (not .Values.tls.serverSecret) }}
{{- fail "tls.clientSecret needs tls.serverSecret, whose ca.crt verifies the clients" }}
{{- end }}
{{- if and .Values.tls.extraNames .Values.tls.serverSecret }}
{{- fail "tls.extraNames has no effect with tls.serverSecret: put the names into that certificate" }}
{{- end }}
{{- if and .Values.auth.rootSecret (not .Values.auth.enabled) }}
{{- fail "auth.rootSecret needs auth.enabled=true" }}
{{- end }}
{{- /* These releases ignore the variable with root's password. They may only continue a cluster that has authentication. */}}
{{- if and .Values.auth.enabled (regexMatch "^v?0\\.[12]\\.0$" .Values.image.tag) }}
{{- if not (lookup "apps/v1" "StatefulSet" .Release.Namespace $name | toJson | contains "ETCDCTL_PASSWORD") }}
{{- fail (printf "image.tag=%s cannot enable authentication by itself: use 0.3.0 or later, or the chart of that release" .Values.image.tag) }}
{{- end }}
{{- end }}

{{- with lookup "v1" "ConfigMap" .Release.Namespace (print $name "-cluster") }}
{{- $before := splitList "," .data.ETCD_INITIAL_CLUSTER }}
{{- $change := sub $members (len $before) }}
{{- if and $change (or $isNew (gt (mul $change $change) 1)) }}
{{- fail (printf "the cluster has %d members, and members=%d would break it: change it by one at a time, with initialClusterState=existing, after `member add` or `member remove`" (len $before) $members) }}
{{- end }}
{{- if ne (contains "=https://" (first $before)) $.Values.tls.enabled }}
{{- fail "tls.enabled cannot be changed, because the members have stored their peer URLs" }}
{{- end }}
{{- end }}
# These are not in the pods, so a change restarts no member. A member with an empty volume reads them at its next start.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "urd.metadata" (list . "-cluster") | nindent 2 }}
  # It describes the volumes, which stay after `helm uninstall`.
  annotations: { helm.sh/resource-policy: keep }
data:
  ETCD_INITIAL_CLUSTER: {{ include "urd.initialCluster" . | quote }}
  ETCD_INITIAL_CLUSTER_STATE: {{ .Values.initialClusterState }}
  ETCD_INITIAL_CLUSTER_TOKEN: {{ include "urd.domain" . | quote }}
