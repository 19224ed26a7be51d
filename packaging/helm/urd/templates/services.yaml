# Gives each member a host name. Members find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "urd.metadata" (list . "") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "urd.selector" . | nindent 4 }}
  ports:
    - { name: client, port: 2379 }
    - { name: peer, port: 2380 }
---
# For clients that need one address: only members that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "urd.metadata" (list . "-client" (.Values.service).annotations) | nindent 2 }}
spec:
  type: {{ (.Values.service).type | default "ClusterIP" }}
  {{- with (.Values.service).extraSpec }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  {{- with (.Values.service).loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "urd.selector" . | nindent 4 }}
  ports:
    - { name: client, port: {{ include "urd.servicePort" . }}, targetPort: 2379{{ with (.Values.service).nodePort }}, nodePort: {{ int . }}{{ end }} }
