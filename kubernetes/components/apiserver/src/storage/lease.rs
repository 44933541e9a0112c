//! Shared leases for objects with a TTL. One lease per event would cost the store more than the events themselves.

use bytes::Bytes;
use client::{Client, Compare, Get, Keys, LeaseId, Op, Put, Result, Txn};
use tokio::{sync::Mutex, time::Instant};

use super::{after, next_key};

/// How long, and for how many objects, a lease is reused. Both are upstream's defaults.
const REUSE_SECONDS: i64 = 60;
const OBJECTS_MAX: u32 = 1000;
const KEYS_PER_PAGE: i64 = 500;

#[derive(Debug, Default)]
pub struct Shared(Mutex<Option<Current>>);

#[derive(Debug, Clone, Copy)]
struct Current {
    id: LeaseId,
    ttl_seconds: i64,
    until: Instant,
    objects: u32,
}

impl Shared {
    /// Returns a lease that expires shortly after `ttl_seconds`.
    pub async fn of(&self, client: &Client, ttl_seconds: i64) -> Result<LeaseId> {
        let mut current = self.0.lock().await;
        if let Some(lease) = current.as_mut()
            && lease.ttl_seconds == ttl_seconds
            && lease.objects < OBJECTS_MAX
            && Instant::now() < lease.until
        {
            lease.objects += 1;
            return Ok(lease.id);
        }
        let reuse_seconds = REUSE_SECONDS.min((ttl_seconds / 20).max(1));
        let granted = client.lease_grant(ttl_seconds + reuse_seconds, LeaseId(0)).await?;
        let until = Instant::now() + std::time::Duration::from_secs(reuse_seconds as u64);
        *current = Some(Current { id: LeaseId(granted.id), ttl_seconds, until, objects: 1 });
        Ok(LeaseId(granted.id))
    }
}

/// Detaches the keys under `prefix` from their leases, so that they do not expire. Their values stay as they are.
pub async fn detach_leases(client: &Client, prefix: &str) -> Result<()> {
    let mut start = Bytes::from(prefix.to_owned());
    loop {
        let page = client.get(Get::new(Keys::range(start, Bytes::from(after(prefix)))).limit(KEYS_PER_PAGE)).await?;
        for kv in page.kvs.iter().filter(|kv| kv.lease != 0) {
            let exists = Compare::create_revision(kv.key.clone()).equals(kv.create_revision);
            let detach = Op::put(Put::new(kv.key.clone(), Bytes::new()).ignore_value());
            client.txn(Txn::new().when(exists).then(detach)).await?;
        }
        match page.kvs.last() {
            Some(last) if page.more => start = next_key(&last.key),
            _ => return Ok(()),
        }
    }
}
