//! Dynamic resource allocation: drivers prepare the devices of a pod's ResourceClaims before its sandbox is created, and
//! unprepare them after the last pod that uses a claim has stopped (upstream's `cm/dra`).
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | [`ClaimManager`]: prepares and unprepares the claims of a pod |
//! | `containers.rs` | which prepared devices a container gets, and their health |
//! | `claims.rs`, `checkpoint.rs` | the claims in use, in memory and in upstream's file |
//! | `drivers.rs` | the registered drivers, and the removal of their ResourceSlices when they are gone |
//! | `instance.rs` | one socket of a driver: the calls and the checks of their responses |
//! | `health.rs` | what an instance reports about its devices |
//!
//! Invariants:
//! - A claim is in the checkpoint before its driver is called, and until the driver has unprepared it.
//! - A call to a driver holds only the claims that it is about, so a driver that hangs delays only its own pods.

mod checkpoint;
mod claims;
mod containers;
mod drivers;
mod health;
mod instance;
#[cfg(test)]
mod tests;

#[allow(clippy::all, reason = "generated")]
mod api {
    tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1");
    tonic::include_proto!("v1alpha1");
}

use std::{collections::BTreeMap, io, path::Path, sync::Arc, time::Duration};

use ::host::backoff::Backoff;
use api_client::Client;
use api_types::{ApiObject, Str, core::Pod, resource::ResourceClaim};
use futures::future::join_all;
use resource_claims::{ClaimError, claim_of, claims_of, is_reserved_for};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::{
    checkpoint::ClaimRecord,
    claims::Claims,
    drivers::Drivers,
    instance::{DriverError, Instance},
};
use crate::{devices::PodWaker, plugins};

/// The backoff between attempts to unprepare.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error("fetch ResourceClaim {claim}: {source}")]
    Fetch { claim: Str, source: api_client::Error },
    #[error("pod {pod} is not allowed to use ResourceClaim {claim}: it is not allocated and reserved for the pod")]
    NotReserved { pod: Str, claim: Str },
    #[error(
        "old ResourceClaim with same name {claim} and different UID {uid} still exists (previous pod force-deleted?!)"
    )]
    OldClaim { claim: String, uid: String },
    #[error("ResourceClaim {0} is still prepared with its previous allocation (previous pod force-deleted?!)")]
    OldAllocation(String),
    #[error("DRA driver {0} is not registered")]
    NotRegistered(String),
    #[error("DRA driver {driver}: {source}")]
    Driver { driver: String, source: DriverError },
    #[error("cannot write the checkpoint of ResourceClaims: {0}")]
    Checkpoint(#[from] io::Error),
}

pub struct ClaimManager {
    client: Client,
    claims: Arc<Claims>,
    drivers: Drivers,
    /// Ends the background tasks.
    stop: CancellationToken,
}

impl ClaimManager {
    pub fn new(client: Client, root_dir: &Path, node_name: &str, waker: PodWaker) -> io::Result<Arc<Self>> {
        let claims = Arc::new(Claims::load(root_dir)?);
        let stop = CancellationToken::new();
        let in_use = claims.clone();
        let wake_pods = move |driver: &str| {
            in_use.pods(|claim| claim.drivers.contains_key(driver)).iter().for_each(|uid| waker.wake(uid));
        };
        let drivers = Drivers::new(client.clone(), node_name, stop.clone(), Box::new(wake_pods));
        Ok(Arc::new(Self { client, claims, drivers, stop }))
    }

    /// The handler for plugins of the type `DRAPlugin`.
    pub(crate) fn plugin_handler(&self) -> Arc<dyn plugins::Handler> {
        Arc::new(self.drivers.clone())
    }

    /// Never returns. Dropping the future ends the background tasks.
    pub async fn run(&self) {
        let _stop = self.stop.clone().drop_guard();
        self.drivers.remove_slices_of_absent_drivers().await;
        std::future::pending().await
    }

    /// Whether the pod has claims that must be unprepared.
    pub(crate) fn is_used_by(&self, pod_uid: &str) -> bool {
        !self.claims.of_pod(pod_uid).is_empty()
    }

