{{/* `helm upgrade --reuse-values` lacks the defaults of values that an earlier chart did not have. So (.Values.backup).bucket has parentheses. */}}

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

{{/* The metadata of an object. The argument is a list: the context, a suffix of the name, and optionally annotations and labels. */}}
{{- define "urd.metadata" -}}
{{- $top := first . -}}
{{- $optional := concat (slice . 2) (list dict dict) -}}
{{- $own := include "urd.labels" $top | fromYaml -}}
{{- $release := dict "app.kubernetes.io/version" $top.Chart.AppVersion "app.kubernetes.io/managed-by" $top.Release.Service -}}
name: {{ print (include "urd.name" $top) (index . 1) | quote }}
namespace: {{ $top.Release.Namespace | quote }}
labels: {{ merge $own $release (index $optional 1 | default dict) ($top.Values.commonLabels | default dict) | toJson }}
annotations: {{ merge dict (first $optional | default dict) ($top.Values.commonAnnotations | default dict) | toJson }}
{{- end -}}

{{/* The metadata of an object that stays with the volumes after `helm uninstall`. */}}
{{- define "urd.keptMetadata" -}}
{{- include "urd.metadata" (append . (dict "helm.sh/resource-policy" "keep")) -}}
{{- end -}}

{{/* The metadata of a pod. The argument is a list: the context, and the component. */}}
{{- define "urd.podMetadata" -}}
{{- $values := (first .).Values -}}
{{- $own := set (include "urd.labels" (first .) | fromYaml) "app.kubernetes.io/component" (last .) -}}
{{- $isMember := eq (last .) "member" -}}
labels: {{ merge $own ($values.podLabels | default dict) ($values.commonLabels | default dict) | toJson }}
annotations: {{ merge dict (ternary $values.podAnnotations dict $isMember | default dict) ($values.commonAnnotations | default dict) | toJson }}
{{- end -}}

{{/* "true" if clients use TLS. */}}
{{- define "urd.serverTls" -}}
{{- if and .Values.tls.enabled (ne (.Values.tls.only | default "") "members") }}true{{ end -}}
{{- end -}}

{{/* "true" if members use TLS with each other. */}}
{{- define "urd.peerTls" -}}
{{- if and .Values.tls.enabled (ne (.Values.tls.only | default "") "clients") }}true{{ end -}}
{{- end -}}

{{- define "urd.scheme" -}}
http{{ if include "urd.serverTls" . }}s{{ end }}
{{- end -}}

{{- define "urd.peerScheme" -}}
http{{ if include "urd.peerTls" . }}s{{ end }}
{{- end -}}

{{- define "urd.servicePort" -}}
{{- (.Values.service).port | default 2379 | int -}}
{{- end -}}

{{/* A member's host name is its pod's name, a dot, and this domain. */}}
{{- define "urd.domain" -}}
{{- include "urd.name" . }}.{{ .Release.Namespace }}.svc
{{- end -}}

{{- define "urd.endpoint" -}}
{{- include "urd.scheme" . }}://{{ include "urd.name" . }}-client.{{ .Release.Namespace }}.svc:{{ include "urd.servicePort" . }}
{{- end -}}

{{/* The number of members before this upgrade. 0 at an installation, and where Helm cannot read objects. */}}
{{- define "urd.membersBefore" -}}
{{- $found := lookup "v1" "ConfigMap" .Release.Namespace (print (include "urd.name" .) "-cluster") -}}
{{- dig "data" "ETCD_INITIAL_CLUSTER" "" $found | splitList "," | compact | len -}}
{{- end -}}

{{/* "true" if a hook removes members before this upgrade. */}}
{{- define "urd.removesMembersFirst" -}}
{{- $isShrinking := lt (int .Values.members) (include "urd.membersBefore" . | int) -}}
{{- if or .Values.removeMembersFirst $isShrinking }}true{{ end -}}
{{- end -}}

{{/* As JSON. It spells out Kubernetes' default, which server-side apply could otherwise not remove for a change to OnDelete. */}}
{{- define "urd.updateStrategy" -}}
{{- $strategy := merge (deepCopy (.Values.updateStrategy | default dict)) (dict "type" "RollingUpdate") -}}
{{- if eq $strategy.type "RollingUpdate" -}}
{{- $_ := set $strategy "rollingUpdate" (mergeOverwrite (dict "partition" 0) ($strategy.rollingUpdate | default dict)) -}}
{{- end -}}
{{- toJson $strategy -}}
{{- end -}}

{{/* An upgrade that keeps this checksum restarts no member. */}}
{{- define "urd.rolloutChecksum" -}}
{{- print (include "urd.memberPod" . | fromYaml | toJson) (include "urd.updateStrategy" .) | sha256sum -}}
{{- end -}}

{{/* The host names in a certificate, as JSON. The argument is a list: the context, and `server` or `peer`. */}}
{{- define "urd.hosts" -}}
{{- $top := first . }}
{{- $name := include "urd.name" $top }}
{{- $namespace := $top.Release.Namespace }}
{{- $domain := include "urd.domain" $top }}
{{- $hosts := list (print "*." $domain) (print "*." $domain "." $top.Values.clusterDomain) }}
{{- if eq (last .) "server" }}
{{- $hosts = concat $hosts (list "localhost" (print "*." $name "." $namespace)) $top.Values.tls.extraNames }}
{{- range $service := list $name (print $name "-client") }}
{{- $qualified := print $service "." $namespace }}
{{- $hosts = concat $hosts (list $service $qualified (print $qualified ".svc") (print $qualified ".svc." $top.Values.clusterDomain)) }}
{{- end }}
{{- end }}
{{- toJson $hosts }}
{{- end -}}

