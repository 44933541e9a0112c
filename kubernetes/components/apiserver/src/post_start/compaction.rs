//! Compacts the store's history periodically. Servers coordinate through the version of one key, as upstream's do
//! (`storage/etcd3/compact.go`).

use std::sync::Arc;

use client::{Compare, Get, Op, Put, Txn, pb::response_op::Response};
use tracing::warn;

use crate::registry::Registry;

const KEY: &str = "compact_rev_key";

pub async fn run(registry: Arc<Registry>, client: client::Client) {
    let mut compactor = Compactor::default();
    let interval = registry.config.limits.compaction;
    while !interval.is_zero() {
        tokio::select! {
            () = registry.stopping.cancelled() => return,
            // The interval is the setting itself: it determines how much history the store keeps.
            () = tokio::time::sleep(interval) => {}
        }
        if let Err(error) = compactor.compact(&client).await {
            warn!(%error, "failed to compact the store");
        }
    }
}

/// The state observed in the previous round. The next round compacts up to its revision.
#[derive(Debug, Default, PartialEq, Eq)]
struct Compactor {
    /// The version of the compaction key.
    key_version: i64,
    revision: i64,
}

impl Compactor {
    async fn compact(&mut self, client: &client::Client) -> Result<(), client::Error> {
        let txn = Txn::new()
            .when(Compare::version(KEY).equals(self.key_version))
            .then(Op::put(Put::new(KEY, self.revision.to_string())))
            .otherwise(Op::get(Get::key(KEY)));
        let response = client.txn(txn).await?;
        let newest = response.header.map_or(0, |header| header.revision);
        if !response.succeeded {
            // Another server won this round.
            let found = response.responses.into_iter().find_map(|op| match op.response {
                Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
                _ => None,
            });
            *self = Compactor { key_version: found.map_or(0, |found| found.version), revision: newest };
            return Ok(());
        }
        let before =
            std::mem::replace(self, Compactor { key_version: self.key_version + 1, revision: newest }).revision;
        if before == 0 {
            return Ok(());
        }
        match client.compact(before, false).await {
            Err(client::Error::Etcd(client::EtcdError::Compacted)) => Ok(()),
            done => done.map(drop),
        }
    }
}
