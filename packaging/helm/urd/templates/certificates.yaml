{{- /* Certificates of cert-manager. Each has a separate CA, so no client's certificate opens the peer port. */ -}}
{{- $name := include "urd.name" . }}
{{- if (.Values.tls.certManager).enabled }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "urd.metadata" (list . "-self-signed") | nindent 2 }}
spec: { selfSigned: {} }
{{- range $use := list "server" "peer" }}
{{- if and (include (print "urd." $use "Tls") $) (not (get $.Values.tls (print $use "Secret"))) }}
{{- $issuer := ternary $.Values.tls.certManager.issuerRef dict (eq $use "server") }}
{{- if not $issuer }}
{{- $issuer = dict "name" (print $name "-" $use) }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "urd.metadata" (list $ (print "-" $use "-ca")) | nindent 2 }}
spec:
  isCA: true
  commonName: urd {{ $use }} CA
  duration: {{ mul $.Values.tls.days 24 }}h
  # With another key, the members would not trust each other until all have renewed their certificates.
  privateKey: { algorithm: ECDSA, rotationPolicy: Never }
  secretName: {{ $name }}-{{ $use }}-ca
  issuerRef: { name: {{ $name }}-self-signed }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "urd.metadata" (list $ (print "-" $use)) | nindent 2 }}
spec: { ca: { secretName: {{ $name }}-{{ $use }}-ca } }
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "urd.metadata" (list $ (print "-" $use)) | nindent 2 }}
spec:
  dnsNames: {{ include "urd.hosts" (list $ $use) }}
  ipAddresses: [127.0.0.1]
  usages: [digital signature, server auth, client auth]
  privateKey: { algorithm: ECDSA }
  secretName: {{ $name }}-{{ $use }}-tls
  issuerRef: {{ toJson $issuer }}
{{- end }}
{{- end }}
{{- end }}