    /// Prepares all claims of the pod, also those that no container names. It may be repeated and cancelled.
    pub async fn prepare(&self, pod: &Pod) -> Result<(), Error> {
        let claims = self.fetch_claims(pod).await?;
        if claims.is_empty() {
            return Ok(());
        }
        // A claim whose driver is absent is not recorded, or its pod could not be deleted.
        let records: Vec<_> = claims.iter().map(ClaimRecord::new).collect();
        self.batches(&records)?;
        let _lock = self.claims.lock(&records).await;
        let unprepared = self.claims.add_pod(pod.uid(), &claims)?;
        let calls = self.batches(&unprepared)?.into_iter().map(|(instance, batch)| async move {
            let devices = instance.prepare(batch).await.map_err(|source| failure(&instance, source))?;
            Ok::<_, Error>((instance.driver.clone(), devices))
        });
        let devices = join_all(calls).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        if !devices.is_empty() {
            self.claims.set_prepared(&claims, devices)?;
        }
        Ok(())
    }

    /// Ends the pod's use of its claims, and unprepares those that no other pod uses. It returns when that has succeeded,
    /// and reports each failed attempt.
    pub(crate) async fn unprepare(&self, pod_uid: &str, report: impl Fn(Error)) {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        while let Err(error) = self.try_unprepare(pod_uid).await {
            report(error);
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Unprepares in the background for the pods that disappeared without a trace while the kubelet was down.
    pub(crate) fn unprepare_orphans(self: &Arc<Self>, is_known: impl Fn(&str) -> bool) {
        for uid in self.claims.pods(|_| true).into_iter().filter(|uid| !is_known(uid)) {
            let manager = self.clone();
            host::task::spawn(self.stop.clone().run_until_cancelled_owned(async move {
                manager.unprepare(&uid, |error| warn!(%error, uid, "cannot unprepare an orphaned pod's claims")).await;
            }));
        }
    }

    /// Each claim is done on its own, so that one failing driver does not keep the others' devices.
    async fn try_unprepare(&self, pod_uid: &str) -> Result<(), Error> {
        let releases = self.claims.of_pod(pod_uid).into_iter().map(|record| self.release(pod_uid, record));
        join_all(releases).await.into_iter().collect()
    }

    async fn release(&self, pod_uid: &str, record: ClaimRecord) -> Result<(), Error> {
        let records = std::slice::from_ref(&record);
        let _lock = self.claims.lock(records).await;
        if self.claims.remove_pod_unless_last(pod_uid, &record)? {
            return Ok(());
        }
        for (instance, batch) in self.batches(records)? {
            instance.unprepare(batch).await.map_err(|source| failure(&instance, source))?;
        }
        Ok(self.claims.remove(&record)?)
    }

    /// The pod's claims as the API server has them now, each once.
    async fn fetch_claims(&self, pod: &Pod) -> Result<Vec<ResourceClaim>, Error> {
        for entry in &pod.spec.resource_claims {
            claim_of(pod, entry)?;
        }
        let mut claims: Vec<ResourceClaim> = Vec::new();
        for reference in claims_of(pod).collect::<Vec<_>>() {
            let name = reference.name.clone();
            let fetched = self.client.api::<ResourceClaim>().get(pod.namespace(), &name).await;
            let claim = fetched.map_err(|source| Error::Fetch { claim: name.clone(), source })?;
            reference.check_owner(pod, &claim)?;
            if claim.status.allocation.is_none() || !is_reserved_for(&claim, pod) {
                return Err(Error::NotReserved { pod: pod.metadata.name.clone(), claim: name });
            }
            if claims.iter().all(|known| known.name() != claim.name()) {
                claims.push(claim);
            }
        }
        Ok(claims)
    }

    /// The claims for each of their drivers.
    fn batches(&self, records: &[ClaimRecord]) -> Result<Vec<(Arc<Instance>, Vec<api::Claim>)>, Error> {
        let mut by_driver: BTreeMap<&str, Vec<api::Claim>> = BTreeMap::new();
        for record in records {
            for driver in record.drivers.keys() {
                let namespace = record.namespace.clone();
                let uid = record.uid.clone();
                let name = record.name.clone();
                by_driver.entry(driver).or_default().push(api::Claim { namespace, uid, name });
            }
        }
        let with_instance = |(driver, batch): (&str, _)| {
            Ok((self.drivers.instance(driver).ok_or_else(|| Error::NotRegistered(driver.into()))?, batch))
        };
        by_driver.into_iter().map(with_instance).collect()
    }
}

fn failure(instance: &Instance, source: DriverError) -> Error {
    Error::Driver { driver: instance.driver.clone(), source }
}