{{- define "urd.serviceAccount" -}}
{{- (.Values.serviceAccount).name | default (include "urd.name" .) -}}
{{- end -}}

{{- define "urd.initialCluster" -}}
{{- range $index := until (int .Values.members) -}}
{{- $pod := printf "%s-%d" (include "urd.name" $) $index -}}
{{- if $index }},{{ end }}{{ $pod }}={{ include "urd.peerScheme" $ }}://{{ $pod }}.{{ include "urd.domain" $ }}:2380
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

{{- define "urd.rootSecretKey" -}}
{{- with .Values.auth.rootSecretKey }}{{ quote . }}{{ else }}password{{ end -}}
{{- end -}}

{{/* The security and the placement of all pods. */}}
{{- define "urd.pod" -}}
automountServiceAccountToken: false
# A Service with the name etcd would set variables that look like flags.
enableServiceLinks: false
{{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
securityContext: {{ omit .Values.podSecurityContext "runAsUser" "runAsGroup" "fsGroup" | toJson }}
{{- else }}
securityContext: {{ toJson .Values.podSecurityContext }}
{{- end }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.extraPodSpec }}
{{ toYaml . }}
{{- end }}
{{- with concat .Values.image.pullSecrets ((.Values.global).imagePullSecrets | default list) }}
imagePullSecrets:
  {{- range . }}
  - {{ ternary . (dict "name" .) (kindIs "map" .) | toJson }}
  {{- end }}
{{- end }}
{{- end -}}

{{/* Applies global.imageRegistry. The argument is a list: the context, and the name of an image. */}}
{{- define "urd.inRegistry" -}}
{{- $image := last . -}}
{{- with ((first .).Values.global).imageRegistry -}}
{{- $image = print (trimSuffix "/" .) "/" (regexReplaceAll "^(localhost|[^/]*[.:][^/]*)/" $image "") -}}
{{- end -}}
{{- $image -}}
{{- end -}}

{{- define "urd.image" -}}
{{- $repository := include "urd.inRegistry" (list . .Values.image.repository) -}}
{{- $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ with .Values.image.digest }}@{{ . }}{{ end -}}
{{- end -}}

{{/* The image and the security of all containers. */}}
{{- define "urd.container" -}}
image: {{ include "urd.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- $own := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
securityContext: {{ mergeOverwrite $own (.Values.containerSecurityContext | default dict) | toJson }}
{{- end -}}

{{/* A probe as JSON. The argument is a list: the user's fields, the path, and the chart's other fields. */}}
{{- define "urd.probe" -}}
{{- $given := first . | default dict -}}
{{- $own := last . -}}
{{- if not (pick $given "exec" "tcpSocket" "grpc") -}}
{{- $own = set $own "httpGet" (dict "path" (index . 1) "port" "metrics") -}}
{{- end -}}
{{- mergeOverwrite $own $given | toJson -}}
{{- end -}}

{{/* The class of the claims, or nothing for the default class. A parent chart's default does not change an existing StatefulSet. */}}
{{- define "urd.storageClass" -}}
{{- $class := (.Values.global).defaultStorageClass | default "" -}}
{{- if $class -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "urd.name" .) -}}
{{- $class = (first .spec.volumeClaimTemplates).spec.storageClassName | default "" -}}
{{- end -}}
{{- end -}}
{{- .Values.storage.className | default $class -}}
{{- end -}}

{{/* The archive that is verified and restored, or nothing without backups. */}}
{{- define "urd.archive" -}}
{{- if (.Values.backup).claim -}}
/var/lib/urd-backup/{{ .Values.backup.pod | default (print (include "urd.name" .) "-0") }}
{{- else -}}
{{- (.Values.backup).bucket | default "" -}}
{{- end -}}
{{- end -}}

{{/* Variables that make urdctl a client with all rights. */}}
{{- define "urd.clientEnv" -}}
{{- if include "urd.serverTls" . }}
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
    secretKeyRef: { name: {{ include "urd.rootSecret" . | quote }}, key: {{ include "urd.rootSecretKey" . }} }
{{- end }}
{{- end -}}

{{/* The volumes of urd.clientEnv, and a temporary directory. 288 is the mode 0440. */}}
{{- define "urd.clientVolumes" -}}
- { name: tmp, emptyDir: {} }
{{- if include "urd.serverTls" . }}
- { name: server, secret: { secretName: {{ include "urd.serverSecret" . | quote }}, defaultMode: 288 } }
{{- end }}
{{- with .Values.tls.clientSecret }}
- { name: client, secret: { secretName: {{ quote . }}, defaultMode: 288 } }
{{- end }}
{{- end -}}

{{- define "urd.clientMounts" -}}
- { name: tmp, mountPath: /tmp }
{{- if include "urd.serverTls" . }}
- { name: server, mountPath: /etc/urd/server, readOnly: true }
{{- end }}
{{- if .Values.tls.clientSecret }}
- { name: client, mountPath: /etc/urd/client, readOnly: true }
{{- end }}
{{- end -}}

{{/* The volumes of all pods that use the backup. */}}
{{- define "urd.backupVolumes" -}}
{{- with (.Values.backup).claim }}
- { name: archive, persistentVolumeClaim: { claimName: {{ quote . }} } }
{{- end }}
{{- with (.Values.backup).secret }}
- { name: backup, secret: { secretName: {{ quote . }}, defaultMode: 288 } }
{{- end }}
{{- end -}}

{{- define "urd.backupMounts" -}}
{{- if (.Values.backup).claim }}
- { name: archive, mountPath: /var/lib/urd-backup }
{{- end }}
{{- if (.Values.backup).secret }}
- { name: backup, mountPath: /etc/urd/backup, readOnly: true }
{{- end }}
{{- end -}}
