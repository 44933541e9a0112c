//! The flags of kube-controller-manager that are accepted only at their default, or ignored with a warning.

use flags::{Declaration, Flag, Flags};

use super::features;

flags::declare! {
    const FLAGS = {
        /// Feature gates, as in Name=true. A gate whose other state Rudder lacks is accepted only at its default.
        pub(super) FEATURE_GATES: Vec<(String, String)> = "feature-gates";
    }
}

/// Flags that change what the controllers do, and the only value that Rudder implements.
const FIXED: &[(&str, &str)] = &[
    ("cidr-allocator-type", "RangeAllocator"),
    ("cluster-signing-kube-apiserver-client-cert-file", ""),
    ("cluster-signing-kube-apiserver-client-key-file", ""),
    ("cluster-signing-kubelet-client-cert-file", ""),
    ("cluster-signing-kubelet-client-key-file", ""),
    ("cluster-signing-kubelet-serving-cert-file", ""),
    ("cluster-signing-kubelet-serving-key-file", ""),
    ("cluster-signing-legacy-unknown-cert-file", ""),
    ("cluster-signing-legacy-unknown-key-file", ""),
    ("enable-leader-migration", "false"),
    ("leader-migration-config", ""),
    ("tls-sni-cert-key", ""),
];

/// The feature gates that change what a controller does, and the state that Rudder implements.
const GATES: &[(&str, bool)] = &[
    ("AllAlpha", false),
    ("CoordinatedLeaderElection", false),
    ("DeploymentReplicaSetTerminatingReplicas", true),
    ("HPAConfigurableTolerance", true),
    ("PodDeletionCost", true),
    ("RotateKubeletServerCertificate", true),
    ("StatefulSetRecreateStrategy", false),
    ("StorageVersionAPI", false),
    ("TaintTolerationComparisonOperators", false),
    ("WorkloadWithJob", false),
];

/// The controllers with a `--concurrent-NAME-syncs`. Worker counts are fixed here.
const CONCURRENT: &str = "cron-job daemonset deployment device-taint-eviction disruption endpoint ephemeralvolume gc \
    horizontal-pod-autoscaler job namespace rc replicaset resource-quota resourceclaim service service-endpoint \
    serviceaccount-token statefulset ttl-after-finished validating-admission-policy-status";

/// Periods, rates, and settings of parts that Rudder does not have: cloud providers, the recycler, the hostPath
/// provisioner, and the metrics server's own authentication (it asks the API server about bearer tokens).
const IGNORED: &str = "allow-metric-labels allow-metric-labels-manifest attach-detach-reconcile-sync-period \
    authentication-kubeconfig authentication-token-webhook-cache-ttl authorization-always-allow-paths \
    authorization-kubeconfig authorization-webhook-cache-authorized-ttl authorization-webhook-cache-unauthorized-ttl \
    cert-dir client-ca-file cloud-config cloud-provider cluster-name controller-shutdown-timeout \
    controller-start-interval endpoint-updates-batch-period endpointslice-updates-batch-period \
    external-cloud-volume-plugin \
    flex-volume-plugin-dir http2-max-streams-per-connection kube-api-burst kube-api-content-type kube-api-qps \
    min-resync-period mirroring-concurrent-service-endpoint-syncs mirroring-endpointslice-updates-batch-period \
    namespace-sync-period node-sync-period pv-recycler-increment-timeout-nfs pv-recycler-minimum-timeout-hostpath \
    pv-recycler-minimum-timeout-nfs pv-recycler-pod-template-filepath-hostpath pv-recycler-pod-template-filepath-nfs \
    pv-recycler-timeout-increment-hostpath pvclaimbinder-sync-period requestheader-allowed-names \
    requestheader-client-ca-file requestheader-extra-headers-prefix requestheader-group-headers \
    requestheader-uid-headers requestheader-username-headers resource-quota-sync-period route-reconciliation-period \
    tls-cipher-suites tls-curve-preferences";
const IGNORED_SWITCHES: &str = "allow-untagged-cloud authentication-skip-lookup \
    authentication-tolerate-lookup-failure configure-cloud-routes disable-attach-detach-reconcile-sync \
    disable-http2-serving enable-hostpath-provisioner permit-address-sharing permit-port-sharing";

pub fn declarations() -> Vec<Declaration> {
    let fixed = FIXED.iter().map(|(name, value)| match *value {
        "" => Declaration::new(Flag::value(name), "string", "", "Not supported: only an empty value is accepted."),
        "true" | "false" => Declaration::new(Flag::switch(name), "bool", value, "Only the default is supported."),
        _ => Declaration::new(Flag::value(name), "string", value, "Only the default is supported."),
    });
    let concurrent = CONCURRENT.split(' ').map(|name| Flag::value(format!("concurrent-{name}-syncs").leak()));
    let ignored = IGNORED.split(' ').map(Flag::value).chain(IGNORED_SWITCHES.split(' ').map(Flag::switch));
    FLAGS.iter().copied().chain(fixed).chain(ignored.chain(concurrent).map(Declaration::without_effect)).collect()
}

/// Rejects the values that Rudder does not implement.
pub fn reject(flags: &Flags) -> Result<(), flags::Error> {
    for (name, fixed) in FIXED {
        let Some(given) = flags.text(name) else { continue };
        let is_same = given == *fixed || fixed.parse().is_ok_and(|fixed: bool| flags.switch(name) == Some(fixed));
        if !is_same {
            let why = match *fixed {
                "" => "Rudder does not support this flag".to_owned(),
                _ => format!("Rudder supports only the default, {fixed}"),
            };
            return Err(flags::invalid(name, given, &why));
        }
    }
    for (gate, state) in flags.get(FEATURE_GATES)? {
        let invalid = |why: &str| FEATURE_GATES.invalid(&format!("{gate}={state}"), why);
        let is_on = go_strconv::parse_bool(&state).ok_or_else(|| invalid("it is neither true nor false"))?;
        match GATES.iter().find(|(known, _)| *known == gate.trim_start_matches("kube:")) {
            Some((_, fixed)) if *fixed != is_on => {
                return Err(invalid(&format!("Rudder's controllers support only the default, {fixed}")));
            }
            Some(_) => {}
            None if gate == super::WORKLOAD_GATE || features::is_switch(&gate) => {}
            None if super::gated_controller(&gate).is_some() => {}
            None => tracing::warn!("--feature-gates: {gate} has no effect on Rudder's controllers"),
        }
    }
    Ok(())
}
