//! Whether a server gives way to another that was recovered or restored without it.
//!
//! Former members that are a majority among themselves must not come back as a second cluster. But a recovery only
//! assumes that they are lost. If they have served since, they have writes that it lacks, and the operator chooses.

use std::time::Duration;

use client::Get;
use futures::future::join_all;
use host::files;
use lifecycle::lineage::Relation;
use time::OffsetDateTime;

use super::{identity::CLUSTER_KEY, local::LocalMember, protocol};
use crate::halt::Removed;

const NOTE_INTERVAL: Duration = Duration::from_secs(60);

impl LocalMember {
    /// Fails if the cluster has gone on elsewhere. Otherwise it returns the recovered servers that run beside it.
    pub async fn check_successors(&self) -> Result<Vec<String>, Removed> {
        let state = self.state();
        let mut rivals = Vec::new();
        let statuses = join_all(state.others.iter().map(|url| protocol::status(url, self.data_dir()))).await;
        for (url, status) in state.others.iter().zip(statuses) {
            match status.map(|status| status.relation_to(&state)) {
                None | Some(Relation::Peer | Relation::Separate) => {}
                Some(Relation::Replacement) => {
                    return Err(Removed(format!("this cluster was replaced by a restore on {url}")));
                }
                Some(relation @ Relation::Recovered { at }) => {
                    // Former servers that merely boot faster than the recovered one have a majority too.
                    let ran_before = self.registered_at().is_some_and(|registered| registered <= at);
                    let has_served_since = !relation.displaces(self.last_served())
                        || (ran_before && self.note_if_serving(now().max(at + 1)).await);
                    if !has_served_since {
                        return Err(Removed(format!("the cluster was recovered at {url} without this server")));
                    }
                    rivals.push(url.clone());
                }
            }
        }
        Ok(rivals)
    }

    /// Keeps evidence for a later start, which may be the first to reach a server that was recovered while cut off.
    pub(super) async fn note_service(&self) -> std::convert::Infallible {
        loop {
            // A timer, because keeping a majority has no event.
            tokio::time::sleep(NOTE_INTERVAL).await;
            if self.state().peer.is_some() {
                self.note_if_serving(now()).await;
            }
        }
    }

    /// Returns whether this server has started and has a majority.
    async fn note_if_serving(&self, time: i64) -> bool {
        let is_serving = self.is_registered() && self.store().get(Get::key(CLUSTER_KEY)).await.is_ok();
        if is_serving {
            let path = self.data_dir().last_served();
            let write = move || files::write(&path, &time.to_string(), 0o600);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
                tracing::warn!(%error, "cannot note that this server has a majority");
            }
        }
        is_serving
    }

    fn last_served(&self) -> Option<i64> {
        std::fs::read_to_string(self.data_dir().last_served()).ok()?.parse().ok()
    }
}

fn now() -> i64 {
    OffsetDateTime::now_utc().unix_timestamp()
}
