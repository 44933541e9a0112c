//! Which types are generated, and what the tables of `schema` do not say about them.

/// Package in the tables, Rust module, and kinds. Every type that a kind refers to is generated too.
/// An enum goes into the first of these modules that uses it.
pub const PACKAGES: &[(&str, &str, &str)] = &[
    ("meta/v1", "meta", "APIGroupList APIResourceList APIVersions PartialObjectMetadata Status"),
    (
        "core/v1",
        "core",
        "Binding ConfigMap Endpoints Event LimitRange Namespace Node PersistentVolume PersistentVolumeClaim Pod \
         PodTemplate ReplicationController ResourceQuota Secret Service ServiceAccount",
    ),
    ("admissionregistration.k8s.io/v1", "admissionregistration", "ValidatingAdmissionPolicy"),
    ("apiregistration.k8s.io/v1", "apiregistration", "APIService"),
    ("apps/v1", "apps", "ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet"),
    ("authentication.k8s.io/v1", "authentication", "TokenRequest TokenReview"),
    ("authorization.k8s.io/v1", "authorization", "SubjectAccessReview"),
    ("autoscaling/v1", "autoscaling_v1", "Scale"),
    ("autoscaling/v2", "autoscaling", "HorizontalPodAutoscaler"),
    ("batch/v1", "batch", "CronJob Job"),
    ("certificates.k8s.io/v1", "certificates", "CertificateSigningRequest ClusterTrustBundle PodCertificateRequest"),
    ("coordination.k8s.io/v1", "coordination", "Lease"),
    ("discovery.k8s.io/v1", "discovery", "EndpointSlice"),
    ("events.k8s.io/v1", "events", "Event"),
    ("networking.k8s.io/v1", "networking", "IPAddress Ingress IngressClass NetworkPolicy ServiceCIDR"),
    ("node.k8s.io/v1", "node", "RuntimeClass"),
    ("policy/v1", "policy", "Eviction PodDisruptionBudget"),
    ("rbac.authorization.k8s.io/v1", "rbac", "ClusterRole ClusterRoleBinding Role RoleBinding"),
    ("resource.k8s.io/v1", "resource", "DeviceClass DeviceTaintRule ResourceClaim ResourceClaimTemplate ResourceSlice"),
    ("scheduling.k8s.io/v1", "scheduling", "PriorityClass"),
    ("scheduling.k8s.io/v1alpha2", "scheduling_v1alpha2", "PodGroup Workload"),
    ("scheduling.k8s.io/v1alpha3", "scheduling_v1alpha3", ""),
    (
        "storage.k8s.io/v1",
        "storage",
        "CSIDriver CSINode CSIStorageCapacity StorageClass VolumeAttachment VolumeAttributesClass",
    ),
    ("storagemigration.k8s.io/v1", "storagemigration", "StorageVersionMigration"),
];

/// Enums whose values upstream's OpenAPI does not list.
/// `Variant=value` names a value that is no identifier.
pub const ENUMS: &[(&str, &str)] = &[
    ("ConditionStatus", "True,False,Unknown"),
    ("ContainerRestartPolicy", "Always,Never,OnFailure"),
    ("ContainerRestartRuleAction", "Restart,RestartAllContainers"),
    ("ContainerRestartRuleOnExitCodesOperator", "In,NotIn"),
    ("DeploymentConditionType", "Available,Progressing,ReplicaFailure"),
    ("FSGroupPolicy", "File,None,ReadWriteOnceWithFSType"),
    ("HPAScalingPolicyType", "Percent,Pods"),
    ("HorizontalPodAutoscalerConditionType", "AbleToScale,ScalingActive,ScalingLimited"),
    ("JobConditionType", "Complete,Failed,FailureTarget,SuccessCriteriaMet,Suspended"),
    ("LabelSelectorOperator", "DoesNotExist,Exists,In,NotIn"),
    ("LoadBalancerIPMode", "Proxy,VIP"),
    ("MetricSourceType", "ContainerResource,External,Object,Pods,Resource"),
    ("MetricTargetType", "AverageValue,Utilization,Value"),
    (
        "NamespaceConditionType",
        "NamespaceContentRemaining,NamespaceDeletionContentFailure,NamespaceDeletionDiscoveryFailure,\
         NamespaceDeletionGroupVersionParsingFailure,NamespaceFinalizersRemaining",
    ),
    ("NodeAddressType", "ExternalDNS,ExternalIP,Hostname,InternalDNS,InternalIP"),
    ("NodeConditionType", "DiskPressure,MemoryPressure,NetworkUnavailable,PIDPressure,Ready"),
    ("OSName", "linux,windows"),
    ("PersistentVolumeClaimConditionType", "FileSystemResizePending,Resizing,Unused"),
    ("PersistentVolumeClaimRetentionPolicyType", "Delete,Retain"),
    (
        "PodConditionType",
        "AllContainersRestarting,ContainersReady,DisruptionTarget,Initialized,PodReadyToStartContainers,\
         PodResizeInProgress,PodResizePending,PodScheduled,Ready",
    ),
    ("PodResizeStatus", "Deferred,InProgress,Infeasible"),
    ("PodSELinuxChangePolicy", "MountOption,Recursive"),
    ("RecursiveReadOnlyMode", "Disabled,Enabled,IfPossible"),
    ("ReplicaSetConditionType", "ReplicaFailure"),
    ("ReplicationControllerConditionType", "ReplicaFailure"),
    ("RequestConditionType", "Approved,Denied,Failed"),
    ("ResourceResizeRestartPolicy", "NotRequired,RestartContainer"),
    ("ScalingPolicySelect", "Disabled,Max,Min"),
    (
        "SecretType",
        "BootstrapToken=bootstrap.kubernetes.io/token,DockerConfigJson=kubernetes.io/dockerconfigjson,\
         Dockercfg=kubernetes.io/dockercfg,Opaque,ServiceAccountToken=kubernetes.io/service-account-token,\
         TLS=kubernetes.io/tls",
    ),
    ("StorageMedium", "HugePages,Memory"),
    ("VolumeLifecycleMode", "Ephemeral,Persistent"),
];

/// Enums that stay strings, because their values are only passed on.
pub const STRINGS: &[&str] = &["Signal"];

/// String fields that hold an IP address.
pub const IPS: &[&str] = &[
    "ContainerPort.hostIP",
    "EndpointAddress.ip",
    "Endpoint.addresses",
    "HostAlias.ip",
    "HostIP.ip",
    "LoadBalancerIngress.ip",
    "PodIP.ip",
    "PodStatus.hostIP",
    "PodStatus.podIP",
    "ServiceSpec.clusterIP",
    "ServiceSpec.clusterIPs",
    "ServiceSpec.externalIPs",
    "ServiceSpec.loadBalancerIP",
];

/// String fields that hold a CIDR.
pub const CIDRS: &[&str] = &[
    "IPBlock.cidr",
    "IPBlock.except",
    "NodeSpec.podCIDR",
    "NodeSpec.podCIDRs",
    "ServiceCIDRSpec.cidrs",
    "ServiceSpec.loadBalancerSourceRanges",
];
