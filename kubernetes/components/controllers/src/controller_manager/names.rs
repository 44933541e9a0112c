//! The names of controllers in `--controllers` and in metrics. The flag also accepts upstream's old aliases, and the
//! upstream controllers that Rudder lacks.

/// Aliases that are not just the canonical name without `-controller`.
const ALIASES: [(&str, &str); 23] = [
    ("attachdetach", "persistentvolume-attach-detach-controller"),
    ("bootstrapsigner", "bootstrap-signer-controller"),
    ("csrapproving", "certificatesigningrequest-approving-controller"),
    ("csrcleaner", "certificatesigningrequest-cleaner-controller"),
    ("csrsigning", "certificatesigningrequest-signing-controller"),
    ("endpoint", "endpoints-controller"),
    ("endpointslicemirroring", "endpointslice-mirroring-controller"),
    ("garbagecollector", "garbage-collector-controller"),
    ("horizontalpodautoscaling", "horizontal-pod-autoscaler-controller"),
    ("legacy-service-account-token-cleaner", "legacy-serviceaccount-token-cleaner-controller"),
    ("nodeipam", "node-ipam-controller"),
    ("nodelifecycle", "node-lifecycle-controller"),
    ("podgc", "pod-garbage-collector-controller"),
    ("pv-protection", "persistentvolume-protection-controller"),
    ("pvc-protection", "persistentvolumeclaim-protection-controller"),
    ("resource-claim-controller", "resourceclaim-controller"),
    ("root-ca-cert-publisher", "root-ca-certificate-publisher-controller"),
    ("route", "node-route-controller"),
    ("service", "service-lb-controller"),
    ("service-ca-cert-publisher", "service-ca-certificate-publisher-controller"),
    ("storage-version-gc", "storageversion-garbage-collector-controller"),
    ("svm", "storage-version-migrator-controller"),
    ("tokencleaner", "token-cleaner-controller"),
];

/// Upstream controllers that Rudder does not have. `--controllers` may name them.
const ABSENT: &[&str] = &[
    "cloud-node-lifecycle-controller",
    "node-route-controller",
    "resourcepoolstatusrequest-controller",
    "selinux-warning-controller",
    "service-ca-certificate-publisher-controller",
    "service-lb-controller",
    "storageversion-garbage-collector-controller",
];

/// Work queue names that are not just the controller's name without `-controller`.
const QUEUES: [(&str, &str); 21] = [
    ("certificatesigningrequest-approving-controller", "certificate"),
    ("certificatesigningrequest-signing-controller", "certificate"),
    ("clusterrole-aggregation-controller", "ClusterRoleAggregator"),
    ("endpoints-controller", "endpoint"),
    ("endpointslice-controller", "endpoint_slice"),
    ("endpointslice-mirroring-controller", "endpoint_slice_mirroring"),
    ("garbage-collector-controller", "garbage_collector_attempt_to_delete"),
    ("horizontal-pod-autoscaler-controller", "horizontalpodautoscaler"),
    ("kube-apiserver-serving-clustertrustbundle-publisher-controller", "ca_cert_publisher_cluster_trust_bundles"),
    ("node-lifecycle-controller", "node_lifecycle_controller"),
    ("persistentvolume-binder-controller", "claims"),
    ("persistentvolume-expander-controller", "volume_expand"),
    ("persistentvolume-protection-controller", "pvprotection"),
    ("persistentvolumeclaim-protection-controller", "pvcprotection"),
    ("pod-garbage-collector-controller", "orphaned_pods_nodes"),
    ("replicationcontroller-controller", "replicationmanager"),
    ("resourceclaim-controller", "resource_claim"),
    ("resourcequota-controller", "resourcequota_primary"),
    ("root-ca-certificate-publisher-controller", "root_ca_cert_publisher"),
    ("ttl-after-finished-controller", "ttl_jobs_to_delete"),
    ("ttl-controller", "ttlcontroller"),
];

/// The `name` label of the controller's work queue metrics.
pub fn queue(name: &'static str) -> &'static str {
    let known = QUEUES.iter().find(|(controller, _)| *controller == name).map(|(_, queue)| *queue);
    known.unwrap_or_else(|| name.strip_suffix("-controller").unwrap_or(name))
}

/// The canonical name for a name or alias.
pub fn canonical(name: &str) -> String {
    let old = ALIASES.iter().find(|(old, _)| *old == name).map(|(_, canonical)| (*canonical).to_owned());
    old.unwrap_or_else(|| {
        if name == "*" || name.ends_with("-controller") { name.to_owned() } else { format!("{name}-controller") }
    })
}

pub fn is_absent(name: &str) -> bool {
    ABSENT.contains(&name)
}
