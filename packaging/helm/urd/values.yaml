# docs/kubernetes.md describes the chart.

# 1, 3 or 5. In a running cluster it changes by one at a time, after `member add` or `member remove`.
members: 3
# What a member with an empty volume does: `new` creates the cluster, `existing` joins it.
initialClusterState: new

image:
  repository: localhost/urd
  # The chart's appVersion if empty.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Each Secret has tls.crt, tls.key and ca.crt, as cert-manager writes them.
tls:
  # For clients and between members. It cannot be changed after the installation.
  enabled: true
  # The members' certificate for clients. The chart makes one if this is empty.
  serverSecret: ""
  # The members' certificate for each other. Its CA must sign nothing else. The chart makes one if this is empty.
  peerSecret: ""
  # A client's certificate, for urdctl in the chart's pods. With it, all clients need one from the CA of serverSecret.
  clientSecret: ""
  # More host names for the certificate that the chart makes for clients.
  extraNames: []
  # Validity of the certificates that the chart makes.
  days: 3650

auth:
  # The members create the user root and enable authentication before they serve. Setting this to false later does not disable it.
  enabled: true
  # A Secret with root's first password as `password`. The chart makes a random password if this is empty.
  rootSecret: ""

storage:
  size: 10Gi
  # The cluster's default class if empty.
  className: ""

monitoring:
  # A PodMonitor and a PrometheusRule. They need the Prometheus Operator.
  podMonitor: false
  alerts: false
  # A ConfigMap with the label grafana_dashboard, for Grafana's sidecar.
  dashboard: false
  # Labels by which Prometheus selects the PodMonitor and the PrometheusRule.
  labels: {}

# More flags of the members, such as --quota-backend-bytes=8589934592.
extraArgs: []
# More variables of the members, in Kubernetes' form.
extraEnv: []

resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 4Gi }

# Whether each member needs its own node (required), or gets one if possible (preferred).
antiAffinity: required
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
podAnnotations: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  # This profile forbids io_uring, so members use epoll. With Unconfined they use io_uring.
  seccompProfile: { type: RuntimeDefault }

# Name of the StatefulSet and prefix of all other names. If empty, the release's name, with -urd unless it contains urd.
fullnameOverride: ""
clusterDomain: cluster.local
