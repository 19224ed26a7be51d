// The names and types of the protobuf fields of Kubernetes' common kinds. Kubernetes never reuses a field's number, so a
// newer release only adds fields that are shown by number.

/** The kinds in `MESSAGES`, by `apiVersion`. */
export const KINDS = new Map([
  [
    "v1",
    "ConfigMap Endpoints Event Namespace Node PersistentVolume PersistentVolumeClaim Pod ResourceQuota Secret Service ServiceAccount",
  ],
  ["apps/v1", "ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet"],
  ["batch/v1", "CronJob Job"],
  ["coordination.k8s.io/v1", "Lease"],
  ["discovery.k8s.io/v1", "EndpointSlice"],
  ["networking.k8s.io/v1", "Ingress NetworkPolicy"],
  ["policy/v1", "PodDisruptionBudget"],
  ["rbac.authorization.k8s.io/v1", "ClusterRole ClusterRoleBinding Role RoleBinding"],
  ["storage.k8s.io/v1", "StorageClass"],
]);

/**
 * Each message begins a line, and its fields follow. A field is `number=name:type`:
 *
 * - Without a number, it has the previous field's number plus one. The first one has 1.
 * - After the name, `[]` marks a list and `{}` a map. `!` marks a field whose zero is shown, as in Kubernetes' JSON.
 * - The name `...` puts the fields of a message into the one around it.
 * - Without a type, it is a string. Types in lower case are in `protobuf.js`; `other` is a message without names.
 */
