//! Which controllers there are, by their stock names and accounts.

use api_types::{apps::ReplicaSet, core::ReplicationController};

use crate::{
    Controller, Options,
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

/// A controller of either API, while they are converted to typed objects.
pub enum Made {
    Json(Box<dyn Controller>),
    Typed(Box<dyn crate::runner::Controller>),
}

trait Make<const TYPED: bool> {
    fn make(self) -> Made;
}

impl<C: Controller> Make<false> for C {
    fn make(self) -> Made {
        Made::Json(Box::new(self))
    }
}

impl<C: crate::runner::Controller> Make<true> for C {
    fn make(self) -> Made {
        Made::Typed(Box::new(self))
    }
}

fn made<const TYPED: bool>(controller: impl Make<TYPED>) -> Made {
    controller.make()
}

pub struct Entry {
    /// As in `--controllers`.
    pub name: &'static str,
    /// The service account in `kube-system` that it writes with. Empty for the manager's own client.
    pub account: &'static str,
    /// What its events name as their source.
    pub source: &'static str,
    pub by_default: bool,
    /// `None` if the options lack what it needs.
    pub make: fn(&Options) -> Option<Made>,
}

const fn entry(name: &'static str, account: &'static str, make: fn(&Options) -> Option<Made>) -> Entry {
    Entry { name, account, source: account, by_default: true, make }
}

impl Entry {
    const fn source(mut self, source: &'static str) -> Self {
        self.source = source;
        self
    }
}

/// One that does not run unless it is named.
const fn on_request(name: &'static str, account: &'static str, make: fn(&Options) -> Option<Made>) -> Entry {
    Entry { by_default: false, ..entry(name, account, make) }
}

pub const ALL: &[Entry] = &[
    // No stock role exists for it: the manager's own has the permissions.
    entry("serviceaccount-token-controller", "", |options| {
        let tokens = TokenSecrets::new(options.service_account_key.as_ref()?, options.root_ca.as_deref());
        Some(made(tokens.ok()?))
    })
    .source("serviceaccount-token-controller"),
    entry("validatingadmissionpolicy-status-controller", "validatingadmissionpolicy-status-controller", |_| {
        Some(made(PolicyStatus))
    }),
    entry("endpoints-controller", "endpoint-controller", |_| Some(made(EndpointsController))),
    entry("endpointslice-controller", "endpointslice-controller", |_| Some(made(EndpointSliceController))),
    entry("endpointslice-mirroring-controller", "endpointslicemirroring-controller", |_| {
        Some(made(EndpointSliceMirroringController))
    }),
    entry("namespace-controller", "namespace-controller", |_| Some(made(Namespaces))),
    entry("garbage-collector-controller", "generic-garbage-collector", |_| Some(made(GarbageCollector))),
    entry("node-lifecycle-controller", "node-controller", |options| Some(made(NodeLifecycle::new(&options.nodes)))),
    entry("taint-eviction-controller", "node-controller", |_| Some(made(TaintEviction))),
    entry("node-ipam-controller", "node-controller", |options| {
        let ranges =
            options.allocate_node_cidrs.then(|| NodeIpam::new(&options.cluster_cidrs, &options.nodes).ok()).flatten();
        Some(made(ranges?))
    }),
    entry("persistentvolume-binder-controller", "persistent-volume-binder", |_| Some(made(VolumeBinder))),
    entry("persistentvolume-attach-detach-controller", "attachdetach-controller", |_| Some(made(AttachDetach))),
    entry("persistentvolume-expander-controller", "expand-controller", |_| Some(made(VolumeExpansion))),
    entry("volumeattributesclass-protection-controller", "volumeattributesclass-protection-controller", |_| {
        Some(made(AttributesClassProtection))
    }),
    entry("ephemeral-volume-controller", "ephemeral-volume-controller", |_| Some(made(EphemeralVolumes))),
    entry("persistentvolumeclaim-protection-controller", "pvc-protection-controller", |_| Some(made(ClaimProtection))),
    entry("persistentvolume-protection-controller", "pv-protection-controller", |_| Some(made(VolumeProtection))),
    entry("certificatesigningrequest-approving-controller", "certificate-controller", |options| {
        Some(made(Approver(options.certificates.clone())))
    }),
    entry("certificatesigningrequest-signing-controller", "certificate-controller", |options| {
        let (certificate, key) = options.signer.as_ref()?;
        match Signer::new(certificate, key, options.certificates.signing_duration) {
            Ok(signer) => Some(made(signer)),
            Err(error) => {
                tracing::error!(%error, "the authority that signs certificates cannot be used");
                None
            }
        }
    }),
    entry("certificatesigningrequest-cleaner-controller", "certificate-controller", |_| Some(made(RequestCleaner))),
    entry("clusterrole-aggregation-controller", "clusterrole-aggregation-controller", |_| {
        Some(made(ClusterRoleAggregation))
    }),
    entry("service-cidr-controller", "service-cidrs-controller", |_| Some(made(ServiceCidrs))),
    entry("legacy-serviceaccount-token-cleaner-controller", "legacy-service-account-token-cleaner", |_| {
        Some(made(LegacyTokenCleaner))
    }),
    on_request("kubelet-serving-approving-controller", "certificate-controller", |options| {
        let cluster_cidrs = options.cluster_cidrs.clone();
        Some(made(ServingApprover { options: options.certificates.clone(), cluster_cidrs }))
    }),
    on_request("bootstrap-signer-controller", "bootstrap-signer", |_| Some(made(BootstrapSigner))),
    on_request("token-cleaner-controller", "token-cleaner", |_| Some(made(TokenCleaner))),
    entry("resourcequota-controller", "resourcequota-controller", |_| Some(made(ResourceQuotas))),
    entry("ttl-controller", "ttl-controller", |_| Some(made(NodeTtl))),
    entry("pod-garbage-collector-controller", "pod-garbage-collector", |options| {
        Some(made(PodGc { terminated_pod_threshold: options.nodes.terminated_pod_threshold }))
    }),
    entry("serviceaccount-controller", "service-account-controller", |_| Some(made(ServiceAccounts))),
    entry("root-ca-certificate-publisher-controller", "root-ca-cert-publisher", |options| {
        Some(made(RootCa(options.root_ca.clone()?)))
    }),
    entry("replicationcontroller-controller", "replication-controller", |_| {
        Some(made(ReplicaSets::<ReplicationController>::default()))
    }),
    entry("replicaset-controller", "replicaset-controller", |_| Some(made(ReplicaSets::<ReplicaSet>::default()))),
    entry("deployment-controller", "deployment-controller", |_| Some(made(Deployments))),
    entry("daemonset-controller", "daemon-set-controller", |_| Some(made(DaemonSets))).source("daemonset-controller"),
    entry("job-controller", "job-controller", |_| Some(made(Jobs))),
    entry("horizontal-pod-autoscaler-controller", "horizontal-pod-autoscaler", |_| Some(made(Autoscaler::default()))),
    entry("disruption-controller", "disruption-controller", |_| Some(made(Disruption))).source("controllermanager"),
    entry("cronjob-controller", "cronjob-controller", |_| Some(made(CronJobs))),
    entry("ttl-after-finished-controller", "ttl-after-finished-controller", |_| Some(made(TtlAfterFinished))),
    entry("statefulset-controller", "statefulset-controller", |_| Some(made(StatefulSets))),
];
