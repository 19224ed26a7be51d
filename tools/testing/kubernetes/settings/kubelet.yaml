apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
clusterDNS: [10.244.0.1]
clusterDomain: cluster.local
resolvConf: ""
authentication: { x509: { clientCAFile: /etc/kubernetes/pki/ca.crt }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
volumePluginDir: /var/lib/flex-volumes
makeIPTablesUtilChains: false
failSwapOn: false
oomScoreAdj: 0
protectKernelDefaults: true
# The node shares a disk that may be nearly full, and could not pull a removed image again.
evictionHard: { nodefs.available: 0%, imagefs.available: 0% }
imageGCHighThresholdPercent: 100
# Pods notice changed Secrets and ConfigMaps sooner.
syncFrequency: 5s
