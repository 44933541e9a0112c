//! A joining server's way from learner to voter. Each step can be repeated, and an attempt that fails is taken back.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context as _, ensure};
use client::Get;
use node_agent::node::Node;
use terminal::progress::Step;
use tokio::time::{Instant, sleep};

use super::{
    identity,
    local::{LocalMember, POLL_INTERVAL},
    protocol::{Admission, Candidate, Removal},
    servers::{self, Server},
    state::Stage,
};
use crate::transient::wait_for_server;

/// A snapshot of a large store shows no progress until it has arrived whole.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
const CONTACT_TIMEOUT: Duration = Duration::from_secs(60);

impl LocalMember {
    /// Has a joining server added to the cluster. Returns the learner that its store must be started as, unless the
    /// store of an interrupted attempt goes on.
    pub async fn enroll(&self, node: &Node) -> anyhow::Result<Option<Admission>> {
        let state = self.state();
        let Stage::Joining { replace } = state.stage else { return Ok(None) };
        let member = state.member.filter(|_| self.data_dir().has_store());
        let api = SocketAddr::new(node.address, self.api_port());
        let candidate = Candidate { name: self.name().to_owned(), api, peer: state.peer, replace, member };
        let admit = || async { self.other_server().await?.call::<Admission>("admit", &candidate).await };
        let admitted = if member.is_some() { admit().await } else { wait_for_server(admit).await };
        match admitted {
            Ok(admission) if state.external.is_some() || Some(admission.member) == member => Ok(None),
            Ok(admission) => {
                identity::set_store_aside(self.data_dir())?;
                self.update(|state| state.member = Some(admission.member))?;
                Ok(Some(admission))
            }
            // If this member was promoted already, the others may have no majority until it runs.
            Err(error) if member.is_some() => {
                tracing::warn!("continuing the interrupted join: {error:#}");
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Waits until the learner has the cluster's data, and has it promoted.
    pub(super) async fn catch_up(&self) -> anyhow::Result<()> {
        let _step = Step::begin("Copying the cluster's store");
        let began = Instant::now();
        let member = self.state().member.context("the join has no member")?;
        // A learner cannot read linearizably. It has caught up when it has applied its own record, which was written
        // when it was admitted.
        let is_own = |(_, server): &(String, Server)| server.member == Some(member);
        loop {
            let get = Get::prefix(servers::PREFIX).serializable();
            let records = servers::read_prefix(self.store(), get, servers::PREFIX).await.unwrap_or_default();
            let status = self.status().await?;
            if records.iter().any(is_own) && status.leader != 0 {
                break;
            }
            let limit = if status.raft_term == 0 { CONTACT_TIMEOUT } else { CATCH_UP_TIMEOUT };
            ensure!(began.elapsed() < limit, "the store's leader does not reach this machine's --peer-port");
            sleep(POLL_INTERVAL).await;
        }
        if self.status().await?.is_learner {
            wait_for_server(|| async { self.other_server().await?.call::<()>("promote", &member).await }).await?;
        }
        Ok(())
    }

    /// Ends the join. From now on this server stays a member when it stops.
    pub fn confirm(&self) -> anyhow::Result<()> {
        let state = self.state();
        if !state.is_joining() {
            return Ok(());
        }
        if state.external.is_none() && state.others.len() == 1 {
            tracing::warn!("a cluster of two servers stops when either fails: add a third");
        }
        self.update(|state| state.stage = Stage::Member)
    }

    /// Takes back an unfinished join, while this member still runs and counts towards the majority.
    pub async fn withdraw(&self) {
        let state = self.state();
        if !state.is_joining() || state.external.is_none() && state.member.is_none() {
            return;
        }
        let removal = Removal { name: self.name().to_owned(), member: state.member };
        let removed = async { self.other_server().await?.call::<()>("remove", &removal).await };
        match removed.await {
            Ok(()) => tracing::info!("the join is taken back, and can be repeated"),
            Err(error) => tracing::error!(
                "the join could not be taken back: repeat it, or run `rudder member remove {}` on a server: {error:#}",
                self.name()
            ),
        }
    }
}
