//! The repair loop: reconciles the IPAddress objects and the node port bitmap with the Services.
//!
//! They diverge after a crash during a write, the deletion of an IPAddress, a restore or a migration. An upstream
//! kube-apiserver on the same store allocates before it writes a Service and does not check again, so an apparent leak
//! is released only after the request timeout has passed.

use std::{
    collections::{BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use futures::StreamExt;
use schema::{Object, ObjectExt, time};
use tokio::time::Instant;
use tracing::warn;

use super::{
    addresses::{self, Parent},
    addresses_of,
    ports::Bitmap,
    ports_of,
};
use crate::{
    api::Status,
    loopback::{Change, View},
    registry::{Registry, loopback::LoopbackClient},
    storage::{At, Cursor, Outcome, Projection, Stored},
};

/// The state kept between repairs.
#[derive(Default)]
pub struct Repair {
    /// When each allocated port was first seen without a Service, in an unbroken run of repairs.
    unused_ports: HashMap<u16, Instant>,
}

/// The IPs and ports that Services use at one revision.
#[derive(Default)]
struct Used {
    addresses: HashMap<IpAddr, Parent>,
    ports: BTreeSet<u16>,
    revision: i64,
}

impl Repair {
    /// The time between repairs.
    pub fn interval(registry: &Registry) -> Duration {
        registry.config.limits.request.clamp(Duration::from_secs(1), Duration::from_secs(60))
    }

    pub async fn run(&mut self, registry: &Arc<Registry>) -> Result<(), Status> {
        let used = used(registry).await?;
        self.ports(registry, &used).await?;
        repair_addresses(registry, used.addresses).await
    }

    async fn ports(&mut self, registry: &Registry, used: &Used) -> Result<(), Status> {
        let mut bitmap = Bitmap::read(registry, At::Exactly(used.revision)).await?;
        let unused = bitmap.ports.difference(&used.ports);
        self.unused_ports =
            unused.map(|port| (*port, self.unused_ports.get(port).copied().unwrap_or_else(Instant::now))).collect();
        let is_leaked = |since: &Instant| since.elapsed() > registry.config.limits.request.saturating_mul(2);
        let mut leaked: Vec<u16> =
            self.unused_ports.iter().filter(|(_, since)| is_leaked(since)).map(|(port, _)| *port).collect();
        let missing: Vec<u16> = used.ports.difference(&bitmap.ports).copied().filter(|it| bitmap.covers(*it)).collect();
        while !missing.is_empty() || !leaked.is_empty() {
            bitmap.ports.extend(&missing);
            bitmap.ports.retain(|port| !leaked.contains(port));
            let write = bitmap.to_write();
            if let Outcome::Done(_) = registry.storage.write_with(&write.key, write.revision, write.value, &[]).await? {
                warn!(?missing, ?leaked, "node port allocations were repaired");
                self.unused_ports.retain(|port, _| !leaked.contains(port));
                break;
            }
            // Another server may have released and reallocated a leaked port. Setting a bit is always safe.
            leaked.clear();
            bitmap = Bitmap::read(registry, At::Newest).await?;
        }
        Ok(())
    }
}

fn read(fields: &Projection, stored: &Stored) -> Result<Object, Status> {
    let unreadable = || Status::internal(&format!("{} cannot be read", String::from_utf8_lossy(&stored.key)));
    fields.read(&stored.value).ok_or_else(unreadable)
}

async fn used(registry: &Registry) -> Result<Used, Status> {
    let services = addresses::services(registry)?;
    let mut cursor = Cursor::below(registry.storage.clone(), services.prefix(""), At::Newest);
    let mut used = Used::default();
    let fields = Projection::of(["/metadata/name", "/metadata/namespace", "/spec"]);
    while !cursor.is_over() {
        for stored in cursor.next().await? {
            let service = read(&fields, &stored)?;
            let parent = Parent { namespace: service.namespace().to_owned(), name: service.name().to_owned() };
            for address in addresses_of(&service) {
                if let Some(other) = used.addresses.insert(address, parent.clone()) {
                    warn!(%address, "the Services {other} and {parent} have the same address; recreate one of them");
                }
            }
            used.ports.extend(ports_of(&service));
        }
    }
    Ok(Used { revision: cursor.revision(), ..used })
}

/// `used` is only a hint: each change checks the Service again in its transaction.
async fn repair_addresses(registry: &Arc<Registry>, mut used: HashMap<IpAddr, Parent>) -> Result<(), Status> {
    let resource = addresses::resource(registry)?;
    let fields = Projection::of(["/metadata/name", "/metadata/creationTimestamp", "/spec"]);
    let mut cursor = Cursor::below(registry.storage.clone(), resource.prefix(""), At::Newest);
    while !cursor.is_over() {
        for stored in cursor.next().await? {
            let object = read(&fields, &stored)?;
            let (Ok(address), Some(parent)) = (object.name().parse(), Parent::of(&object)) else { continue };
            let created = time::parse(object.text("/metadata/creationTimestamp"));
            let is_recent = created.is_some_and(|created| time::now() - created < registry.config.limits.request);
            match used.get(&address) {
                Some(user) if *user == parent => drop(used.remove(&address)),
                None if is_recent => {}
                _ => addresses::release(registry, address, &parent).await?,
            }
        }
    }
    for (address, parent) in used {
        addresses::restore(registry, address, &parent).await?;
    }
    Ok(())
}

/// Creates a deleted IPAddress again if its Service still has the address.
pub async fn address_deleted(registry: &Registry, object: &Object) {
    if let (Ok(address), Some(parent)) = (object.name().parse(), Parent::of(object))
        && let Err(status) = addresses::restore(registry, address, &parent).await
    {
        warn!(%status, %address, "a deleted IPAddress stays missing until the next repair");
    }
}

/// Calls [`address_deleted`] for deletions by other servers or by cancelled requests, until the server stops.
pub async fn follow_deleted_addresses(loopback: LoopbackClient) {
    let mut changes = loopback.watch_fields("networking.k8s.io", "ipaddresses", &["/metadata/name", "/spec/parentRef"]);
    while let Some(change) = changes.next().await {
        if let Change::Deleted(object) = change {
            address_deleted(&loopback.0, &object).await;
        }
    }
}
