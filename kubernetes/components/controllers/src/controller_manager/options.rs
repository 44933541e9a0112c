//! The settings of the controller manager, and which controllers they enable.

use std::sync::Arc;

use api_client::{Client, Key, LeaseTimings};
use time::OffsetDateTime;

use super::{Error, descriptors, names};
use crate::{
    auth::{certificates::CertificateOptions, tokens::TokenSecrets},
    nodes::{NodeIpam, NodeOptions},
    tuning::Tuning,
    volumes::VolumeOptions,
};

/// The clients and settings of the controllers.
#[derive(Clone)]
pub struct Options {
    /// The client of the shared informers and of the leader election.
    pub client: Client,
    /// The client of a service account in `kube-system`. Each controller writes with its own.
    pub client_for: Arc<dyn Fn(&str) -> Client + Send + Sync>,
    /// This process's name in the leader lease. Without one there is no election, so no other process may run.
    pub identity: Option<String>,
    /// The Lease object of the leader election.
    pub lease: Key,
    pub lease_timings: LeaseTimings,
    /// Which controllers run, as in `--controllers`: `*`, names, and names after a `-`.
    pub controllers: Vec<String>,
    /// The pod CIDRs, one for each address family.
    pub cluster_cidrs: Vec<String>,
    /// Whether each node gets a subnet of `cluster_cidrs`.
    pub allocate_node_cidrs: bool,
    pub nodes: NodeOptions,
    pub volumes: VolumeOptions,
    pub tuning: Tuning,
    /// The CA certificate (PEM) with which pods verify the API server.
    pub root_ca: Option<String>,
    /// Certificate and key (PEM) that sign certificate requests.
    pub signer: Option<(String, String)>,
    pub certificates: CertificateOptions,
    /// The private key (PEM) that signs the tokens in service account token Secrets.
    pub service_account_key: Option<String>,
    pub clock: fn() -> OffsetDateTime,
}

impl Options {
    pub fn new(client: Client, client_for: impl Fn(&str) -> Client + Send + Sync + 'static) -> Self {
        Self {
            client,
            client_for: Arc::new(client_for),
            identity: None,
            lease: Key::new("kube-system", "kube-controller-manager"),
            lease_timings: LeaseTimings::default(),
            controllers: vec!["*".into()],
            cluster_cidrs: Vec::new(),
            allocate_node_cidrs: false,
            nodes: NodeOptions::default(),
            volumes: VolumeOptions::default(),
            tuning: Tuning::default(),
            root_ca: None,
            signer: None,
            certificates: CertificateOptions::default(),
            service_account_key: None,
            clock: OffsetDateTime::now_utc,
        }
    }

    /// Rejects options that cannot work. [`run`](crate::run) does this too.
    pub fn check(&self) -> Result<(), Error> {
        for item in &self.controllers {
            let name = names::canonical(item.strip_prefix('-').unwrap_or(item));
            if name != "*"
                && !names::is_absent(&name)
                && descriptors::ALL.iter().all(|descriptor| descriptor.name != name)
            {
                return Err(Error::UnknownController(item.trim_start_matches('-').to_owned()));
            }
        }
        if self.allocate_node_cidrs && self.is_enabled("node-ipam-controller", true) {
            NodeIpam::new(&self.cluster_cidrs, &self.nodes).map_err(Error::Cidr)?;
        }
        if let Some((certificate, key)) = &self.signer {
            pki::Issuer::new(certificate, key).map_err(Error::Signer)?;
        }
        if let Some(key) = &self.service_account_key {
            TokenSecrets::new(key, None).map_err(Error::ServiceAccountKey)?;
        }
        Ok(())
    }

