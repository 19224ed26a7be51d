{{- /*
A hook that lets an upgrade proceed after `kubectl scale`. Other upgrades need neither its image nor its Role.

`kubectl scale` becomes the field manager of spec.replicas, and stays so even if the old number is set again. Helm 4 uses server-side
apply, which then refuses to change that field. A manifest cannot force the conflict, so the hook removes the ownership through the API.
*/ -}}
{{- $name := include "urd.name" . }}
{{- $image := ternary .Values.kubectlImage "registry.k8s.io/kubectl:v1.34.0" (hasKey .Values "kubectlImage") }}
{{- $found := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and $found $image }}
{{- $replicas := int $found.spec.replicas }}
{{- $members := int .Values.members }}
{{- $before := include "urd.membersBefore" . | int }}

{{- $isServerSide := false }}
{{- $hasOtherManager := false }}
{{- $managers := list }}
{{- range $manager := $found.metadata.managedFields }}
{{- $spec := dig "fieldsV1" "f:spec" dict $manager }}
{{- if eq $manager.operation "Apply" }}
{{- $isServerSide = true }}
{{- else if hasKey $spec "f:replicas" }}
{{- $hasOtherManager = true }}
{{- if not (unset $spec "f:replicas") }}
{{- $_ := unset $manager.fieldsV1 "f:spec" }}
{{- end }}
{{- end }}
{{- if $manager.fieldsV1 }}
{{- $managers = append $managers $manager }}
{{- end }}
{{- end }}
{{- $hasConflict := and $isServerSide $hasOtherManager (ne $replicas $members) }}

{{- /* Removing members takes a quorum of the old ones. Pods that were added too early have an outdated list of members. */}}
{{- $lacksPods := and (include "urd.removesMembersFirst" .) (lt $replicas $before) }}
{{- $hasEarlyPods := and $before (gt $members $before) (gt $replicas $before) }}

{{- if or $hasConflict $lacksPods $hasEarlyPods }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-weight" "-2" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "urd.metadata" (list . "-replicas" $hook) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "urd.metadata" (list . "-replicas" $hook) | nindent 2 }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $name }}], verbs: [get, patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "urd.metadata" (list . "-replicas" $hook) | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-replicas }
subjects: [{ kind: ServiceAccount, name: {{ $name }}-replicas, namespace: {{ quote .Release.Namespace }} }]
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "urd.metadata" (list . "-replicas" (set $hook "helm.sh/hook-weight" "-1")) | nindent 2 }}
spec:
  activeDeadlineSeconds: 240
  template:
    metadata:
      {{- include "urd.podMetadata" (list . "scaling") | nindent 6 }}
    spec:
      {{- set (include "urd.pod" . | fromYaml) "automountServiceAccountToken" true | toYaml | nindent 6 }}
      {{- with .Values.nodeAffinity }}
      affinity: { nodeAffinity: {{ toJson . }} }
      {{- end }}
      serviceAccountName: {{ $name }}-replicas
      restartPolicy: Never
      {{- if or $lacksPods $hasEarlyPods }}
      # This patch comes first, because it makes kubectl a field manager again.
      initContainers:
        - name: undo-scale
          {{- include "urd.patchContainer" (list . $image (dict "spec" (dict "replicas" $before))) | nindent 10 }}
      {{- end }}
      containers:
        - name: remove-ownership
          {{- include "urd.patchContainer" (list . $image (dict "metadata" (dict "managedFields" $managers))) | nindent 10 }}
{{- end }}
{{- end }}

{{- /* A container that patches the StatefulSet. The argument is a list: the context, kubectl's image, and the patch. */}}
{{- define "urd.patchContainer" -}}
{{- $top := first . -}}
{{ set (include "urd.container" $top | fromYaml) "image" (include "urd.inRegistry" (initial .)) | toYaml }}
command: [kubectl, patch, statefulset, {{ include "urd.name" $top | quote }}, --type=merge]
args: [--patch, {{ last . | toJson | quote }}]
resources: { requests: { cpu: 10m, memory: 32Mi }, limits: { memory: 128Mi } }
{{- end }}
