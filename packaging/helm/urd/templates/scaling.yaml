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

{{- if not (include "urd.isImageOld" .) }}
{{- $pod := include "urd.scalingPod" (list .) }}
# This is no hook: with --wait, Helm would run one only after the new pods are ready, and they wait for it.
# A Job cannot be changed, so each revision has another one. For Argo CD all revisions are the first, so values count, too.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "urd.metadata" (list . (print "-scale-" (print $pod .Values.survivor .Release.Revision | sha256sum | trunc 4))) | nindent 2 }}
spec:
  # With this code, the Job of a later revision has taken over.
  podFailurePolicy:
    rules: [{ action: FailJob, onExitCodes: { operator: In, values: [6] } }]
  template:
    {{- $pod | nindent 4 }}
{{- end }}

{{- $isShrinking := lt (int .Values.members) (include "urd.membersBefore" . | int) }}
{{- if and (or .Values.removeMembersFirst $isShrinking) (not (include "urd.isImageOld" .)) }}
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
  template:
    {{- include "urd.scalingPod" (list . "--only-remove") | nindent 4 }}
{{- end }}
