//! The leading server's part: it gathers the facts, writes the [`plan`]'s status, and makes the Nodes follow that.

mod drain;
mod plan;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

use api_client::{Cache, Client, Patch, Selection, resource::CUSTOM_RESOURCE_DEFINITIONS};
use api_types::{
    ApiObject as _,
    core::{Node, PersistentVolume},
};
use cluster_config::{data_dir::DataDir, options::window::Window};
use control_plane::{
    components::Leadership,
    membership::{self, servers::Roster},
};
use futures::future::join_all;
use host::{failures::Tracker, supervisor::Supervisor};
use http::Method;
use local_volume::state::Volume;
use serde_json::{Map, json};
use tokio::time::{sleep, timeout};

use self::plan::Facts;
use crate::{
    object::{self, Maintenance, Phase, Status, Step},
    report::{CORDONED, ORDER},
    request::{self, Machine},
    transfer,
};

/// The pause between two looks at a running maintenance. Nothing announces that a server answers again, or that a
/// disruption budget allows an eviction.
const BUSY: Duration = Duration::from_secs(1);
/// The pause between two looks at the clock, for the reboot window.
const IDLE: Duration = Duration::from_secs(60);

/// How long after its window a machine may still be rebooting.
const OVERRUN_SECONDS: i64 = 600;
const READY_TIMEOUT: Duration = Duration::from_secs(3);

struct Controller {
    client: Client,
    data_dir: DataDir,
    window: Option<Window>,
}

pub fn start(
    supervisor: &mut Supervisor,
    leader: &Leadership,
    admin: &Client,
    data_dir: &DataDir,
    window: Option<Window>,
) {
    let shared = (admin.clone().with_user_agent("rudder-maintenance"), data_dir.clone(), window);
    leader.spawn(supervisor, "maintenance", move |term, stop| {
        let (client, data_dir, window) = shared.clone();
        let controller = Controller { client: term.fence(&client), data_dir, window };
        async move {
            let ended = stop.run_until_cancelled(controller.run()).await;
            ended.unwrap_or(Ok(())).map_err(|error| format!("{error:#}"))
        }
    });
}

/// The cluster's machines, and whether each server that has a vote is ready.
pub async fn read_machines(
    data_dir: &DataDir,
    nodes: impl IntoIterator<Item = &Node>,
) -> anyhow::Result<(Vec<Machine>, BTreeMap<String, bool>)> {
    let nodes = Vec::from_iter(nodes);
    let roster = Roster::read(&membership::connect(data_dir)?).await?;
    let mut voters = roster.entries();
    voters.retain(|server| roster.role(server, 0) != Some("learner"));
    let answers = join_all(voters.iter().map(|server| is_ready(data_dir, &server.url))).await;
    let servers = voters.into_iter().map(|server| server.name).zip(answers).collect();
    Ok((nodes.into_iter().map(|node| Machine::of(node, roster.server(node.name()).is_some())).collect(), servers))
}

/// A server that answers may still be cut off from the store's majority, which `/readyz` checks.
async fn is_ready(data_dir: &DataDir, url: &str) -> bool {
    let Ok(client) = transfer::connect(data_dir, url) else { return false };
    matches!(timeout(READY_TIMEOUT, client.request_bytes(Method::GET, "/readyz", None)).await, Ok(Ok(_)))
}

/// Nobody watches a scheduled reboot, so `rudder status` and the notifications get its failure.
fn unattended_failure(last: &Maintenance) -> Option<String> {
    let deadline = last.spec.deadline.filter(|_| !last.spec.cancelled)?;
    let message = &last.status.message;
    match last.status.phase {
        Phase::Succeeded => None,
        Phase::Running => {
            (now() >= deadline + OVERRUN_SECONDS).then(|| format!("the window has closed, and {message}"))
        }
        Phase::Failed | Phase::Cancelled => {
            Some(format!("{message}. `kubectl delete maintenance cluster` clears this"))
        }
    }
}

fn now() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed()
}

