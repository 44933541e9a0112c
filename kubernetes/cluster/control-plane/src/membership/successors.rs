//! Whether a server gives way to another that was recovered or restored without it.
//!
//! Former members that are a majority among themselves must not come back as a second cluster. But a recovery only
//! assumes that they are lost. If they have served since, they have writes that it lacks, and the operator chooses.

use std::{net::SocketAddr, time::Duration};

use client::Get;
use futures::future::join_all;
use host::files;
use lifecycle::plan::{Meeting, Standing};
use time::OffsetDateTime;

use super::{identity::CLUSTER_KEY, local::LocalMember, peer, protocol};
use crate::halt::Removed;

const NOTE_INTERVAL: Duration = Duration::from_secs(60);

impl LocalMember {
    /// Fails if the cluster has gone on elsewhere. Otherwise it returns the recovered servers that run beside it.
    pub(crate) async fn check_successors(&self) -> Result<Vec<String>, Removed> {
        let own = self.standing();
        let contacts = own.contacts();
        let statuses = join_all(contacts.iter().map(|url| protocol::status(url, self.data_dir()))).await;
        let mut rivals = Vec::new();
        for (url, status) in contacts.into_iter().zip(statuses) {
            let Some(other) = status.map(|status| status.descent_beside(&own.descent)) else { continue };
            match own.meet(url, &other) {
                Meeting::GoOn => {}
                Meeting::Warn => rivals.push(url.clone()),
                Meeting::Replaced => return Err(Removed(format!("this cluster was replaced by a restore on {url}"))),
                Meeting::Recovered if self.has_served_through(other.generation).await => rivals.push(url.clone()),
                Meeting::Recovered => {
                    return Err(Removed(format!("the cluster was recovered at {url} without this server")));
                }
            }
        }
        Ok(rivals)
    }

    fn standing(&self) -> Standing {
        let state = self.state();
        let url = state.recorded_address().map(|address| peer::url(SocketAddr::new(address, self.api_port())));
        Standing {
            descent: state.descent(),
            url: url.unwrap_or_default(),
            others: state.others,
            served_at: self.last_served(),
        }
    }

    /// Whether it ran before `time` and still serves, which the next note would show. Former servers that merely boot
    /// faster than the recovered one have a majority too.
    async fn has_served_through(&self, time: i64) -> bool {
        let ran_before = self.registered_at().is_some_and(|registered| registered <= time);
        ran_before && self.note_if_serving(now().max(time + 1)).await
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
