//! What a full store still takes.
//!
//! | write | |
//! |---|---|
//! | an update that does not grow the object | taken |
//! | a component's update of a subresource, such as a pod's final status | taken: each object has a bounded status |
//! | another small growth, a new Lease, what a node needs to join, a component's new cluster-scoped object | taken from the namespace's reserve |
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
            self.renew();
            return Ok(());
        }
        if write.is_bounded() || self.take(write, quota) { Ok(()) } else { Err(full(live, quota)) }
    }

    pub(super) fn renew(&mut self) {
        if self.taken > 0 {
            *self = Reserve::default();
        }
    }

    /// Returns false if the reserve is not for this write, or is used up.
    pub(super) fn take(&mut self, write: &Write<'_>, quota: u64) -> bool {
        let growth = write.growth();
        // A node renews its certificate with a new CertificateSigningRequest.
        let may_create = matches!(write.target, Target::Lease | Target::Join)
            || write.writer == Writer::Component && write.namespace.is_empty();
        let taken = self.by_namespace.get(write.namespace).unwrap_or(&0) + growth;
        if write.old_bytes.is_none() && !may_create
            || growth > GROWTH_BYTES_MAX
            || taken > quota / NAMESPACE_DIVISOR
            || self.taken + growth > quota / WHOLE_DIVISOR
        {
            return false;
        }
        self.taken += growth;
        self.by_namespace.insert(write.namespace.to_owned(), taken);
        true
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