impl Controller {
    async fn run(&self) -> anyhow::Result<()> {
        let definitions = self.client.metadata_informer(&CUSTOM_RESOURCE_DEFINITIONS);
        let mut defined = definitions.subscribe();
        definitions.synced().await;
        self.client.informer::<Node>().synced().await;
        let failures = Tracker::new("scheduled reboot");
        let mut watched = None;
        loop {
            if definitions.get("", object::DEFINITION).is_none() {
                watched = None;
            } else if watched.is_none() {
                let cache = Cache::start(self.client.clone(), object::RESOURCE, Selection::all());
                watched = Some((cache.subscribe(), cache));
            }
            // The cache may not have this controller's last write yet.
            let present = if watched.is_some() { Maintenance::read(&self.client).await? } else { None };
            let is_running = present.as_ref().is_some_and(Maintenance::is_running);
            failures.set(Vec::from_iter(present.as_ref().and_then(unattended_failure)));
            self.reconcile(present).await?;
            let changed = async {
                match &mut watched {
                    Some((changes, _)) => drop(changes.recv().await),
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = changed => {}
                () = async { while defined.recv().await.object().name() != object::DEFINITION {} } => {}
                () = sleep(if is_running { BUSY } else { IDLE }), if is_running || self.window.is_some() => {}
            }
        }
    }

    async fn reconcile(&self, present: Option<Maintenance>) -> anyhow::Result<()> {
        let nodes = self.client.informer::<Node>().list("");
        // The Nodes follow only a status that is stored.
        let running = present.as_ref().filter(|present| present.is_running());
        for node in &nodes {
            self.follow(node, running).await?;
        }
        let Some(Maintenance { metadata, spec, status }) = running else {
            return self.schedule(present.as_ref(), &nodes).await;
        };
        let next = plan::next(spec, status, &self.gather(status, &nodes).await?);
        if next == *status {
            return Ok(());
        }
        let patch = Patch::Merge(json!({"status": next})).with_resource_version(&metadata.resource_version);
        match self.client.patch(&object::RESOURCE, "", object::NAME, &patch).await {
            Err(error) if error.is_conflict() || error.is_not_found() => return Ok(()),
            written => drop(written?),
        }
        if next.message != status.message || next.phase != status.phase {
            tracing::info!(phase = ?next.phase, progress = next.progress, "{}: {}", next.action, next.message);
        }
        Ok(())
    }

    async fn gather(&self, status: &Status, nodes: &[Arc<Node>]) -> anyhow::Result<Facts> {
        let (machines, servers) = read_machines(&self.data_dir, nodes.iter().map(AsRef::as_ref)).await?;
        let machines = BTreeMap::from_iter(machines.into_iter().map(|machine| (machine.name.clone(), machine)));
        let mut drains = BTreeMap::new();
        for machine in status.machines.iter().filter(|machine| machine.step == Step::Draining) {
            if nodes.iter().any(|node| node.name() == machine.name && node.spec.unschedulable) {
                drains.insert(machine.name.clone(), drain::evict(&self.client, &machine.name, machine.since).await?);
            }
        }
        let volumes = self.client.informer::<PersistentVolume>();
        volumes.synced().await;
        let mut needed = BTreeMap::new();
        for volume in volumes.list("").iter().filter_map(|stored| Volume::read(stored).ok()) {
            let is_ready = |node: &str| machines.get(node).is_some_and(|machine| machine.is_ready);
            let Some(cause) = volume.degradation(is_ready).filter(|_| volume.is_bound) else { continue };
            for copy in volume.replicas.copies.iter().filter(|copy| copy.is_current) {
                let text = format!("the claim {}/{} needs it, since {cause}", volume.namespace, volume.claim);
                needed.insert(copy.node().to_owned(), text);
            }
        }
        Ok(Facts { machines, servers, needed, drains, now: now() })
    }

    /// Gives the Node its order, and cordons or uncordons it. That also cleans up after a Maintenance that was deleted.
    async fn follow(&self, node: &Node, running: Option<&Maintenance>) -> anyhow::Result<()> {
        let step = running.and_then(|running| running.status.step_of(node.name()));
        let order = running.zip(step).map(|(running, step)| format!("{} {step:?}", running.spec.id));
        let is_down = matches!(step, Some(Step::Draining | Step::Rebooting));
        let mut annotations = Map::new();
        let mut spec = Map::new();
        if node.annotation(ORDER) != order.as_deref() {
            annotations.insert(ORDER.into(), json!(order));
        }
        let is_wrong = if is_down { !node.spec.unschedulable } else { node.annotation(CORDONED).is_some() };
        if is_wrong {
            annotations.insert(CORDONED.into(), json!(is_down.then_some("true")));
            spec.insert("unschedulable".into(), json!(is_down.then_some(true)));
        }
        if annotations.is_empty() {
            return Ok(());
        }
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}, "spec": spec}));
        match self.client.api::<Node>().patch("", node.name(), &patch).await {
            Err(error) if error.is_not_found() => Ok(()),
            // The next pass must see the cordon, to take it back.
            patched => {
                self.client.informer::<Node>().reached(patched?.resource_version()).await;
                Ok(())
            }
        }
    }

    /// Begins a reboot of the machines that need one, if the window is open.
    async fn schedule(&self, last: Option<&Maintenance>, nodes: &[Arc<Node>]) -> anyhow::Result<()> {
        let end_after = |time: i64| self.window.as_ref()?.end_after(time);
        let Some(deadline) = end_after(now()) else { return Ok(()) };
        let may_follow = |last: &Maintenance| {
            let ended = last.status.ended.unwrap_or_default();
            match last.status.phase {
                // The command that shows its progress must see the end.
                Phase::Succeeded => now().abs_diff(ended) >= IDLE.as_secs(),
                // A person must look at a scheduled reboot that has failed.
                Phase::Failed if last.spec.deadline.is_some() => false,
                Phase::Running | Phase::Failed | Phase::Cancelled => end_after(ended) != Some(deadline),
            }
        };
        let is_due = |machine: &Machine| machine.is_ready && machine.needs_reboot();
        if !last.is_none_or(may_follow) || !nodes.iter().any(|node| is_due(&Machine::of(node, false))) {
            return Ok(());
        }
        let (machines, _) = read_machines(&self.data_dir, nodes.iter().map(AsRef::as_ref)).await?;
        let spec = request::reboot(&Vec::from_iter(machines.iter().filter(|machine| is_due(machine))))?;
        Maintenance::begin(&self.client, &object::Spec { deadline: Some(deadline), ..spec }, last).await
    }
}
