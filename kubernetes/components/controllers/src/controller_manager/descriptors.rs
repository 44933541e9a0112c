//! The list of all controllers, with upstream's names and service accounts.

use api_types::{apps::ReplicaSet, core::ReplicationController};

use super::Options;
use crate::{
    auth::{
        certificates::{Approver, PodRequestCleaner, RequestCleaner, ServingApprover, Signer},
        cluster_roles::ClusterRoleAggregation,
        root_ca::RootCa,
        service_account::ServiceAccounts,
        tokens::{BootstrapSigner, LegacyTokenCleaner, TokenCleaner, TokenSecrets},
        trust_bundle::TrustBundlePublisher,
    },
    deletion::{garbage::GarbageCollector, namespace::Namespaces},
    devices::{DeviceTaintEviction, ResourceClaims},
    migration::StorageVersionMigrator,
    network::{
        endpoints::{EndpointSliceController, EndpointSliceMirroringController, EndpointsController},
        service_cidr::ServiceCidrs,
    },
    nodes::{NodeIpam, NodeLifecycle, NodeTtl, PodGc, TaintEviction},
    policy::{disruption::Disruption, policy_status::PolicyStatus, quota::ResourceQuotas},
    runner::Controller,
    volumes::{
        AttachDetach, AttributesClassProtection, ClaimProtection, EphemeralVolumes, VolumeBinder, VolumeExpansion,
        VolumeProtection,
    },
    workloads::{
        autoscaler::Autoscaler, cron_job::CronJobs, daemon_set::DaemonSets, deployment::Deployments, job::Jobs,
        pod_group::PodGroupProtection, replica_set::ReplicaSets, stateful_set::StatefulSets,
        ttl_after_finished::TtlAfterFinished,
    },
};

type Constructor = fn(&Options) -> Option<Box<dyn Controller>>;

pub struct Descriptor {
    /// The name in `--controllers`.
    pub name: &'static str,
    /// The service account in `kube-system` that it writes with. Empty for the manager's own client.
    pub account: &'static str,
    /// The source component of its events.
    pub event_source: &'static str,
    pub by_default: bool,
    /// Returns `None` if the options lack a setting that the controller needs.
    pub new: Constructor,
}

/// A controller that `--controllers=*` includes.
const fn enabled(name: &'static str, account: &'static str, new: Constructor) -> Descriptor {
    Descriptor { name, account, event_source: account, by_default: true, new }
}

impl Descriptor {
    const fn event_source(mut self, event_source: &'static str) -> Self {
        self.event_source = event_source;
        self
    }
}

/// A controller that runs only if `--controllers` names it.
const fn disabled(name: &'static str, account: &'static str, new: Constructor) -> Descriptor {
    Descriptor { by_default: false, ..enabled(name, account, new) }
}

