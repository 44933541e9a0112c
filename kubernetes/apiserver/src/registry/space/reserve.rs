//! What a full store still takes.
//!
//! | write | |
//! |---|---|
//! | an update that does not grow the object | taken |
//! | a component's update of a subresource, such as a pod's final status | taken: each object has a bounded status |
//! | another small growth, a new Lease, a component's new cluster-scoped object | taken from the namespace's reserve |
//! | anything else | refused |
//!
//! Deletes, an object's first `deletionTimestamp` and [vital](Write::is_vital) writes are not checked at all.

use std::collections::HashMap;

use super::{Target, Write, Writer};
use crate::api::Status;

/// The most that one write takes from the reserve.
const GROWTH_BYTES_MAX: u64 = 16 << 10;
/// The whole reserve, and a namespace's part of it, as fractions of the quota.
const WHOLE_DIVISOR: u64 = 8;
const NAMESPACE_DIVISOR: u64 = 128;

/// The bytes that were taken since the store last had room.
#[derive(Default)]
pub struct Reserve {
    taken: u64,
    by_namespace: HashMap<String, u64>,
}

impl Reserve {
    pub(super) fn admit(&mut self, write: &Write<'_>, live: u64, quota: u64) -> Result<(), Status> {
        if live < quota {
            if self.taken > 0 {
                *self = Reserve::default();
            }
            return Ok(());
        }
        let growth = write.bytes.saturating_sub(write.old_bytes.unwrap_or(0));
        let is_component = write.writer == Writer::Component;
        if growth == 0 || is_component && write.target == Target::Subresource {
            return Ok(());
        }
        // A node renews its certificate with a new CertificateSigningRequest.
        let may_create = write.target == Target::Lease || is_component && write.namespace.is_empty();
        let taken = self.by_namespace.get(write.namespace).unwrap_or(&0) + growth;
        if write.old_bytes.is_none() && !may_create
            || growth > GROWTH_BYTES_MAX
            || taken > quota / NAMESPACE_DIVISOR
            || self.taken + growth > quota / WHOLE_DIVISOR
        {
            return Err(full(live, quota));
        }
        self.taken += growth;
        self.by_namespace.insert(write.namespace.to_owned(), taken);
        Ok(())
    }
}

/// The code and the first words are upstream's.
fn full(live: u64, quota: u64) -> Status {
    let message = format!(
        "{}: the cluster's objects take {live} bytes, and the quota is {quota}. Delete objects, or restart each server \
         with a higher --store-arg quota-backend-bytes=BYTES",
        client::EtcdError::NoSpace
    );
    Status::new(500, "", message)
}
