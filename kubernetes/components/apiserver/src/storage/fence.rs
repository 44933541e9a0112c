//! Fencing: a leader's write commits only if its Lease is still its own, which the same transaction checks.
//!
//! A check by the leader itself is not enough: it may be frozen after the check, or its write may be delayed.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering},
};

use client::{Compare, Get, Op, Txn, pb};
use futures::future::BoxFuture;
use schema::{Object, ObjectExt};
use tokio_util::sync::CancellationToken;

use super::{At, Storage, Stored, failure, range_results, value};
use crate::api::Status;

tokio::task_local! {
    /// The fence of the request that this task serves. One request may write several objects, such as a quota.
    static CURRENT: Guard;
}

/// One term of a leader. In the extensions of an in-process request, it makes every write of that request fail once the
/// Lease has been deleted, released or acquired again.
#[derive(Debug, Clone)]
pub struct Fence(Arc<Term>);

#[derive(Debug)]
struct Term {
    /// The Lease's key, below the store's prefix.
    path: String,
    holder: String,
    acquire_time: String,
    /// The last revision at which the Lease was seen in this term. Each renewal changes it.
    revision: AtomicI64,
    refused: CancellationToken,
}

impl Fence {
    /// `lease` is the Lease as the API server returned it to the new holder.
    pub fn new(lease: &Object) -> Fence {
        Fence(Arc::new(Term {
            path: format!("leases/{}/{}", lease.namespace(), lease.name()),
            holder: lease.text("/spec/holderIdentity").to_owned(),
            acquire_time: lease.text("/spec/acquireTime").to_owned(),
            revision: AtomicI64::new(lease.resource_version().parse().unwrap_or(-1)),
            refused: CancellationToken::new(),
        }))
    }

    /// Whether a version of the Lease belongs to this term.
    pub fn is_held(&self, lease: &Object) -> bool {
        lease.text("/spec/holderIdentity") == self.0.holder && lease.text("/spec/acquireTime") == self.0.acquire_time
    }

    /// Waits until a write has been refused.
    pub async fn refused(&self) {
        self.0.refused.cancelled().await;
    }

    /// Applies the fence to all writes of `request`.
    pub(crate) fn around<F: Future>(self, storage: &Storage, request: F) -> impl Future<Output = F::Output> + use<F> {
        let leases = storage.scoped(Some(&storage.key("leases/")), None);
        CURRENT.scope(Guard { fence: self, leases }, request)
    }

    /// Keeps `work` under the current request's fence, if it has one, on whichever thread it is polled.
    pub(crate) fn inherited<F: Future + Send + 'static>(work: F) -> BoxFuture<'static, F::Output> {
        match CURRENT.try_with(Guard::clone) {
            Ok(guard) => Box::pin(CURRENT.scope(guard, work)),
            Err(_) => Box::pin(work),
        }
    }

    fn check(&self, found: Option<Stored>) -> Result<(), Status> {
        let is_held = |found: &Stored| value::decode(&found.value, found.revision).is_some_and(|it| self.is_held(&it));
        let Some(found) = found.filter(is_held) else {
            self.0.refused.cancel();
            return Err(Status::new(403, "Forbidden", format!("{} no longer holds {}", self.0.holder, self.0.path)));
        };
        self.0.revision.fetch_max(found.revision, Ordering::Relaxed);
        Ok(())
    }
}

#[derive(Clone)]
struct Guard {
    fence: Fence,
    /// The storage of Leases, which may be another store than that of the write.
    leases: Storage,
}

/// Commits a transaction, under the current request's fence if it has one.
pub(super) async fn commit(storage: &Storage, txn: Txn) -> Result<pb::TxnResponse, Status> {
    match CURRENT.try_with(Guard::clone) {
        Ok(guard) => Box::pin(guard.commit(storage, txn)).await,
        Err(_) => storage.client.txn(txn).await.map_err(failure),
    }
}

impl Guard {
    async fn commit(self, storage: &Storage, txn: Txn) -> Result<pb::TxnResponse, Status> {
        let Guard { fence, leases } = self;
        let key = leases.key(&fence.0.path);
        if !leases.shares_store_with(storage) {
            // No transaction spans two stores.
            fence.check(leases.get(&key, At::Newest).await?.0)?;
            return storage.client.txn(txn).await.map_err(failure);
        }
        loop {
            let revision = fence.0.revision.load(Ordering::Relaxed);
            let fenced = txn
                .clone()
                .when(Compare::mod_revision(key.clone()).equals(revision))
                .otherwise(Op::get(Get::key(key.clone())));
            let mut response = storage.client.txn(fenced).await.map_err(failure)?;
            if response.succeeded {
                return Ok(response);
            }
            let responses = response.responses.pop().into_iter().collect();
            let lease = range_results(pb::TxnResponse { responses, ..Default::default() }).next();
            if lease.as_ref().is_some_and(|lease| lease.mod_revision == revision) {
                return Ok(response);
            }
            fence.check(leases.decode_one(lease).await?)?;
        }
    }
}