pub const ALL: &[Descriptor] = &[
    // Upstream has no role for this controller. The manager's own role has its permissions.
    enabled("serviceaccount-token-controller", "", |options| {
        let tokens = TokenSecrets::new(options.service_account_key.as_ref()?, options.root_ca.as_deref());
        Some(Box::new(tokens.ok()?))
    })
    .event_source("serviceaccount-token-controller"),
    enabled("validatingadmissionpolicy-status-controller", "validatingadmissionpolicy-status-controller", |_| {
        Some(Box::new(PolicyStatus))
    }),
    enabled("endpoints-controller", "endpoint-controller", |_| Some(Box::new(EndpointsController))),
    enabled("endpointslice-controller", "endpointslice-controller", |options| {
        Some(Box::new(EndpointSliceController::new(options.tuning.max_endpoints_per_slice)))
    }),
    enabled("endpointslice-mirroring-controller", "endpointslicemirroring-controller", |options| {
        let addresses_max = options.tuning.mirroring_max_endpoints_per_subset;
        Some(Box::new(EndpointSliceMirroringController { addresses_max }))
    }),
    enabled("namespace-controller", "namespace-controller", |_| Some(Box::new(Namespaces))),
    enabled("garbage-collector-controller", "generic-garbage-collector", |_| Some(Box::new(GarbageCollector))),
    enabled("node-lifecycle-controller", "node-controller", |options| {
        Some(Box::new(NodeLifecycle::new(&options.nodes, options.tuning)))
    }),
    enabled("taint-eviction-controller", "node-controller", |_| Some(Box::new(TaintEviction))),
    enabled("device-taint-eviction-controller", "device-taint-eviction-controller", |options| {
        Some(Box::new(DeviceTaintEviction::new(options.tuning.device_taint_rules)))
    }),
    enabled("resourceclaim-controller", "resource-claim-controller", |_| Some(Box::new(ResourceClaims)))
        .event_source("resource_claim"),
    enabled("node-ipam-controller", "node-controller", |options| {
        let ipam =
            options.allocate_node_cidrs.then(|| NodeIpam::new(&options.cluster_cidrs, &options.nodes).ok()).flatten();
        Some(Box::new(ipam?))
    }),
    enabled("persistentvolume-binder-controller", "persistent-volume-binder", |options| {
        Some(Box::new(VolumeBinder { options: options.volumes, provisions: options.tuning.dynamic_provisioning }))
    }),
    enabled("persistentvolume-attach-detach-controller", "attachdetach-controller", |options| {
        Some(Box::new(AttachDetach::new(options.tuning.force_detach_on_timeout)))
    }),
    enabled("persistentvolume-expander-controller", "expand-controller", |_| Some(Box::new(VolumeExpansion))),
    enabled("volumeattributesclass-protection-controller", "volumeattributesclass-protection-controller", |_| {
        Some(Box::new(AttributesClassProtection))
    }),
    enabled("ephemeral-volume-controller", "ephemeral-volume-controller", |_| Some(Box::new(EphemeralVolumes))),
    enabled("persistentvolumeclaim-protection-controller", "pvc-protection-controller", |options| {
        Some(Box::new(ClaimProtection { reports_unused: options.tuning.claim_unused_condition }))
    }),
    enabled("persistentvolume-protection-controller", "pv-protection-controller", |_| Some(Box::new(VolumeProtection))),
    enabled("certificatesigningrequest-approving-controller", "certificate-controller", |options| {
        Some(Box::new(Approver(options.certificates.clone())))
    }),
    enabled("certificatesigningrequest-signing-controller", "certificate-controller", |options| {
        let (certificate, key) = options.signer.as_ref()?;
        match Signer::new(certificate, key, options.certificates.signing_duration) {
            Ok(signer) => Some(Box::new(signer)),
            Err(error) => {
                tracing::error!(%error, "the CA that signs certificates cannot be used");
                None
            }
        }
    }),
    enabled("certificatesigningrequest-cleaner-controller", "certificate-controller", |_| {
        Some(Box::new(RequestCleaner))
    }),
    enabled("podcertificaterequest-cleaner-controller", "podcertificaterequestcleaner", |_| {
        Some(Box::new(PodRequestCleaner))
    }),
    enabled("clusterrole-aggregation-controller", "clusterrole-aggregation-controller", |_| {
        Some(Box::new(ClusterRoleAggregation))
    }),
    enabled("service-cidr-controller", "service-cidrs-controller", |_| Some(Box::new(ServiceCidrs))),
    enabled("legacy-serviceaccount-token-cleaner-controller", "legacy-service-account-token-cleaner", |options| {
        Some(Box::new(LegacyTokenCleaner { period: options.tuning.legacy_token_clean_up_period }))
    }),
    disabled("kubelet-serving-approving-controller", "certificate-controller", |options| {
        let cluster_cidrs = options.cluster_cidrs.clone();
        Some(Box::new(ServingApprover { options: options.certificates.clone(), cluster_cidrs }))
    }),
    disabled("podgroup-protection-controller", "podgroup-protection-controller", |_| {
        Some(Box::new(PodGroupProtection))
    }),
    disabled("bootstrap-signer-controller", "bootstrap-signer", |_| Some(Box::new(BootstrapSigner))),
    disabled("token-cleaner-controller", "token-cleaner", |_| Some(Box::new(TokenCleaner))),
    enabled("resourcequota-controller", "resourcequota-controller", |_| Some(Box::new(ResourceQuotas))),
    enabled("ttl-controller", "ttl-controller", |_| Some(Box::new(NodeTtl))),
    enabled("pod-garbage-collector-controller", "pod-garbage-collector", |options| {
        Some(Box::new(PodGc { terminated_pod_threshold: options.nodes.terminated_pod_threshold }))
    }),
    enabled("serviceaccount-controller", "service-account-controller", |_| Some(Box::new(ServiceAccounts))),
    enabled("root-ca-certificate-publisher-controller", "root-ca-cert-publisher", |options| {
        Some(Box::new(RootCa(options.root_ca.clone()?)))
    }),
    enabled(
        "kube-apiserver-serving-clustertrustbundle-publisher-controller",
        "kube-apiserver-serving-clustertrustbundle-publisher",
        |options| Some(Box::new(TrustBundlePublisher::new(options.root_ca.as_deref().filter(|pem| !pem.is_empty())?))),
    ),
    enabled("replicationcontroller-controller", "replication-controller", |_| {
        Some(Box::new(ReplicaSets::<ReplicationController>::default()))
    }),
    enabled("replicaset-controller", "replicaset-controller", |_| Some(Box::new(ReplicaSets::<ReplicaSet>::default()))),
    enabled("deployment-controller", "deployment-controller", |_| Some(Box::new(Deployments))),
    enabled("daemonset-controller", "daemon-set-controller", |_| Some(Box::new(DaemonSets)))
        .event_source("daemonset-controller"),
    enabled("job-controller", "job-controller", |_| Some(Box::new(Jobs))),
    enabled("horizontal-pod-autoscaler-controller", "horizontal-pod-autoscaler", |options| {
        Some(Box::new(Autoscaler::new(options.tuning)))
    }),
    enabled("disruption-controller", "disruption-controller", |_| Some(Box::new(Disruption)))
        .event_source("controllermanager"),
    enabled("cronjob-controller", "cronjob-controller", |_| Some(Box::new(CronJobs))),
    enabled("ttl-after-finished-controller", "ttl-after-finished-controller", |_| Some(Box::new(TtlAfterFinished))),
    enabled("statefulset-controller", "statefulset-controller", |options| {
        Some(Box::new(StatefulSets { has_max_unavailable: options.tuning.stateful_set_max_unavailable }))
    }),
    enabled("storage-version-migrator-controller", "storage-version-migrator-controller", |options| {
        if options.tuning.storage_version_migration { Some(Box::new(StorageVersionMigrator)) } else { None }
    }),
];
