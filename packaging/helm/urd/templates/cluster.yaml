{{- $restore := .Values.restore | default "" }}
{{- /* A number from a file of values is a float. */}}
{{- $restore = ternary $restore (toString (int64 $restore)) (kindIs "string" $restore) }}
# These are not in the pods, so a change restarts no member, and reaches pods that a rolling update would leave for being unready.
# A member with an empty volume reads the variables at its next start. All members read `survivor` as a file.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "urd.keptMetadata" (list . "-cluster") | nindent 2 }}
data:
  ETCD_INITIAL_CLUSTER: {{ include "urd.initialCluster" . | quote }}
  ETCD_INITIAL_CLUSTER_STATE: {{ .Values.initialClusterState }}
  ETCD_INITIAL_CLUSTER_TOKEN: {{ include "urd.domain" . | quote }}
  {{- if hasPrefix "/" $restore }}
  ETCD_RESTORE_FROM: {{ quote $restore }}
  {{- else if $restore }}
  ETCD_RESTORE_FROM: {{ include "urd.archive" . | quote }}
  {{- if (.Values.backup).recipient }}
  ETCD_RESTORE_IDENTITY: /etc/urd/backup/identity
  {{- end }}
  {{- if ne $restore "newest" }}
  ETCD_RESTORE_TO: {{ quote $restore }}
  {{- end }}
  {{- end }}
  survivor: {{ .Values.survivor | default "" | quote }}
