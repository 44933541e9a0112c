//! The load on a cluster. Each workload uses all API servers.
//!
//! | module | does |
//! |---|---|
//! | [`objects`], [`watches`] | writes, reads, lists and watches a few ConfigMaps, and records the history |
//! | [`services`] | creates and deletes Services, with few addresses and node ports |
//! | [`rollouts`] | rolls a Deployment and a StatefulSet |
//! | [`probes`] | gives the controllers and the scheduler something to do several times a second |

pub mod objects;
pub mod probes;
pub mod rollouts;
pub mod services;
pub mod watches;

use std::{sync::Arc, time::Duration};

use api_client::{Client, Error};
use jepsen::recorder::Recorder;
use tokio_util::sync::CancellationToken;

pub const NAMESPACE: &str = "default";

#[derive(Clone)]
pub struct Load {
    /// The name and a client of each server.
    pub servers: Vec<(String, Client)>,
    pub recorder: Arc<Recorder>,
    pub stop: CancellationToken,
}

impl Load {
    /// Counts round the servers.
    pub fn server(&self, turn: usize) -> &(String, Client) {
        &self.servers[turn % self.servers.len()]
    }

    /// Pauses, and tells whether the load goes on.
    pub async fn goes_on_after(&self, milliseconds: u64) -> bool {
        self.stop.run_until_cancelled(tokio::time::sleep(Duration::from_millis(milliseconds))).await.is_some()
    }
}

/// A request with a deadline.
pub async fn within<T>(milliseconds: u64, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let answer = tokio::time::timeout(Duration::from_millis(milliseconds), request).await;
    answer.map_err(|elapsed| Error::Transport(elapsed.into()))?
}
