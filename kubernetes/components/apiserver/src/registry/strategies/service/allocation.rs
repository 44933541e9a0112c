//! The transaction that writes a Service and commits its IPs and node ports.
//!
//! ```text
//!  if   the Service is as it was read, its reserved IPAddresses are unchanged, and so is the port bitmap
//!  then write the Service and the bitmap
//! ```
//!
//! So a reservation may be released at any time, even while the outcome of the write is unknown: either the Service
//! has the address and [`addresses::release`] leaves it, or the write can no longer succeed.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use tokio::task::JoinHandle;
use tracing::warn;

use super::{
    addresses::{self, Parent},
    ports::Bitmap,
};
use crate::{
    api::Status,
    registry::{Registry, WriteContext},
    storage::{At, Companion, Outcome, Stored},
};

/// The IPs and ports that one write of a Service adds and removes. If it is dropped, for example on a timeout or a
/// client disconnect, the IPs that the Service does not use are released in the background.
pub struct Allocation {
    registry: Arc<Registry>,
    parent: Parent,
    is_dry_run: bool,
    /// Each IP comes with the transaction condition that it is still reserved.
    pub(super) new_addresses: Vec<(IpAddr, Companion)>,
    pub(super) new_ports: Vec<u16>,
    pub(super) old_addresses: Vec<IpAddr>,
    pub(super) old_ports: Vec<u16>,
    is_written: AtomicBool,
}

impl Allocation {
    pub(super) fn new(call: &WriteContext<'_>) -> Allocation {
        Allocation {
            registry: call.registry.clone(),
            parent: Parent { namespace: call.namespace.to_owned(), name: call.name.to_owned() },
            is_dry_run: call.options.dry_run,
            new_addresses: Vec::new(),
            new_ports: Vec::new(),
            old_addresses: Vec::new(),
            old_ports: Vec::new(),
            is_written: AtomicBool::new(false),
        }
    }

    pub(super) fn parent(&self) -> &Parent {
        &self.parent
    }

    /// Writes the Service, or deletes it if `value` is `None`. If another Service has taken one of the IPs or ports,
    /// the outcome is `Lost` although the Service is unchanged, and the caller retries.
    pub async fn write(&self, current: Option<&Stored>, value: Option<Bytes>) -> Result<Outcome, Status> {
        let storage = &self.registry.storage;
        let path = self.parent.key(&self.registry);
        let key = Bytes::from(path.clone());
        let revision = current.map_or(0, |current| current.revision);
        let has_ports = !self.new_ports.is_empty() || !self.old_ports.is_empty();
        let mut tried = None;
        loop {
            let mut companions: Vec<Companion> = self.new_addresses.iter().map(|(_, it)| it.clone()).collect();
            if has_ports {
                let mut bitmap = Bitmap::read(&self.registry, At::Newest).await?;
                // With the same bitmap as last time, an address must have failed the transaction.
                let is_address_lost = tried.replace(bitmap.revision) == Some(bitmap.revision);
                if is_address_lost || !self.new_ports.iter().all(|port| bitmap.ports.insert(*port)) {
                    return Ok(Outcome::Lost(storage.get(&path, At::Newest).await?.0));
                }
                bitmap.ports.retain(|port| !self.old_ports.contains(port));
                companions.push(bitmap.to_write());
            }
            match storage.write_with(&key, revision, value.clone(), &companions).await? {
                Outcome::Lost(found) if has_ports && found.as_ref().map_or(0, |it| it.revision) == revision => {}
                outcome => {
                    self.is_written.store(matches!(outcome, Outcome::Done(_)), Ordering::Relaxed);
                    return Ok(outcome);
                }
            }
        }
    }

    /// Waits until the addresses that the Service does not have are released.
    pub async fn finish(mut self) {
        if let Some(releasing) = self.release_unused() {
            let _ = releasing.await;
        }
    }

    /// Releases the unused IPs in a separate task, which outlives a cancelled request.
    fn release_unused(&mut self) -> Option<JoinHandle<()>> {
        let mut addresses = std::mem::take(&mut self.old_addresses);
        let reserved = std::mem::take(&mut self.new_addresses);
        if !*self.is_written.get_mut() {
            addresses.extend(reserved.into_iter().map(|(address, _)| address));
        }
        if addresses.is_empty() || self.is_dry_run {
            return None;
        }
        let registry = self.registry.clone();
        let parent = self.parent.clone();
        Some(tokio::runtime::Handle::try_current().ok()?.spawn(async move {
            for address in addresses {
                if let Err(status) = addresses::release(&registry, address, &parent).await {
                    warn!(%status, %address, "a Service's address stays allocated until the next repair");
                }
            }
        }))
    }
}

impl Drop for Allocation {
    fn drop(&mut self) {
        self.release_unused();
    }
}
