{{- if .Values.auth.enabled }}
{{- $endpoints := list }}
{{- range until (int .Values.members) }}
{{- $endpoints = append $endpoints (printf "%s://%s-%d.%s:2379" (include "urd.scheme" $) (include "urd.name" $) . (include "urd.domain" $)) }}
{{- end }}
# Creates the user root and enables authentication, as soon as the members have a leader.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "urd.metadata" (list . "-auth") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 10
  template:
    metadata:
      labels:
        {{- include "urd.labels" . | nindent 8 }}
        app.kubernetes.io/component: auth
    spec:
      {{- include "urd.pod" . | nindent 6 }}
      restartPolicy: OnFailure
      containers:
        - name: auth
          {{- include "urd.container" . | nindent 10 }}
          command: [urdctl]
          args:
            - --endpoints={{ join "," $endpoints }}
            - --dial-timeout=5m
            - --command-timeout=5m
            - auth
            - enable
            - --create-root
          env:
            {{- include "urd.clientEnv" . | trim | nindent 12 }}
          resources:
            requests: { cpu: 10m, memory: 32Mi }
            limits: { memory: 128Mi }
          {{- if .Values.tls.enabled }}
          volumeMounts:
            - { name: server, mountPath: /etc/urd/server, readOnly: true }
            {{- if .Values.tls.clientSecret }}
            - { name: client, mountPath: /etc/urd/client, readOnly: true }
            {{- end }}
      volumes:
        - name: server
          secret:
            secretName: {{ include "urd.serverSecret" . | quote }}
            items: [{ key: ca.crt, path: ca.crt }]
        {{- with .Values.tls.clientSecret }}
        - { name: client, secret: { secretName: {{ quote . }}, defaultMode: 288 } }
        {{- end }}
          {{- end }}
{{- end }}