    /// Whether `--controllers` enables a controller. The first item with its name decides; `*` enables the default
    /// ones.
    pub(super) fn is_enabled(&self, name: &str, by_default: bool) -> bool {
        for item in &self.controllers {
            let disabled = item.strip_prefix('-');
            if names::canonical(disabled.unwrap_or(item)) == name {
                return disabled.is_none();
            }
        }
        by_default && self.controllers.iter().any(|item| item == "*")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_controllers_flag_enables_and_disables_by_name() {
        let nothing = tower::service_fn(|_| async { Err::<http::Response<api_client::Body>, _>("".into()) });
        let client = Client::over(api_client::Service::new(nothing));
        let mut options = Options::new(client.clone(), move |_| client.clone());
        let job = "job-controller";
        let cron = "cronjob-controller";
        let tokens = "token-cleaner-controller";
        assert!(options.is_enabled(job, true) && !options.is_enabled(tokens, false));
        options.controllers = vec!["*".into(), "-job".into(), "token-cleaner-controller".into()];
        assert!(!options.is_enabled(job, true) && options.is_enabled(tokens, false) && options.is_enabled(cron, true));
        options.controllers = vec!["job-controller".into()];
        assert!(options.is_enabled(job, true) && !options.is_enabled(cron, true));
        options.controllers = vec!["*".into(), "bootstrapsigner".into(), "tokencleaner".into()];
        assert!(options.is_enabled(tokens, false));

        // The names and aliases of kube-controller-manager 1.37.
        let upstream = "\
            serviceaccount-token-controller endpoints-controller endpointslice-controller \
            endpointslice-mirroring-controller replicationcontroller-controller pod-garbage-collector-controller \
            resourcequota-controller namespace-controller serviceaccount-controller garbage-collector-controller \
            daemonset-controller job-controller deployment-controller replicaset-controller \
            horizontal-pod-autoscaler-controller disruption-controller statefulset-controller cronjob-controller \
            certificatesigningrequest-signing-controller certificatesigningrequest-approving-controller \
            certificatesigningrequest-cleaner-controller podcertificaterequest-cleaner-controller ttl-controller \
            bootstrap-signer-controller token-cleaner-controller node-ipam-controller node-lifecycle-controller \
            taint-eviction-controller device-taint-eviction-controller persistentvolume-binder-controller \
            persistentvolume-attach-detach-controller persistentvolume-expander-controller \
            clusterrole-aggregation-controller persistentvolumeclaim-protection-controller \
            persistentvolume-protection-controller podgroup-protection-controller ttl-after-finished-controller \
            root-ca-certificate-publisher-controller kube-apiserver-serving-clustertrustbundle-publisher-controller \
            ephemeral-volume-controller storageversion-garbage-collector-controller resourceclaim-controller \
            resourcepoolstatusrequest-controller legacy-serviceaccount-token-cleaner-controller \
            validatingadmissionpolicy-status-controller volumeattributesclass-protection-controller \
            service-cidr-controller storage-version-migrator-controller selinux-warning-controller \
            service-lb-controller node-route-controller cloud-node-lifecycle-controller daemonset statefulset \
            replicaset deployment horizontalpodautoscaling job cronjob bootstrapsigner tokencleaner csrsigning \
            csrapproving csrcleaner root-ca-cert-publisher service nodeipam nodelifecycle cloud-node-lifecycle route \
            persistentvolume-binder attachdetach persistentvolume-expander ephemeral-volume endpoint \
            replicationcontroller podgc resourcequota namespace serviceaccount ttl garbagecollector pvc-protection \
            pv-protection ttl-after-finished legacy-service-account-token-cleaner storage-version-gc endpointslice \
            endpointslicemirroring disruption clusterrole-aggregation resource-claim-controller serviceaccount-token \
            svm";
        options.controllers = upstream.split(' ').flat_map(|name| [name.to_owned(), format!("-{name}")]).collect();
        options.check().unwrap();
        options.controllers = vec!["-jobs".into()];
        assert_eq!(options.check().unwrap_err().to_string(), "\"jobs\" is not in the list of known controllers");
    }
}
