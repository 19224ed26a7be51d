{{- /* The checks of values that the schema cannot express. A value that could not take effect is refused. */ -}}
{{- $name := include "urd.name" . }}
{{- $members := int .Values.members }}
{{- $isNew := eq .Values.initialClusterState "new" }}
{{- $before := include "urd.membersBefore" . | int }}
{{- $backup := .Values.backup | default dict }}
{{- $archive := include "urd.archive" . }}
{{- $isOnDelete := eq ((.Values.updateStrategy).type | default "") "OnDelete" }}
{{- $restore := .Values.restore | default "" | toString }}

{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,50}[a-z0-9])?$" $name) }}
{{- fail (printf "%s is no name for a StatefulSet and its Service: set fullnameOverride to at most 52 of a-z, 0-9 and -, beginning with a letter" $name) }}
{{- end }}
{{- if and $isNew (not $before) (not (has $members (list 1 3 5 7))) }}
{{- fail (printf "members is %d, but a new cluster has 1, 3, 5 or 7" $members) }}
{{- end }}
{{- range $key := list "serverSecret" "peerSecret" "clientSecret" "extraNames" "only" }}
{{- if and (get $.Values.tls $key) (not $.Values.tls.enabled) }}
{{- fail (printf "tls.%s needs tls.enabled=true" $key) }}
{{- end }}
{{- end }}
{{- $serverTls := include "urd.serverTls" . }}
{{- $peerTls := include "urd.peerTls" . }}
{{- range $key, $isUsed := dict "serverSecret" $serverTls "clientSecret" $serverTls "extraNames" $serverTls "peerSecret" $peerTls }}
{{- if and (get $.Values.tls $key) (not $isUsed) }}
{{- fail (printf "tls.%s has no effect with tls.only=%s" $key $.Values.tls.only) }}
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
{{- if and .Values.auth.rootSecretKey (not .Values.auth.rootSecret) }}
{{- fail "auth.rootSecretKey needs auth.rootSecret" }}
{{- end }}
{{- /* Old images ignore some of the chart's settings, such as root's password. */}}
{{- if regexMatch "^v?0\\.[1-4]\\.0$" (toString .Values.image.tag) }}
{{- fail (printf "image.tag=%s is too old for this chart: use 0.5.0 or later, or the chart of that release" .Values.image.tag) }}
{{- end }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (print $name "-cluster") }}
{{- if ne (contains "=https://" .data.ETCD_INITIAL_CLUSTER) (not (empty $peerTls)) }}
{{- fail "tls.enabled and tls.only cannot change TLS between the members, because they have stored their peer URLs" }}
{{- end }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $claim := (first .spec.volumeClaimTemplates).spec }}
{{- $units := "[KMGT]i?$" }}
{{- $size := $claim.resources.requests.storage }}
{{- $isOtherSize := and (eq (regexFind $units $size) (regexFind $units $.Values.storage.size)) (ne $size $.Values.storage.size) }}
{{- if or $isOtherSize (ne ($claim.storageClassName | default "") (include "urd.storageClass" $)) }}
{{- fail (printf "Kubernetes cannot change the storage of a StatefulSet: enlarge the claims, run `kubectl delete statefulset %s --cascade=orphan`, and upgrade again" $name) }}
{{- end }}
{{- /* The chart before 0.6.0 left rollingUpdate to Kubernetes' default. Server-side apply keeps that, and OnDelete does not allow it. */}}
{{- if and $isOnDelete (.spec.updateStrategy).rollingUpdate (not (dig "annotations" "urd/rollout-checksum" "" .metadata)) }}
{{- fail (printf "to change updateStrategy.type to OnDelete, run `kubectl delete statefulset %s --cascade=orphan`, and upgrade again" $name) }}
{{- end }}
{{- $metadata := (first .spec.volumeClaimTemplates).metadata }}
{{- range $key, $found := dict "labels" $metadata.labels "annotations" $metadata.annotations "selector" $claim.selector }}
{{- if ne ($found | default dict | toJson) (get $.Values.storage $key | default dict | toJson) }}
{{- fail (printf "Kubernetes cannot change storage.%s of a StatefulSet: run `kubectl delete statefulset %s --cascade=orphan`, and upgrade again. Only new claims get the change" $key $name) }}
{{- end }}
{{- end }}
{{- end }}

{{- $certManager := .Values.tls.certManager | default dict }}
{{- $needsServer := and $serverTls (not .Values.tls.serverSecret) }}
{{- if and $certManager.enabled (not $needsServer) (or (not $peerTls) .Values.tls.peerSecret) }}
{{- fail "tls.certManager.enabled has no certificate to make: it needs tls.enabled, and no tls.serverSecret or no tls.peerSecret" }}
{{- end }}
{{- if and $certManager.issuerRef (or (not $certManager.enabled) (not $needsServer)) }}
{{- fail "tls.certManager.issuerRef needs tls.certManager.enabled=true, TLS for clients, and no tls.serverSecret" }}
{{- end }}

