//! Publishes the API server's CA bundle as a ClusterTrustBundle (`certificates/clustertrustbundlepublisher`).

use std::time::Duration;

use api_client::{Key, Selection};
use api_types::{ApiObject, certificates::ClusterTrustBundle, meta::ObjectMeta};
use sha2::{Digest, Sha256};
use time::OffsetDateTime;

use crate::runner::{Controller, Plan, Planned, View, Watch, Write};

const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
/// How often to look whether the API server serves the resource by now. An empty first list causes no event.
const UNSERVED_RETRY: Duration = Duration::from_secs(30);

pub struct TrustBundlePublisher {
    /// It ends in a hash of the content, so a rotation of the CA makes a new object.
    name: String,
    pem: String,
}

impl TrustBundlePublisher {
    pub fn new(pem: &str) -> Self {
        let hash = hex::encode(&Sha256::digest(pem)[..12]);
        Self { name: format!("{}:{hash}", SIGNER.replace('/', ":")), pem: pem.to_owned() }
    }
}

impl Controller for TrustBundlePublisher {
    fn watches(&self) -> Vec<Watch> {
        let of_signer = Selection::all().fields(format!("spec.signerName={SIGNER}"));
        let keys = self.initial_keys();
        vec![Watch::new::<ClusterTrustBundle>(move |_, _| keys.clone()).with_selection(of_signer).optional()]
    }

    fn initial_keys(&self) -> Vec<Key> {
        vec![Key::new("", self.name.as_str())]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        if !view.has_synced::<ClusterTrustBundle>() {
            plan.requeue_after(UNSERVED_RETRY);
            return Ok(plan);
        }
        let current = view.by_key::<ClusterTrustBundle>(key);
        let new = || ClusterTrustBundle { metadata: ObjectMeta::named("", &self.name), ..Default::default() };
        let mut next = current.as_deref().cloned().unwrap_or_else(new);
        next.spec.signer_name = SIGNER.into();
        next.spec.trust_bundle = self.pem.as_str().into();
        match current {
            None => plan.write(Write::create(next)),
            Some(current) if *current == next => {}
            Some(_) => plan.write(Write::update(next)),
        }
        // A failed write ends the plan, so the signer is never left without a bundle.
        for other in view.list::<ClusterTrustBundle>("") {
            if other.name() != self.name && !other.is_deleted() {
                plan.write(Write::delete(&*other));
            }
        }
        Ok(plan)
    }
}
