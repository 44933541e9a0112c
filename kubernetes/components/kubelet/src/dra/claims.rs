//! The claims that pods on this node use. Every change is in the checkpoint before it takes effect.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io,
    path::{Path, PathBuf},
};

use api_client::Key;
use api_types::{
    ApiObject, List,
    resource::{DeviceRequestAllocationResult, ResourceClaim},
};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    Error,
    checkpoint::{self, ClaimRecord, DriverRecord, Empty, PreparedDevice},
};

type Records = BTreeMap<Key, ClaimRecord>;
/// What one driver has prepared, by the claims' uids.
pub type PreparedDevices = HashMap<String, Vec<PreparedDevice>>;

pub struct Claims {
    path: PathBuf,
    records: Mutex<Records>,
    /// The claims that are being prepared or unprepared.
    locked: watch::Sender<BTreeSet<Key>>,
}

pub struct ClaimsLock<'a> {
    claims: &'a Claims,
    keys: BTreeSet<Key>,
}

impl Drop for ClaimsLock<'_> {
    fn drop(&mut self) {
        self.claims.locked.send_modify(|locked| locked.retain(|key| !self.keys.contains(key)));
    }
}

fn key(record: &ClaimRecord) -> Key {
    Key::new(&record.namespace, &record.name)
}

fn results(claim: &ResourceClaim) -> Option<List<DeviceRequestAllocationResult>> {
    claim.status.allocation.as_ref().map(|allocation| allocation.devices.results.clone())
}

impl Claims {
    pub fn load(root_dir: &Path) -> io::Result<Self> {
        let path = root_dir.join(checkpoint::FILE_NAME);
        let records = checkpoint::read(&path)?.into_iter().map(|record| (key(&record), record)).collect();
        Ok(Self { path, records: Mutex::new(records), locked: watch::Sender::default() })
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<ClaimRecord> {
        self.records.lock().get(&Key::new(namespace, name)).cloned()
    }

    pub fn of_pod(&self, pod_uid: &str) -> Vec<ClaimRecord> {
        self.records.lock().values().filter(|record| record.pods.contains_key(pod_uid)).cloned().collect()
    }

    /// The uids of the pods that use a matching claim.
    pub fn pods(&self, matches: impl Fn(&ClaimRecord) -> bool) -> BTreeSet<String> {
        self.records.lock().values().filter(|record| matches(record)).flat_map(|own| own.pods.keys().cloned()).collect()
    }

    /// Takes all of the claims at once, so two pods cannot each hold one that the other waits for.
    pub async fn lock(&self, records: &[ClaimRecord]) -> ClaimsLock<'_> {
        let keys: BTreeSet<_> = records.iter().map(key).collect();
        let take = |locked: &mut BTreeSet<Key>| {
            let is_free = locked.is_disjoint(&keys);
            if is_free {
                locked.extend(keys.iter().cloned());
            }
            is_free
        };
        let mut changes = self.locked.subscribe();
        while !self.locked.send_if_modified(take) {
            let _ = changes.changed().await;
        }
        ClaimsLock { claims: self, keys }
    }

    /// Records that the pod uses the claims, and returns those that still have to be prepared.
    pub fn add_pod(&self, pod_uid: &str, claims: &[ResourceClaim]) -> Result<Vec<ClaimRecord>, Error> {
        self.change(|records| {
            let mut unprepared = Vec::new();
            for claim in claims {
                let new = ClaimRecord::new(claim);
                let record = records.entry(key(&new)).or_insert_with(|| new.clone());
                if record.uid != claim.uid() {
                    return Err(Error::OldClaim { claim: record.name.clone(), uid: record.uid.clone() });
                }
                let has_changed = record.prepared.is_some() && record.prepared != results(claim);
                if has_changed || !record.drivers.keys().eq(new.drivers.keys()) {
                    return Err(Error::OldAllocation(record.name.clone()));
                }
                record.pods.insert(pod_uid.into(), Empty {});
                if record.prepared.is_none() {
                    unprepared.push(new);
                }
            }
            Ok(unprepared)
        })
    }

    /// `devices` has the responses by driver.
    pub fn set_prepared(
        &self,
        claims: &[ResourceClaim],
        mut devices: Vec<(String, PreparedDevices)>,
    ) -> io::Result<()> {
        self.change(|records| {
            for claim in claims {
                let Some(record) = records.get_mut(&Key::from_object(claim)) else { continue };
                record.prepared = results(claim);
                for (driver, of_claims) in &mut devices {
                    if let Some(devices) = of_claims.remove(claim.uid()) {
                        record.drivers.insert(driver.clone(), DriverRecord { devices });
                    }
                }
            }
            Ok(())
        })
    }

    /// Returns whether the pod no longer uses the claim. The last pod stays until the claim is unprepared. That may fail
    /// halfway, so a new pod has to prepare it again.
    pub fn remove_pod_unless_last(&self, pod_uid: &str, claim: &ClaimRecord) -> io::Result<bool> {
        let key = key(claim);
        match self.records.lock().get_mut(&key).filter(|record| record.pods.contains_key(pod_uid)) {
            None => return Ok(true),
            Some(record) if record.pods.len() == 1 => {
                record.prepared = None;
                return Ok(false);
            }
            Some(_) => {}
        }
        self.change(|records| Ok(records.get_mut(&key).is_some_and(|record| record.pods.remove(pod_uid).is_some())))
    }

    pub fn remove(&self, claim: &ClaimRecord) -> io::Result<()> {
        self.change(|records| Ok(records.remove(&key(claim)))).map(drop)
    }

    fn change<T, E: From<io::Error>>(&self, change: impl FnOnce(&mut Records) -> Result<T, E>) -> Result<T, E> {
        let mut records = self.records.lock();
        let mut next = records.clone();
        let result = change(&mut next)?;
        checkpoint::write(&self.path, next.values().cloned().collect())?;
        *records = next;
        Ok(result)
    }
}
