//! Which controllers there are, by their stock names and accounts.

use api_types::{apps::ReplicaSet, core::ReplicationController};

use crate::{
    Options,
    autoscaler::Autoscaler,
    certificates::{Approver, RequestCleaner, ServingApprover, Signer},
    cluster_roles::ClusterRoleAggregation,
    cron_job::CronJobs,
    daemon_set::DaemonSets,
    deployment::Deployments,
    disruption::Disruption,
    endpoints::{EndpointSliceController, EndpointSliceMirroringController, EndpointsController},
    garbage::GarbageCollector,
    job::Jobs,
    namespace::Namespaces,
    nodes::{NodeIpam, NodeLifecycle, NodeTtl, PodGc, TaintEviction},
    policy_status::PolicyStatus,
    quota::ResourceQuotas,
    replica_set::ReplicaSets,
    root_ca::RootCa,
    runner::Controller,
    service_account::ServiceAccounts,
    service_cidr::ServiceCidrs,
    stateful_set::StatefulSets,
    tokens::{BootstrapSigner, LegacyTokenCleaner, TokenCleaner, TokenSecrets},
    ttl_after_finished::TtlAfterFinished,
    volumes::{
        AttachDetach, AttributesClassProtection, ClaimProtection, EphemeralVolumes, VolumeBinder, VolumeExpansion,
        VolumeProtection,
    },
};

pub struct Entry {
    /// As in `--controllers`.
    pub name: &'static str,
    /// The service account in `kube-system` that it writes with. Empty for the manager's own client.
    pub account: &'static str,
    /// What its events name as their source.
    pub source: &'static str,
    pub by_default: bool,
    /// `None` if the options lack what it needs.
    pub make: fn(&Options) -> Option<Box<dyn Controller>>,
}

const fn entry(name: &'static str, account: &'static str, make: fn(&Options) -> Option<Box<dyn Controller>>) -> Entry {
    Entry { name, account, source: account, by_default: true, make }
}

impl Entry {
    const fn source(mut self, source: &'static str) -> Self {
        self.source = source;
        self
    }
}

/// One that does not run unless it is named.
const fn on_request(
    name: &'static str,
    account: &'static str,
    make: fn(&Options) -> Option<Box<dyn Controller>>,
) -> Entry {
    Entry { by_default: false, ..entry(name, account, make) }
}

