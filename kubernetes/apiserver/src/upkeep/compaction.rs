//! Forgets the history that nobody can ask for any more. Several servers share the work by the version of one key, as a
//! stock kube-apiserver does (`storage/etcd3/compact.go`).

use std::sync::Arc;

use client::{Compare, Get, Op, Put, Txn, pb::response_op::Response};
use tracing::warn;

use crate::registry::Registry;

const KEY: &str = "compact_rev_key";

pub async fn run(registry: Arc<Registry>, client: client::Client) {
    let mut seen = Seen::default();
    let pause = registry.config.limits.compaction;
    while !pause.is_zero() {
        tokio::select! {
            () = registry.stopping.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
        if let Err(error) = seen.compact(&client).await {
            warn!(%error, "the history was not compacted");
        }
    }
}

/// What was there at the last round: everything before it is forgotten in this one.
#[derive(Debug, Default, PartialEq, Eq)]
struct Seen {
    /// How often the key was written.
    rounds: i64,
    revision: i64,
}

impl Seen {
    async fn compact(&mut self, client: &client::Client) -> Result<(), client::Error> {
        let txn = Txn::new()
            .when(Compare::version(KEY).equals(self.rounds))
            .then(Op::put(Put::new(KEY, self.revision.to_string())))
            .otherwise(Op::get(Get::key(KEY)));
        let answer = client.txn(txn).await?;
        let newest = answer.header.map_or(0, |header| header.revision);
        if !answer.succeeded {
            // Another server was first.
            let found = answer.responses.into_iter().find_map(|op| match op.response {
                Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
                _ => None,
            });
            *self = Seen { rounds: found.map_or(0, |found| found.version), revision: newest };
            return Ok(());
        }
        let before = std::mem::replace(self, Seen { rounds: self.rounds + 1, revision: newest }).revision;
        if before == 0 {
            return Ok(());
        }
        match client.compact(before, false).await {
            Err(client::Error::Etcd(client::EtcdError::Compacted)) => Ok(()),
            done => done.map(drop),
        }
    }
}
