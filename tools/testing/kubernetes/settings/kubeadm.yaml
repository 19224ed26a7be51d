# For `up --kubeadm`. The node fills in the versions, and appends kubelet.yaml.
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: { advertiseAddress: 10.244.0.1 }
nodeRegistration: { imagePullPolicy: Never, taints: [] }
patches: { directory: /etc/kubernetes/patches }
# CoreDNS and kube-proxy run as plain processes.
skipPhases: [addon]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: KUBERNETES_VERSION
imageRepository: localhost
networking: { serviceSubnet: 10.96.0.0/16 }
etcd: { local: { imageRepository: localhost, imageTag: ETCD_VERSION } }
# The kubelet would create the default directory in the machine's /usr.
controllerManager: { extraArgs: [{ name: flex-volume-plugin-dir, value: /var/lib/flex-volumes }] }
---