pub const ALL: &[Entry] = &[
    // No stock role exists for it: the manager's own has the permissions.
    entry("serviceaccount-token-controller", "", |options| {
        let tokens = TokenSecrets::new(options.service_account_key.as_ref()?, options.root_ca.as_deref());
        Some(Box::new(tokens.ok()?))
    })
    .source("serviceaccount-token-controller"),
    entry("validatingadmissionpolicy-status-controller", "validatingadmissionpolicy-status-controller", |_| {
        Some(Box::new(PolicyStatus))
    }),
    entry("endpoints-controller", "endpoint-controller", |_| Some(Box::new(EndpointsController))),
    entry("endpointslice-controller", "endpointslice-controller", |_| Some(Box::new(EndpointSliceController))),
    entry("endpointslice-mirroring-controller", "endpointslicemirroring-controller", |_| {
        Some(Box::new(EndpointSliceMirroringController))
    }),
    entry("namespace-controller", "namespace-controller", |_| Some(Box::new(Namespaces))),
    entry("garbage-collector-controller", "generic-garbage-collector", |_| Some(Box::new(GarbageCollector))),
    entry("node-lifecycle-controller", "node-controller", |options| Some(Box::new(NodeLifecycle::new(&options.nodes)))),
    entry("taint-eviction-controller", "node-controller", |_| Some(Box::new(TaintEviction))),
    entry("node-ipam-controller", "node-controller", |options| {
        let ranges =
            options.allocate_node_cidrs.then(|| NodeIpam::new(&options.cluster_cidrs, &options.nodes).ok()).flatten();
        Some(Box::new(ranges?))
    }),
    entry("persistentvolume-binder-controller", "persistent-volume-binder", |_| Some(Box::new(VolumeBinder))),
    entry("persistentvolume-attach-detach-controller", "attachdetach-controller", |_| Some(Box::new(AttachDetach))),
    entry("persistentvolume-expander-controller", "expand-controller", |_| Some(Box::new(VolumeExpansion))),
    entry("volumeattributesclass-protection-controller", "volumeattributesclass-protection-controller", |_| {
        Some(Box::new(AttributesClassProtection))
    }),
    entry("ephemeral-volume-controller", "ephemeral-volume-controller", |_| Some(Box::new(EphemeralVolumes))),
    entry("persistentvolumeclaim-protection-controller", "pvc-protection-controller", |_| {
        Some(Box::new(ClaimProtection))
    }),
    entry("persistentvolume-protection-controller", "pv-protection-controller", |_| Some(Box::new(VolumeProtection))),
    entry("certificatesigningrequest-approving-controller", "certificate-controller", |options| {
        Some(Box::new(Approver(options.certificates.clone())))
    }),
    entry("certificatesigningrequest-signing-controller", "certificate-controller", |options| {
        let (certificate, key) = options.signer.as_ref()?;
        match Signer::new(certificate, key, options.certificates.signing_duration) {
            Ok(signer) => Some(Box::new(signer)),
            Err(error) => {
                tracing::error!(%error, "the authority that signs certificates cannot be used");
                None
            }
        }
    }),
    entry("certificatesigningrequest-cleaner-controller", "certificate-controller", |_| Some(Box::new(RequestCleaner))),
    entry("clusterrole-aggregation-controller", "clusterrole-aggregation-controller", |_| {
        Some(Box::new(ClusterRoleAggregation))
    }),
    entry("service-cidr-controller", "service-cidrs-controller", |_| Some(Box::new(ServiceCidrs))),
    entry("legacy-serviceaccount-token-cleaner-controller", "legacy-service-account-token-cleaner", |_| {
        Some(Box::new(LegacyTokenCleaner))
    }),
    on_request("kubelet-serving-approving-controller", "certificate-controller", |options| {
        let cluster_cidrs = options.cluster_cidrs.clone();
        Some(Box::new(ServingApprover { options: options.certificates.clone(), cluster_cidrs }))
    }),
    on_request("bootstrap-signer-controller", "bootstrap-signer", |_| Some(Box::new(BootstrapSigner))),
    on_request("token-cleaner-controller", "token-cleaner", |_| Some(Box::new(TokenCleaner))),
    entry("resourcequota-controller", "resourcequota-controller", |_| Some(Box::new(ResourceQuotas))),
    entry("ttl-controller", "ttl-controller", |_| Some(Box::new(NodeTtl))),
    entry("pod-garbage-collector-controller", "pod-garbage-collector", |options| {
        Some(Box::new(PodGc { terminated_pod_threshold: options.nodes.terminated_pod_threshold }))
    }),
    entry("serviceaccount-controller", "service-account-controller", |_| Some(Box::new(ServiceAccounts))),
    entry("root-ca-certificate-publisher-controller", "root-ca-cert-publisher", |options| {
        Some(Box::new(RootCa(options.root_ca.clone()?)))
    }),
    entry("replicationcontroller-controller", "replication-controller", |_| {
        Some(Box::new(ReplicaSets::<ReplicationController>::default()))
    }),
    entry("replicaset-controller", "replicaset-controller", |_| Some(Box::new(ReplicaSets::<ReplicaSet>::default()))),
    entry("deployment-controller", "deployment-controller", |_| Some(Box::new(Deployments))),
    entry("daemonset-controller", "daemon-set-controller", |_| Some(Box::new(DaemonSets)))
        .source("daemonset-controller"),
    entry("job-controller", "job-controller", |_| Some(Box::new(Jobs))),
    entry("horizontal-pod-autoscaler-controller", "horizontal-pod-autoscaler", |_| {
        Some(Box::new(Autoscaler::default()))
    }),
    entry("disruption-controller", "disruption-controller", |_| Some(Box::new(Disruption))).source("controllermanager"),
    entry("cronjob-controller", "cronjob-controller", |_| Some(Box::new(CronJobs))),
    entry("ttl-after-finished-controller", "ttl-after-finished-controller", |_| Some(Box::new(TtlAfterFinished))),
    entry("statefulset-controller", "statefulset-controller", |_| Some(Box::new(StatefulSets))),
];
