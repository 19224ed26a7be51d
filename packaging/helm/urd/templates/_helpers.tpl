{{- define "urd.name" -}}
{{- .Values.fullnameOverride | default (ternary .Release.Name (print .Release.Name "-urd") (contains "urd" .Release.Name)) -}}
{{- end -}}

{{- define "urd.labels" -}}
app.kubernetes.io/name: urd
app.kubernetes.io/instance: {{ include "urd.name" . | quote }}
{{- end -}}

{{/* Labels of the members' pods. */}}
{{- define "urd.selector" -}}
{{ include "urd.labels" . }}
app.kubernetes.io/component: member
{{- end -}}

{{/* The metadata of an object. The argument is a list: the context, and a suffix of the name. */}}
{{- define "urd.metadata" -}}
{{- $top := first . -}}
name: {{ print (include "urd.name" $top) (last .) | quote }}
namespace: {{ $top.Release.Namespace | quote }}
labels:
  {{- include "urd.labels" $top | nindent 2 }}
  app.kubernetes.io/version: {{ $top.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $top.Release.Service }}
{{- end -}}

{{- define "urd.scheme" -}}
{{- ternary "https" "http" .Values.tls.enabled -}}
{{- end -}}

{{/* A member's host name is its pod's name, a dot, and this domain. */}}
{{- define "urd.domain" -}}
{{- include "urd.name" . }}.{{ .Release.Namespace }}.svc
{{- end -}}

{{- define "urd.initialCluster" -}}
{{- range $index := until (int .Values.members) -}}
{{- $pod := printf "%s-%d" (include "urd.name" $) $index -}}
{{- if $index }},{{ end }}{{ $pod }}={{ include "urd.scheme" $ }}://{{ $pod }}.{{ include "urd.domain" $ }}:2380
{{- end -}}
{{- end -}}

{{/* Prometheus' label `job` of the members. It differs between releases, so alerts do not mix their clusters. */}}
{{- define "urd.job" -}}
{{- .Release.Namespace }}/{{ include "urd.name" . -}}
{{- end -}}

{{- define "urd.serverSecret" -}}
{{- .Values.tls.serverSecret | default (print (include "urd.name" .) "-server-tls") -}}
{{- end -}}

{{- define "urd.peerSecret" -}}
{{- .Values.tls.peerSecret | default (print (include "urd.name" .) "-peer-tls") -}}
{{- end -}}

{{- define "urd.rootSecret" -}}
{{- .Values.auth.rootSecret | default (print (include "urd.name" .) "-root") -}}
{{- end -}}

{{/* The security and the placement of a member's pod. */}}
{{- define "urd.pod" -}}
automountServiceAccountToken: false
# A Service with the name etcd would set variables that look like flags.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end -}}

{{/* The image and the security of a member's container. */}}
{{- define "urd.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end -}}

{{/* Variables that make urdctl a client with all rights. */}}
{{- define "urd.clientEnv" -}}
{{- if .Values.tls.enabled }}
- { name: ETCDCTL_CACERT, value: /etc/urd/server/ca.crt }
{{- end }}
{{- if .Values.tls.clientSecret }}
- { name: ETCDCTL_CERT, value: /etc/urd/client/tls.crt }
- { name: ETCDCTL_KEY, value: /etc/urd/client/tls.key }
{{- end }}
{{- if .Values.auth.enabled }}
- { name: ETCDCTL_USER, value: root }
- name: ETCDCTL_PASSWORD
  valueFrom:
    secretKeyRef: { name: {{ include "urd.rootSecret" . | quote }}, key: password }
{{- end }}
{{- end -}}
