//! Keeps a machine from starting beside machines that are more than one release away.
//!
//! | who starts | asks | when |
//! |---|---|---|
//! | a server | the other servers | at its join, and at each start before its store opens |
//! | a server | the workers | at its first start with a version, before its API server starts |
//! | a worker | the servers | at its join, and at each start |

use api_types::core::Node;
use cluster_config::data_dir::DataDir;
use credentials::generation::KeyGeneration;
use futures::{StreamExt as _, future::try_join_all, stream::FuturesUnordered};
use node_agent::{balancer, join::membership::Membership, version};
use version_skew::{Skew, VERSION};

use super::{
    local::LocalMember,
    protocol::{self, Remote, Status},
};

pub(crate) fn check_server(url: &str, status: &Status) -> Result<(), Skew> {
    version_skew::check(&format!("the server at {url}"), &status.version)
}

/// Refuses a worker if servers answer, and all of them are too far away. One forgotten server must not stop the workers.
pub async fn check_for_worker(membership: &Membership, data_dir: &DataDir) -> Result<(), Skew> {
    let ask = async |url: String| {
        let remote = Remote::new(&url, membership.authority.clone(), String::new()).ok()?;
        Some(check_server(&url, &remote.status().await?))
    };
    let mut verdicts: FuturesUnordered<_> = balancer::urls(data_dir, &membership.server).into_iter().map(ask).collect();
    let mut result = Ok(());
    while let Some(verdict) = verdicts.next().await {
        match verdict {
            Some(Ok(())) => return Ok(()),
            Some(refusal) => result = refusal,
            None => {}
        }
    }
    result
}

impl LocalMember {
    /// Asks the other servers for their versions. A trial or a recovered server is of another cluster.
    pub async fn check_server_versions(&self) -> Result<(), Skew> {
        let state = self.state();
        let check = async |url: &String| match protocol::status(url, self.data_dir()).await {
            Some(status) if status.is_peer_of(&state) => check_server(url, &status),
            _ => Ok(()),
        };
        try_join_all(state.others.iter().map(check)).await.map(drop)
    }

    /// Asks the workers for their versions, unless this version has run here before: a worker is not trusted, and must
    /// not keep a server from restarting.
    pub(crate) async fn check_worker_versions(
        &self,
        distant_workers: impl Future<Output = anyhow::Result<Vec<Node>>>,
        current: &KeyGeneration,
    ) -> anyhow::Result<()> {
        let state = self.state();
        if state.version.as_deref() == Some(VERSION) {
            return Ok(());
        }
        // A trial has the Nodes of its original, and none of its workers.
        if !state.descent().is_trial() {
            version::check_workers(&distant_workers.await?, current).await?;
        }
        self.remember(|state| state.version = Some(VERSION.into()));
        Ok(())
    }
}