{{- range $key, $pod := dict "survivor" .Values.survivor "backup.pod" $backup.pod }}
{{- if and $pod (not (regexMatch (printf "^%s-[0-%d]$" $name (sub $members 1)) $pod)) }}
{{- fail (printf "%s is %s, but the pods are %s-0 to %s-%d" $key $pod $name $name (sub $members 1)) }}
{{- end }}
{{- end }}

{{- if and $backup.claim $backup.bucket }}
{{- fail "a member has one archive: set backup.bucket or backup.claim" }}
{{- end }}
{{- if and $backup.pod (not $backup.claim) }}
{{- fail "backup.pod needs backup.claim" }}
{{- end }}
{{- range $key := list "secret" "recipient" }}
{{- if and (get $backup $key) (not $backup.bucket) }}
{{- fail (printf "backup.%s needs backup.bucket" $key) }}
{{- end }}
{{- end }}
{{- $needsIdentity := and $backup.recipient (or $backup.verifySchedule (and $restore (not (hasPrefix "/" $restore)))) }}
{{- if and $needsIdentity (not $backup.secret) }}
{{- fail "verifying or restoring an encrypted backup needs backup.secret, with the private key as `identity`" }}
{{- end }}
{{- if and $needsIdentity $backup.secret }}
{{- with lookup "v1" "Secret" .Release.Namespace $backup.secret }}
{{- if not (dig "data" "identity" "" .) }}
{{- fail (printf "the Secret %s has no key `identity`: add the private key of backup.recipient, or set backup.verifySchedule to \"\"" $backup.secret) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and $restore (not $isNew) }}
{{- fail "restore needs initialClusterState=new" }}
{{- end }}
{{- if hasPrefix "/" $restore }}
{{- if not .Values.extraVolumeMounts }}
{{- fail (printf "restore names the snapshot %s, so extraVolumes and extraVolumeMounts must bring it into the pods" $restore) }}
{{- end }}
{{- else if and $restore (not $archive) }}
{{- fail "restore needs backup.bucket or backup.claim, unless it is the absolute path of a snapshot" }}
{{- else if and $restore (not (regexMatch "^(newest|[0-9.e+]+|[0-9]{4}-[0-9-]{5}T.*)$" $restore)) }}
{{- fail (printf "restore is %s: write newest, a revision, a time like 2026-03-01T12:00:00Z, or the absolute path of a snapshot" $restore) }}
{{- end }}

{{- $serviceType := (.Values.service).type | default "ClusterIP" }}
{{- if and (.Values.service).nodePort (eq $serviceType "ClusterIP") }}
{{- fail "service.nodePort needs service.type=NodePort or LoadBalancer" }}
{{- end }}
{{- if and (.Values.service).loadBalancerSourceRanges (ne $serviceType "LoadBalancer") }}
{{- fail "service.loadBalancerSourceRanges needs service.type=LoadBalancer" }}
{{- end }}
{{- if and (.Values.serviceAccount).name (.Values.serviceAccount).annotations }}
{{- fail "serviceAccount.annotations has no effect with serviceAccount.name: annotate that account" }}
{{- end }}
{{- range $key := list "clients" "metrics" "egress" }}
{{- if and (get ($.Values.networkPolicy | default dict) $key) (not $.Values.networkPolicy.enabled) }}
{{- fail (printf "networkPolicy.%s needs networkPolicy.enabled=true" $key) }}
{{- end }}
{{- end }}
{{- if and .Values.monitoring.scrape (not .Values.monitoring.podMonitor) }}
{{- fail "monitoring.scrape needs monitoring.podMonitor=true" }}
{{- end }}
{{- if and (.Values.updateStrategy).rollingUpdate $isOnDelete }}
{{- fail "updateStrategy.rollingUpdate has no effect with the type OnDelete" }}
{{- end }}
{{- if and .Values.topologySpreadConstraints (eq (.Values.zoneSpread | default "") "required") }}
{{- fail "zoneSpread has no effect with topologySpreadConstraints: add the zones there" }}
{{- end }}
{{- range $label := list "name" "instance" "component" }}
{{- if hasKey (merge dict ($.Values.podLabels | default dict) ($.Values.commonLabels | default dict)) (print "app.kubernetes.io/" $label) }}
{{- fail (printf "the chart selects its pods by the label app.kubernetes.io/%s, so podLabels and commonLabels cannot set it" $label) }}
{{- end }}
{{- end }}
