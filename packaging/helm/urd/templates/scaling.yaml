{{- /* Jobs that give the cluster the members that the StatefulSet has. */ -}}
{{- define "urd.scalingPod" -}}
{{- $top := first . -}}
metadata:
  {{- include "urd.podMetadata" (list $top "scaling") | nindent 2 }}
spec:
  {{- include "urd.pod" $top | nindent 2 }}
  {{- with $top.Values.nodeAffinity }}
  affinity: { nodeAffinity: {{ toJson . }} }
  {{- end }}
  restartPolicy: Never
  # urdctl, as the first process, ignores SIGTERM.
  terminationGracePeriodSeconds: 1
  containers:
    - name: scale
      {{- include "urd.container" $top | nindent 6 }}
      command: [urdctl, member, scale]
      args:
        - {{ include "urd.initialCluster" $top | quote }}
        - "--among=.{{ include "urd.domain" $top }}:"
        - --endpoints={{ include "urd.endpoint" $top }}
        {{- range rest . }}
        - {{ . }}
        {{- end }}
      env:
        {{- include "urd.clientEnv" $top | trim | nindent 8 }}
      resources: { requests: { cpu: 10m, memory: 32Mi }, limits: { memory: 128Mi } }
      volumeMounts:
        {{- include "urd.clientMounts" $top | nindent 8 }}
  volumes:
    {{- include "urd.clientVolumes" $top | nindent 4 }}
{{- end -}}

{{- /* With exit code 6, the Job of a later revision has taken over. A retry would undo its work. */}}
{{- define "urd.failWhenSuperseded" -}}
podFailurePolicy:
  rules: [{ action: FailJob, onExitCodes: { operator: In, values: [6] } }]
{{- end -}}

{{- $pod := include "urd.scalingPod" (list .) }}
{{- $suffix := print "-scale-" (print $pod .Values.survivor .Release.Revision | sha256sum | trunc 4) }}
# This is no hook: with --wait, Helm would run one only after the new pods are ready, and they wait for it.
# A Job cannot be changed, so each revision has another one. For Argo CD all revisions are the first, so values count, too.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "urd.metadata" (list . $suffix) | nindent 2 }}
spec:
  {{- include "urd.failWhenSuperseded" . | nindent 2 }}
  template:
    {{- $pod | nindent 4 }}

{{- if include "urd.removesMembersFirst" . }}
---
# Members leave while their pods still run, so the majority is never in danger.
apiVersion: batch/v1
kind: Job
metadata:
  {{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  {{- include "urd.metadata" (list . "-shrink" $hook) | nindent 2 }}
spec:
  # It must not remove members long after Helm has given up the upgrade.
  activeDeadlineSeconds: 240
  {{- include "urd.failWhenSuperseded" . | nindent 2 }}
  template:
    {{- include "urd.scalingPod" (list . "--only-remove") | nindent 4 }}
{{- end }}

{{- /*
Helm never deletes the Jobs of a failed upgrade. If one of them reached the cluster late, it would supersede the current Job and apply
its outdated list. A completed Job matters only if it has the current Job's name, because Helm would adopt it and nothing would run.
*/}}
{{- $name := include "urd.name" . }}
{{- range $job := (lookup "batch/v1" "Job" .Release.Namespace "").items }}
{{- $jobSuffix := trimPrefix $name $job.metadata.name }}
{{- $isOurs := eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" $job) $name }}
{{- $isHarmless := and (dig "status" "completionTime" "" $job) (ne $jobSuffix $suffix) }}
{{- if and $isOurs (regexMatch "^-(scale-[0-9a-f]{4}|shrink|replicas)$" $jobSuffix) (not $isHarmless) }}
---
# Helm deletes the leftover Job to make room for this hook of the same name, which completes without a pod.
apiVersion: batch/v1
kind: Job
metadata:
  {{- $hook := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-weight" "-3" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  {{- include "urd.metadata" (list $ $jobSuffix $hook) | nindent 2 }}
spec:
  completions: 0
  template:
    {{- $pod | nindent 4 }}
{{- end }}
{{- end }}
