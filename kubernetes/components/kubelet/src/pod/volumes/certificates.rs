//! Follows the certificates and trust bundles in one pod's projected volumes.

use std::{collections::HashMap, sync::Arc, time::Duration};

use api_client::Informer;
use api_types::{
    Str,
    certificates::ClusterTrustBundle,
    core::{Pod, Volume, VolumeProjection},
};
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use super::issuance::Issuance;
use crate::{
    host::Host,
    volume::certificates::{Certificates, Error, selection},
};

const CERTIFICATE_GATE: &str = "PodCertificateRequest";
const BUNDLE_GATE: &str = "ClusterTrustBundleProjection";
/// How long a set-up waits for the first list of bundles.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct PodCertificates {
    /// By volume and the index of the source.
    issuances: HashMap<(Str, usize), Issuance>,
    /// The informer, and the task that waits for changes of the pod's bundles.
    bundles: Option<(Arc<Informer<ClusterTrustBundle>>, AbortOnDropHandle<()>)>,
    /// Notified when a volume needs an update.
    pub changed: Arc<Notify>,
}

impl PodCertificates {
    /// Starts to follow the volume's sources, and returns a future with their current content.
    pub fn of_volume(
        &mut self,
        host: &Arc<Host>,
        pod: &Arc<Pod>,
        volume: &Volume,
    ) -> Result<impl Future<Output = Certificates> + use<>, Error> {
        let require = |gate| if host.options.is_enabled(gate) { Ok(()) } else { Err(Error::Disabled(gate)) };
        let mut credentials = HashMap::new();
        let mut informer = None;
        for (index, source) in sources(volume).enumerate() {
            if let Some(source) = &source.pod_certificate {
                require(CERTIFICATE_GATE)?;
                let start = || Issuance::start(host.clone(), pod.clone(), source.clone(), self.changed.clone());
                let issuance = self.issuances.entry((volume.name.clone(), index)).or_insert_with(start);
                credentials.insert(index, issuance.current());
            }
            if source.cluster_trust_bundle.is_some() {
                require(BUNDLE_GATE)?;
                let (held, _) = self.bundles.get_or_insert_with(|| follow_bundles(host, pod, self.changed.clone()));
                informer = Some(held.clone());
            }
        }
        Ok(async move {
            let mut bundles = None;
            if let Some(informer) = informer {
                let _ = tokio::time::timeout(LIST_TIMEOUT, informer.synced_or_refused()).await;
                bundles = informer.has_synced().then(|| informer.list(""));
            }
            Certificates { credentials, bundles }
        })
    }
}

fn sources(volume: &Volume) -> impl Iterator<Item = &VolumeProjection> {
    volume.projected.iter().flat_map(|projected| &projected.sources)
}

fn follow_bundles(
    host: &Host,
    pod: &Pod,
    changed: Arc<Notify>,
) -> (Arc<Informer<ClusterTrustBundle>>, AbortOnDropHandle<()>) {
    let projections = pod.spec.volumes.iter().flat_map(sources).filter_map(|it| it.cluster_trust_bundle.as_ref());
    // The volume's set-up reports a selector that is invalid.
    let selections: Vec<_> = projections.filter_map(|projection| selection(projection).ok()).collect();
    let informer = host.trust_bundles.hold();
    let mut changes = informer.subscribe();
    let task = host::task::spawn(async move {
        loop {
            let change = changes.recv().await;
            if change.states().any(|bundle| selections.iter().any(|is_selected| is_selected(bundle))) {
                changed.notify_one();
            }
        }
    });
    (informer, AbortOnDropHandle::new(task))
}