export const MESSAGES = `
Affinity nodeAffinity:NodeAffinity podAffinity:PodAffinity podAntiAffinity:PodAntiAffinity
AggregationRule clusterRoleSelectors[]:LabelSelector
AppArmorProfile type! localhostProfile!
AttachedVolume name! devicePath!
CSIPersistentVolumeSource driver! volumeHandle! readOnly:bool fsType volumeAttributes{}
  controllerPublishSecretRef:SecretReference nodeStageSecretRef:SecretReference nodePublishSecretRef:SecretReference
  controllerExpandSecretRef:SecretReference nodeExpandSecretRef:SecretReference
CSIVolumeSource driver! readOnly!:bool fsType! volumeAttributes{} nodePublishSecretRef:LocalObjectReference
Capabilities add[] drop[]
ClientIPConfig timeoutSeconds!:int
ClusterRole metadata:ObjectMeta rules[]:PolicyRule aggregationRule:AggregationRule
ClusterRoleBinding metadata:ObjectMeta subjects[]:Subject roleRef:RoleRef
Condition type! status! observedGeneration:int lastTransitionTime:time reason! message!
ConfigMap metadata:ObjectMeta data{} binaryData{}:bytes immutable!:bool
ConfigMapEnvSource ...:LocalObjectReference optional!:bool
ConfigMapKeySelector ...:LocalObjectReference key! optional!:bool
ConfigMapProjection ...:LocalObjectReference items[]:KeyToPath 4=optional!:bool
ConfigMapVolumeSource ...:LocalObjectReference items[]:KeyToPath defaultMode!:int optional!:bool defaultUser!:int
Container name! image command[] args[] workingDir ports[]:ContainerPort env[]:EnvVar resources:ResourceRequirements
  volumeMounts[]:VolumeMount livenessProbe:Probe readinessProbe:Probe lifecycle:Lifecycle terminationMessagePath
  imagePullPolicy securityContext:SecurityContext stdin:bool stdinOnce:bool tty:bool envFrom[]:EnvFromSource
  terminationMessagePolicy volumeDevices[]:VolumeDevice startupProbe:Probe resizePolicy[]:ContainerResizePolicy
  restartPolicy! restartPolicyRules[]:other
ContainerImage names[] sizeBytes:int
ContainerPort name hostPort:int containerPort!:int protocol hostIP
ContainerResizePolicy resourceName! restartPolicy!
ContainerState waiting:ContainerStateWaiting running:ContainerStateRunning terminated:ContainerStateTerminated
ContainerStateRunning startedAt:time
ContainerStateTerminated exitCode!:int signal:int reason message startedAt:time finishedAt:time containerID
ContainerStateWaiting reason message
ContainerStatus name! state:ContainerState lastState:ContainerState ready!:bool restartCount!:int image! imageID!
  containerID started!:bool allocatedResources{}:quantity resources:ResourceRequirements
  volumeMounts[]:VolumeMountStatus user:ContainerUser allocatedResourcesStatus[]:other stopSignal!
ContainerUser linux:LinuxContainerUser
ControllerRevision metadata:ObjectMeta data:raw revision!:int
CronJob metadata:ObjectMeta spec:CronJobSpec status:CronJobStatus
CronJobSpec schedule! startingDeadlineSeconds!:int concurrencyPolicy suspend!:bool jobTemplate:JobTemplateSpec
  successfulJobsHistoryLimit!:int failedJobsHistoryLimit!:int timeZone!
CronJobStatus active[]:ObjectReference 4=lastScheduleTime:time lastSuccessfulTime:time
DaemonEndpoint Port!:int
DaemonSet metadata:ObjectMeta spec:DaemonSetSpec status:DaemonSetStatus
DaemonSetCondition type! status! lastTransitionTime:time reason message
DaemonSetSpec selector:LabelSelector template:PodTemplateSpec updateStrategy:DaemonSetUpdateStrategy minReadySeconds:int
  6=revisionHistoryLimit!:int
DaemonSetStatus currentNumberScheduled!:int numberMisscheduled!:int desiredNumberScheduled!:int numberReady!:int
  observedGeneration:int updatedNumberScheduled:int numberAvailable:int numberUnavailable:int collisionCount!:int
  conditions[]:DaemonSetCondition
DaemonSetUpdateStrategy type rollingUpdate:RollingUpdateDaemonSet
Deployment metadata:ObjectMeta spec:DeploymentSpec status:DeploymentStatus
DeploymentCondition type! status! 4=reason message lastUpdateTime:time lastTransitionTime:time
DeploymentSpec replicas!:int selector:LabelSelector template:PodTemplateSpec strategy:DeploymentStrategy
  minReadySeconds:int revisionHistoryLimit!:int paused:bool 9=progressDeadlineSeconds!:int
DeploymentStatus observedGeneration:int replicas:int updatedReplicas:int availableReplicas:int unavailableReplicas:int
  conditions[]:DeploymentCondition readyReplicas:int collisionCount!:int terminatingReplicas!:int
DeploymentStrategy type rollingUpdate:RollingUpdateDeployment
DiscoveryEndpointPort name! protocol! port!:int appProtocol!
DownwardAPIProjection items[]:DownwardAPIVolumeFile
DownwardAPIVolumeFile path! fieldRef:ObjectFieldSelector resourceFieldRef:ResourceFieldSelector mode!:int user!:int
DownwardAPIVolumeSource items[]:DownwardAPIVolumeFile defaultMode!:int defaultUser!:int
EmptyDirVolumeSource medium sizeLimit:quantity mode!:int
Endpoint addresses[] conditions:EndpointConditions hostname! targetRef:ObjectReference deprecatedTopology{} nodeName!
  zone! hints:EndpointHints
EndpointAddress ip! targetRef:ObjectReference hostname nodeName!
EndpointConditions ready!:bool serving!:bool terminating!:bool
EndpointHints forZones[]:ForZone forNodes[]:ForNode
EndpointPort name port!:int protocol appProtocol!
EndpointSlice metadata:ObjectMeta endpoints[]:Endpoint ports[]:DiscoveryEndpointPort addressType!
EndpointSubset addresses[]:EndpointAddress notReadyAddresses[]:EndpointAddress ports[]:EndpointPort
Endpoints metadata:ObjectMeta subsets[]:EndpointSubset
EnvFromSource prefix configMapRef:ConfigMapEnvSource secretRef:SecretEnvSource
EnvVar name! value valueFrom:EnvVarSource
EnvVarSource fieldRef:ObjectFieldSelector resourceFieldRef:ResourceFieldSelector configMapKeyRef:ConfigMapKeySelector
  secretKeyRef:SecretKeySelector fileKeyRef:FileKeySelector
Event metadata:ObjectMeta involvedObject:ObjectReference reason message source:EventSource firstTimestamp:time
  lastTimestamp:time count:int type eventTime:time series:EventSeries action related:ObjectReference reportingComponent
  reportingInstance!
EventSeries count:int lastObservedTime:time
EventSource component host
EvictionResponder name! priority!:int
ExecAction command[]
FileKeySelector volumeName! path! key! optional!:bool
ForNode name!
ForZone name!
GRPCAction port!:int service! mode!
HTTPGetAction path port:port host scheme httpHeaders[]:HTTPHeader protocol!
HTTPHeader name! value!
HTTPIngressPath path backend:IngressBackend pathType!
HTTPIngressRuleValue paths[]:HTTPIngressPath
HostAlias ip! hostnames[]
HostIP ip!
HostPathVolumeSource path! type!
IPBlock cidr! except[]
ImageVolumeStatus imageRef
Ingress metadata:ObjectMeta spec:IngressSpec status:IngressStatus
IngressBackend 3=resource:TypedLocalObjectReference service:IngressServiceBackend
IngressLoadBalancerIngress ip hostname 4=ports[]:IngressPortStatus
IngressLoadBalancerStatus ingress[]:IngressLoadBalancerIngress
IngressPortStatus port!:int protocol! error!
IngressRule host ...:IngressRuleValue
IngressRuleValue http:HTTPIngressRuleValue
IngressServiceBackend name! port:ServiceBackendPort
IngressSpec defaultBackend:IngressBackend tls[]:IngressTLS rules[]:IngressRule ingressClassName!
IngressStatus loadBalancer:IngressLoadBalancerStatus
IngressTLS hosts[] secretName
Job metadata:ObjectMeta spec:JobSpec status:JobStatus
JobCondition type! status! lastProbeTime:time lastTransitionTime:time reason message
JobSchedulingConfiguration schedulingPolicy:other schedulingConstraints:other disruptionMode:other
  resourceClaims[]:other
JobSpec parallelism!:int completions!:int activeDeadlineSeconds!:int selector:LabelSelector manualSelector!:bool
  template:PodTemplateSpec backoffLimit!:int ttlSecondsAfterFinished!:int completionMode! suspend!:bool
  podFailurePolicy:other backoffLimitPerIndex!:int maxFailedIndexes!:int podReplacementPolicy! managedBy!
  successPolicy:other scheduling:JobSchedulingConfiguration
JobStatus conditions[]:JobCondition startTime:time completionTime:time active:int succeeded:int failed:int
  completedIndexes uncountedTerminatedPods:UncountedTerminatedPods ready!:int failedIndexes! terminating!:int
JobTemplateSpec metadata:ObjectMeta spec:JobSpec
KeyToPath key! path! mode!:int user!:int
LabelSelector matchLabels{} matchExpressions[]:LabelSelectorRequirement
LabelSelectorRequirement key! operator! values[]
Lease metadata:ObjectMeta spec:LeaseSpec
LeaseSpec holderIdentity! leaseDurationSeconds!:int acquireTime:time renewTime:time leaseTransitions!:int strategy!
  preferredHolder!
Lifecycle postStart:LifecycleHandler preStop:LifecycleHandler stopSignal!
LifecycleHandler exec:ExecAction httpGet:HTTPGetAction tcpSocket:TCPSocketAction sleep:SleepAction
LinuxContainerUser uid!:int gid!:int supplementalGroups[]:int
LoadBalancerIngress ip hostname ipMode! ports[]:PortStatus
LoadBalancerStatus ingress[]:LoadBalancerIngress
LocalObjectReference name
LocalVolumeSource path! fsType!
ManagedFieldsEntry manager operation apiVersion time:time 6=fieldsType fieldsV1:raw subresource
NFSVolumeSource server! path! readOnly:bool
Namespace metadata:ObjectMeta spec:NamespaceSpec status:NamespaceStatus
NamespaceCondition type! status! 4=lastTransitionTime:time reason message
NamespaceSpec finalizers[]
NamespaceStatus phase conditions[]:NamespaceCondition
NetworkPolicy metadata:ObjectMeta spec:NetworkPolicySpec
NetworkPolicyEgressRule ports[]:NetworkPolicyPort to[]:NetworkPolicyPeer
NetworkPolicyIngressRule ports[]:NetworkPolicyPort from[]:NetworkPolicyPeer
NetworkPolicyPeer podSelector:LabelSelector namespaceSelector:LabelSelector ipBlock:IPBlock
NetworkPolicyPort protocol! port:port endPort!:int
NetworkPolicySpec podSelector:LabelSelector ingress[]:NetworkPolicyIngressRule egress[]:NetworkPolicyEgressRule
  policyTypes[]
Node metadata:ObjectMeta spec:NodeSpec status:NodeStatus
NodeAddress type! address!
NodeAffinity requiredDuringSchedulingIgnoredDuringExecution:NodeSelector
  preferredDuringSchedulingIgnoredDuringExecution[]:PreferredSchedulingTerm
NodeAllocatableMappedResources name! quantity:quantity
NodeAllocatableOverheadResources name! perPod:quantity perContainer:quantity
NodeAllocatableResourceClaimStatus resourceClaimName! containers[] 4=mapping[]:NodeAllocatableMappedResources
  overhead[]:NodeAllocatableOverheadResources
NodeCondition type! status! lastHeartbeatTime:time lastTransitionTime:time reason message
NodeDaemonEndpoints kubeletEndpoint:DaemonEndpoint
NodeFeatures supplementalGroupsPolicy!:bool
NodePodPreemptionPolicy disableResizePreemption[]
NodeRuntimeHandler name! features:NodeRuntimeHandlerFeatures
NodeRuntimeHandlerFeatures recursiveReadOnlyMounts!:bool userNamespaces!:bool
NodeSelector nodeSelectorTerms[]:NodeSelectorTerm
NodeSelectorRequirement key! operator! values[]
NodeSelectorTerm matchExpressions[]:NodeSelectorRequirement matchFields[]:NodeSelectorRequirement
NodeSpec podCIDR externalID providerID unschedulable:bool taints[]:Taint configSource:other podCIDRs[]
  podPreemptionPolicy:NodePodPreemptionPolicy
NodeStatus capacity{}:quantity allocatable{}:quantity phase conditions[]:NodeCondition addresses[]:NodeAddress
  daemonEndpoints:NodeDaemonEndpoints nodeInfo:NodeSystemInfo images[]:ContainerImage volumesInUse[]
  volumesAttached[]:AttachedVolume config:other runtimeHandlers[]:NodeRuntimeHandler features:NodeFeatures
  declaredFeatures[]
NodeSwapStatus capacity!:int
NodeSystemInfo machineID! systemUUID! bootID! kernelVersion! osImage! containerRuntimeVersion! kubeletVersion!
  kubeProxyVersion! operatingSystem! architecture! swap:NodeSwapStatus
ObjectFieldSelector apiVersion fieldPath!
ObjectMeta name generateName namespace selfLink uid resourceVersion generation:int creationTimestamp:time
  deletionTimestamp:time deletionGracePeriodSeconds!:int labels{} annotations{} ownerReferences[]:OwnerReference
  finalizers[] 17=managedFields[]:ManagedFieldsEntry
ObjectReference kind namespace name uid apiVersion resourceVersion fieldPath
OwnerReference kind! 3=name! uid! apiVersion! controller!:bool blockOwnerDeletion!:bool
PersistentVolume metadata:ObjectMeta spec:PersistentVolumeSpec status:PersistentVolumeStatus
PersistentVolumeClaim metadata:ObjectMeta spec:PersistentVolumeClaimSpec status:PersistentVolumeClaimStatus
PersistentVolumeClaimCondition type! status! lastProbeTime:time lastTransitionTime:time reason message
PersistentVolumeClaimSpec accessModes[] resources:VolumeResourceRequirements volumeName selector:LabelSelector
  storageClassName! volumeMode! dataSource:TypedLocalObjectReference dataSourceRef:TypedObjectReference
  volumeAttributesClassName!
PersistentVolumeClaimStatus phase accessModes[] capacity{}:quantity conditions[]:PersistentVolumeClaimCondition
  allocatedResources{}:quantity 7=allocatedResourceStatuses{} currentVolumeAttributesClassName! modifyVolumeStatus:other
  healthStatus:VolumeHealthStatus
PersistentVolumeClaimVolumeSource claimName! readOnly:bool
PersistentVolumeSource 3=hostPath:HostPathVolumeSource 5=nfs:NFSVolumeSource 20=local:LocalVolumeSource
  22=csi:CSIPersistentVolumeSource
PersistentVolumeSpec capacity{}:quantity ...:PersistentVolumeSource accessModes[] claimRef:ObjectReference
  persistentVolumeReclaimPolicy storageClassName mountOptions[] volumeMode! nodeAffinity:VolumeNodeAffinity
  volumeAttributesClassName!
PersistentVolumeStatus phase message reason lastPhaseTransitionTime:time
Pod metadata:ObjectMeta spec:PodSpec status:PodStatus
PodAffinity requiredDuringSchedulingIgnoredDuringExecution[]:PodAffinityTerm
  preferredDuringSchedulingIgnoredDuringExecution[]:WeightedPodAffinityTerm
PodAffinityTerm labelSelector:LabelSelector namespaces[] topologyKey! namespaceSelector:LabelSelector matchLabelKeys[]
  mismatchLabelKeys[]
PodAntiAffinity requiredDuringSchedulingIgnoredDuringExecution[]:PodAffinityTerm
  preferredDuringSchedulingIgnoredDuringExecution[]:WeightedPodAffinityTerm
PodCondition type! status! lastProbeTime:time lastTransitionTime:time reason message observedGeneration:int
PodDNSConfig nameservers[] searches[] options[]:PodDNSConfigOption
PodDNSConfigOption name value!
PodDisruptionBudget metadata:ObjectMeta spec:PodDisruptionBudgetSpec status:PodDisruptionBudgetStatus
PodDisruptionBudgetSpec minAvailable:port selector:LabelSelector maxUnavailable:port unhealthyPodEvictionPolicy!
PodDisruptionBudgetStatus observedGeneration:int disruptedPods{}:time disruptionsAllowed!:int currentHealthy!:int
  desiredHealthy!:int expectedPods!:int conditions[]:Condition
PodIP ip!
PodOS name!
PodReadinessGate conditionType!
PodResourceClaim name! 3=resourceClaimName! resourceClaimTemplateName!
PodResourceClaimStatus name! resourceClaimName!
PodSchedulingGate name!
PodSchedulingGroup podGroupName!
PodSecurityContext seLinuxOptions:SELinuxOptions runAsUser!:int runAsNonRoot!:bool supplementalGroups[]:int fsGroup!:int
  runAsGroup!:int sysctls[]:other windowsOptions:other fsGroupChangePolicy! seccompProfile:SeccompProfile
  appArmorProfile:AppArmorProfile supplementalGroupsPolicy! seLinuxChangePolicy!
PodSpec volumes[]:Volume containers[]:Container restartPolicy terminationGracePeriodSeconds!:int
  activeDeadlineSeconds!:int dnsPolicy nodeSelector{} serviceAccountName serviceAccount nodeName hostNetwork:bool
  hostPID:bool hostIPC:bool securityContext:PodSecurityContext imagePullSecrets[]:LocalObjectReference hostname
  subdomain affinity:Affinity schedulerName initContainers[]:Container automountServiceAccountToken!:bool
  tolerations[]:Toleration hostAliases[]:HostAlias priorityClassName priority!:int dnsConfig:PodDNSConfig
  shareProcessNamespace!:bool readinessGates[]:PodReadinessGate runtimeClassName! enableServiceLinks!:bool
  preemptionPolicy! overhead{}:quantity topologySpreadConstraints[]:TopologySpreadConstraint ephemeralContainers[]:other
  setHostnameAsFQDN!:bool os:PodOS hostUsers!:bool schedulingGates[]:PodSchedulingGate resourceClaims[]:PodResourceClaim
  resources:ResourceRequirements hostnameOverride! 43=schedulingGroup:PodSchedulingGroup
  evictionResponders[]:EvictionResponder
PodStatus phase conditions[]:PodCondition message reason hostIP podIP startTime:time containerStatuses[]:ContainerStatus
  qosClass initContainerStatuses[]:ContainerStatus nominatedNodeName podIPs[]:PodIP
  ephemeralContainerStatuses[]:ContainerStatus resize resourceClaimStatuses[]:PodResourceClaimStatus hostIPs[]:HostIP
  observedGeneration:int extendedResourceClaimStatus:other allocatedResources{}:quantity resources:ResourceRequirements
  nodeAllocatableResourceClaimStatuses[]:NodeAllocatableResourceClaimStatus volumeHealth[]:PodVolumeHealth
PodTemplateSpec metadata:ObjectMeta spec:PodSpec
PodVolumeHealth name! healthConditions[]:VolumeHealthCondition lastTransitionTime:time
PolicyRule verbs[] apiGroups[] resources[] resourceNames[] nonResourceURLs[]
PortStatus port!:int protocol! error!
PreferredSchedulingTerm weight!:int preference:NodeSelectorTerm
Probe ...:ProbeHandler initialDelaySeconds:int timeoutSeconds:int periodSeconds:int successThreshold:int
  failureThreshold:int terminationGracePeriodSeconds!:int
ProbeHandler exec:ExecAction httpGet:HTTPGetAction tcpSocket:TCPSocketAction grpc:GRPCAction
ProjectedVolumeSource sources[]:VolumeProjection defaultMode!:int defaultUser!:int
ReplicaSet metadata:ObjectMeta spec:ReplicaSetSpec status:ReplicaSetStatus
ReplicaSetCondition type! status! lastTransitionTime:time reason message
ReplicaSetSpec replicas!:int selector:LabelSelector template:PodTemplateSpec minReadySeconds:int
ReplicaSetStatus replicas!:int fullyLabeledReplicas:int observedGeneration:int readyReplicas:int availableReplicas:int
  conditions[]:ReplicaSetCondition terminatingReplicas!:int
ResourceClaim name! request
ResourceFieldSelector containerName resource! divisor:quantity
ResourceQuota metadata:ObjectMeta spec:ResourceQuotaSpec status:ResourceQuotaStatus
ResourceQuotaSpec hard{}:quantity scopes[] scopeSelector:other
ResourceQuotaStatus hard{}:quantity used{}:quantity
ResourceRequirements limits{}:quantity requests{}:quantity claims[]:ResourceClaim
Role metadata:ObjectMeta rules[]:PolicyRule
RoleBinding metadata:ObjectMeta subjects[]:Subject roleRef:RoleRef
RoleRef apiGroup! kind! name!
RollingUpdateDaemonSet maxUnavailable:port maxSurge:port
RollingUpdateDeployment maxUnavailable:port maxSurge:port
RollingUpdateStatefulSetStrategy partition!:int maxUnavailable:port
SELinuxOptions user role type level
SeccompProfile type! localhostProfile!
Secret metadata:ObjectMeta data{}:bytes type stringData{} immutable!:bool
SecretEnvSource ...:LocalObjectReference optional!:bool
SecretKeySelector ...:LocalObjectReference key! optional!:bool
SecretProjection ...:LocalObjectReference items[]:KeyToPath 4=optional!:bool
SecretReference name namespace
SecretVolumeSource secretName items[]:KeyToPath defaultMode!:int optional!:bool defaultUser!:int
SecurityContext capabilities:Capabilities privileged!:bool seLinuxOptions:SELinuxOptions runAsUser!:int
  runAsNonRoot!:bool readOnlyRootFilesystem!:bool allowPrivilegeEscalation!:bool runAsGroup!:int procMount!
  windowsOptions:other seccompProfile:SeccompProfile appArmorProfile:AppArmorProfile
Service metadata:ObjectMeta spec:ServiceSpec status:ServiceStatus
ServiceAccount metadata:ObjectMeta secrets[]:ObjectReference imagePullSecrets[]:LocalObjectReference
  automountServiceAccountToken!:bool
ServiceAccountTokenProjection audience expirationSeconds!:int path! user!:int
ServiceBackendPort name number:int
ServicePort name protocol port!:int targetPort:port nodePort:int appProtocol!
ServiceSpec ports[]:ServicePort selector{} clusterIP type externalIPs[] 7=sessionAffinity loadBalancerIP
  loadBalancerSourceRanges[] externalName externalTrafficPolicy healthCheckNodePort:int publishNotReadyAddresses:bool
  sessionAffinityConfig:SessionAffinityConfig 17=ipFamilyPolicy! clusterIPs[] ipFamilies[]
  allocateLoadBalancerNodePorts!:bool loadBalancerClass! internalTrafficPolicy! trafficDistribution!
ServiceStatus loadBalancer:LoadBalancerStatus conditions[]:Condition
SessionAffinityConfig clientIP:ClientIPConfig
SleepAction seconds!:int
StatefulSet metadata:ObjectMeta spec:StatefulSetSpec status:StatefulSetStatus
StatefulSetCondition type! status! lastTransitionTime:time reason message
StatefulSetOrdinals start!:int
StatefulSetPersistentVolumeClaimRetentionPolicy whenDeleted whenScaled
StatefulSetSpec replicas!:int selector:LabelSelector template:PodTemplateSpec
  volumeClaimTemplates[]:PersistentVolumeClaim serviceName! podManagementPolicy updateStrategy:StatefulSetUpdateStrategy
  revisionHistoryLimit!:int minReadySeconds:int
  persistentVolumeClaimRetentionPolicy:StatefulSetPersistentVolumeClaimRetentionPolicy ordinals:StatefulSetOrdinals
StatefulSetStatus observedGeneration:int replicas!:int readyReplicas:int currentReplicas:int updatedReplicas:int
  currentRevision updateRevision 9=collisionCount!:int conditions[]:StatefulSetCondition availableReplicas!:int
StatefulSetUpdateStrategy type rollingUpdate:RollingUpdateStatefulSetStrategy
StorageClass metadata:ObjectMeta provisioner! parameters{} reclaimPolicy! mountOptions[] allowVolumeExpansion!:bool
  volumeBindingMode! allowedTopologies[]:TopologySelectorTerm
Subject kind! apiGroup name! namespace
TCPSocketAction port:port host
Taint key! value effect! timeAdded:time
Toleration key operator value effect tolerationSeconds!:int
TopologySelectorLabelRequirement key! values[]
TopologySelectorTerm matchLabelExpressions[]:TopologySelectorLabelRequirement
TopologySpreadConstraint maxSkew!:int topologyKey! whenUnsatisfiable! labelSelector:LabelSelector minDomains!:int
  nodeAffinityPolicy! nodeTaintsPolicy! matchLabelKeys[]
TypedLocalObjectReference apiGroup! kind! name!
TypedObjectReference apiGroup! kind! name! namespace!
UncountedTerminatedPods succeeded[] failed[]
Volume name! ...:VolumeSource
VolumeDevice name! devicePath!
VolumeHealthCondition status! reason! message
VolumeHealthStatus healthConditions[]:VolumeHealthCondition lastTransitionTime:time
VolumeMount name! readOnly:bool mountPath! subPath mountPropagation! subPathExpr recursiveReadOnly! bindMountOptions[]
VolumeMountStatus name! mountPath! readOnly:bool recursiveReadOnly! volumeStatus:VolumeStatus
VolumeNodeAffinity required:NodeSelector
VolumeProjection secret:SecretProjection downwardAPI:DownwardAPIProjection configMap:ConfigMapProjection
  serviceAccountToken:ServiceAccountTokenProjection clusterTrustBundle:other podCertificate:other
VolumeResourceRequirements limits{}:quantity requests{}:quantity
VolumeSource hostPath:HostPathVolumeSource emptyDir:EmptyDirVolumeSource 6=secret:SecretVolumeSource nfs:NFSVolumeSource
  10=persistentVolumeClaim:PersistentVolumeClaimVolumeSource 16=downwardAPI:DownwardAPIVolumeSource
  19=configMap:ConfigMapVolumeSource 26=projected:ProjectedVolumeSource 28=csi:CSIVolumeSource
VolumeStatus image:ImageVolumeStatus
WeightedPodAffinityTerm weight!:int podAffinityTerm:PodAffinityTerm
`;
