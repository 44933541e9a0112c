//! A node's tasks and reports.
//!
//! A poll reads an index of the cache, and then sleeps until one of the node's own volumes changes. A task's repository
//! is opened in the background, so a target that is slow or down delays no poll and no other task.

use std::{collections::HashMap, sync::Arc};

use anyhow::ensure;
use api_types::{ApiObject as _, Str, core::PersistentVolume};
use node_agent::volumes::protocol::{POLL_TIME, Poll, Report, Repository, Task, Tasks, failure_of};
use parking_lot::Mutex;
use target::pause::{PAUSED, PAUSED_CURE, WITHHELD, WITHHELD_FIX};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};

use super::{Endpoint, Node, replicas::replica_nodes};
use crate::{expiry, markers, repositories::Wanted, sets};
use local_volume::{
    generation::Located,
    printable,
    state::{Access, Due, Source, Volume},
    task::{Action, BackedUp, Failure, Outcome},
};

/// How many tasks a node gets at a time.
const TASKS_MAX: usize = 256;

/// The repositories of the tasks that are due.
pub struct Preparations {
    /// For each volume the request, and its repository once that is open.
    by_volume: Mutex<HashMap<String, (String, Option<Repository>)>>,
    /// The schedule has a queue of its own, so that it delays no command.
    scheduled: Semaphore,
    requested: Semaphore,
}

impl Default for Preparations {
    fn default() -> Self {
        Self { by_volume: Mutex::default(), scheduled: Semaphore::new(4), requested: Semaphore::new(8) }
    }
}

/// The index of volumes by the nodes that have a task for them.
fn busy_nodes(object: &PersistentVolume) -> Vec<Str> {
    let Ok(volume) = Volume::read(object) else { return Vec::new() };
    let mut nodes: Vec<&str> = volume.nodes().filter(|node| volume.due(node, 0).is_some()).collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes.into_iter().map(Str::from).collect()
}

/// The index of volumes by the node that they are being restored on.
fn restoring_node(object: &PersistentVolume) -> Vec<Str> {
    let transfer = Volume::read(object).ok().and_then(|volume| volume.transfer);
    transfer
        .iter()
        .filter(|one| matches!(one.source, Source::Backup(_)))
        .map(|one| Str::from(one.to.node.as_str()))
        .collect()
}

fn is_due(volume: &Volume, node: &str, request: &str) -> bool {
    volume.due(node, 0).is_some_and(|due| due.request == request)
}

impl Endpoint {
    /// Wakes the polls that a change of a volume concerns, and forgets the repositories of tasks that are over.
    pub async fn follow_volumes(&self) {
        let mut changes = self.server.volumes.subscribe();
        loop {
            let change = changes.recv().await;
            let name = change.object().name();
            let volume = self.server.cached(name);
            let is_over = |(request, _): &(String, Option<Repository>)| {
                !volume.as_ref().is_some_and(|volume| volume.nodes().any(|node| is_due(volume, node, request)))
            };
            let mut prepared = self.preparations.by_volume.lock();
            if prepared.get(name).is_some_and(is_over) {
                prepared.remove(name);
            }
            drop(prepared);
            let nodes = change.states().flat_map(|object| [busy_nodes(object), replica_nodes(object)].concat());
            nodes.for_each(|node| self.wake(&node));
        }
    }

    pub(super) async fn poll(self: &Arc<Self>, node: &Node, poll: &Poll) -> anyhow::Result<Tasks> {
        let mut changed = node.changed.subscribe();
        let deadline = Instant::now() + POLL_TIME;
        loop {
            let (tasks, lacks_known) = self.tasks(&node.name, poll).await?;
            let is_current = poll.is_current(tasks.iter().map(|task| (task.volume.as_str(), task.request.as_str())));
            // The node would cancel a task that another server has given it, and that this one has yet to prepare.
            // The deadline is the protocol's: it lets the node notice a server that is gone.
            if !(is_current || lacks_known) || timeout_at(deadline, changed.changed()).await.is_err() {
                let objects = self.server.volumes.by_index(restoring_node, &node.name);
                let restoring = objects.iter().map(|object| object.name().to_owned()).collect();
                return Ok(Tasks { tasks, restoring });
            }
        }
    }

    /// The tasks that are ready, and whether one that the node has already is not.
    async fn tasks(self: &Arc<Self>, node: &str, poll: &Poll) -> anyhow::Result<(Vec<Task>, bool)> {
        let objects = self.server.volumes.by_index(busy_nodes, node);
        let trash = self.server.trash.as_secs();
        let volumes = objects.iter().filter_map(|object| Volume::read(object).ok());
        let mut all: Vec<(Due, Volume)> =
            volumes.filter_map(|volume| Some((volume.due(node, trash)?, volume))).collect();
        all.retain(|(due, _)| poll.generations || due.action == Action::BACKUP);
        all.sort_by_cached_key(|(due, volume)| (due.is_scheduled, volume.backups.requested_at, volume.name.clone()));
        all.truncate(TASKS_MAX);
        let mut tasks = Vec::new();
        let mut lacks_known = false;
        // The requests of sets that are not complete yet.
        let mut incomplete = Vec::new();
        let listed: Vec<String> = all.iter().map(|(_, volume)| volume.name.clone()).collect();
        for (due, volume) in all {
            // A partner may have got the request since the index was read.
            let is_awaited = |partner: Volume| {
                sets::is_awaited(&partner, &volume)
                    || (is_due(&partner, node, &due.request) && !listed.contains(&partner.name))
            };
            if volume.partners().filter_map(|name| self.server.cached(name)).any(is_awaited) {
                incomplete.push(due.request.clone());
            }
            let needs_repository = due.action.access() > Access::None;
            let repository = if needs_repository { self.prepared(node, &volume.name, &due) } else { None };
            if needs_repository && repository.is_none() {
                incomplete.push(due.request.clone());
                lacks_known |= poll.known.contains(&(volume.name, due.request));
                continue;
            }
            // A cache that is behind must not repeat a task that changes the node's directory, or keeps pods from it.
            if due.action != Action::BACKUP {
                let current = self.server.current_state(&volume.name).await?;
                if !current.is_some_and(|current| is_due(&current, node, &due.request)) {
                    continue;
                }
            }
            let last = volume.backups.last.as_ref();
            tasks.push(Task {
                pointer: Some(volume.pointer()),
                volume: volume.name,
                directory: volume.directory.into(),
                image: volume.image,
                namespace: volume.namespace,
                claim: volume.claim,
                repository,
                request: due.request,
                action: due.action,
                is_scheduled: due.is_scheduled,
                origin: volume.origin,
                parent: last.map(|last| last.snapshot.clone()),
                rehearses: last
                    .is_some_and(|last| last.doubt.is_some() || (last.is_separate && volume.backups.set.is_some())),
            });
        }
        tasks.retain(|task| {
            let is_known = || poll.known.contains(&(task.volume.clone(), task.request.clone()));
            task.action != Action::BACKUP || !incomplete.contains(&task.request) || is_known()
        });
        Ok((tasks, lacks_known))
    }

    /// The repository of a task. If it is not open yet, the node is woken when it is.
    fn prepared(self: &Arc<Self>, node: &str, volume: &str, due: &Due) -> Option<Repository> {
        let mut prepared = self.preparations.by_volume.lock();
        if let Some((_, repository)) = prepared.get(volume).filter(|(request, _)| *request == due.request) {
            return repository.clone();
        }
        prepared.insert(volume.to_owned(), (due.request.clone(), None));
        host::task::spawn(self.clone().prepare(node.to_owned(), volume.to_owned(), due.clone()));
        None
    }

    async fn prepare(self: Arc<Self>, node: String, volume: String, due: Due) {
        let queue = if due.is_scheduled { &self.preparations.scheduled } else { &self.preparations.requested };
        let _turn = queue.acquire().await;
        let repository = match self.open(&node, &volume, &due).await {
            Ok(repository) => repository,
            Err(error) => {
                let outcome = Outcome::Failed { error: format!("{error:#}"), kind: failure_of(&error) };
                let report = Report { volume: volume.clone(), request: due.request.clone(), outcome };
                if let Err(unrecorded) = self.report(&node, &report).await {
                    tracing::warn!(volume, "a task failed ({error:#}), and that was not recorded: {unrecorded:#}");
                }
                None
            }
        };
        let mut prepared = self.preparations.by_volume.lock();
        if prepared.get(&volume).is_some_and(|(request, _)| *request == due.request) {
            if repository.is_some() {
                prepared.insert(volume, (due.request, repository));
                self.wake(&node);
            } else {
                // If the task is still due, the node's next poll tries again.
                prepared.remove(&volume);
            }
        }
    }

    /// Opens a task's repository, and records it in the volume. `None` if the task is no longer due.
    async fn open(&self, node: &str, name: &str, due: &Due) -> anyhow::Result<Option<Repository>> {
        let server = &self.server;
        let Some(owner) = server.current_state(name).await?.map(|volume| volume.repository().0.to_owned()) else {
            return Ok(None);
        };
        let locked = server.repositories.lock(&owner).await;
        let volume = server.current_state(name).await?;
        let Some(volume) = volume.filter(|volume| is_due(volume, node, &due.request)) else { return Ok(None) };
        ensure!(
            server.settings.has_target || volume.transfer.is_some(),
            "volumes have no backups: give the servers --backup-s3 or --backup-dir"
        );
        let is_backup = due.action.access() == Access::Append;
        ensure!(!(is_backup && server.settings.is_paused), "{PAUSED}; {PAUSED_CURE}");
        ensure!(!(is_backup && server.settings.is_withheld), "{WITHHELD}; {WITHHELD_FIX}");
        let is_only_server = (server.count_servers)().await? == 1;
        // The target of a move may ask another server, which would fail only after the pods have stopped.
        ensure!(
            server.settings.has_target || is_only_server,
            "with several servers the data goes through the backups: give all the same --backup-s3, or a shared \
             --backup-dir"
        );
        server.repositories.target.check_is_apart(volume.directory.as_ref()).await?;
        let mut wanted =
            Wanted { cluster: server.cluster().await?, recorded: volume.repository().1, is_backup, is_only_server };
        let inherited = match wanted.recorded.and_then(|id| id.parse().ok()) {
            Some(id) if locked.find().await?.is_none_or(|own| own.id != id) => {
                // A backup does not need the original's repository, so one that cannot be opened does not stop it.
                let found = server.repositories.inherited(&owner, id).await;
                if wanted.is_backup { found.unwrap_or(None) } else { found? }
            }
            _ => None,
        };
        let is_own = owner == name && (is_backup || inherited.is_none());
        let opened = match inherited {
            Some(original) if !wanted.is_backup => original.lock(&owner).await.open(&wanted).await?,
            Some(_) => {
                // A trial's copies go to a repository of its own, and the former ones are not lost.
                wanted.recorded = None;
                locked.open(&wanted).await?
            }
            None => locked.open(&wanted).await?,
        };
        let id = opened.id.to_string();
        let used = match &due.action {
            Action::Install { generation, .. } => {
                Some(Located { generation: generation.clone(), node: node.to_owned() })
            }
            action => (*action == Action::BACKUP).then(|| volume.pointer().to),
        };
        // A restore must work from a target that is full or only read. The next backup writes the file then.
        if let Some(used) = used.filter(|_| is_own && !server.settings.is_paused && !server.settings.is_withheld)
            && let Err(error) = markers::write(&server.repositories.target, name, &used).await
        {
            tracing::warn!(volume = name, "cannot record a volume's generation in the backup target: {error:#}");
        }
        if owner == name && wanted.recorded != Some(id.as_str()) {
            server.change(name, |volume| volume.set_repository(Some(id.clone()))).await?;
            if wanted.recorded.is_some() {
                let place = &server.repositories.target.place;
                server.warn(name, "VolumeBackupsLost", &format!("{place} no longer has the former backups"));
            }
        }
        Ok(Some(Repository { id, key: opened.key }))
    }

    pub(super) async fn report(&self, node: &str, report: &Report) -> anyhow::Result<()> {
        let Report { volume: name, request, outcome } = report;
        // Another node's report causes no request to the store.
        if !self.server.cached(name).is_some_and(|volume| volume.nodes().any(|other| other == node)) {
            return Ok(());
        }
        // A volume that does not fit must leave room for the others.
        let is_full = outcome.failure() == Some(Failure::TargetFull);
        if is_full && let Err(error) = expiry::discard_first_upload(&self.server, name, node, request).await {
            tracing::warn!(volume = name, "an unfinished backup stays in the full target: {error:#}");
        }
        let now = schema::time::now().unix_timestamp();
        let record = |volume: &mut Volume| {
            let due = volume.due(node, 0).filter(|due| due.request == *request);
            volume.report(node, request, outcome, now);
            due
        };
        let Some(Some(due)) = self.server.change(name, record).await? else { return Ok(()) };
        if let Outcome::BackedUp(BackedUp { doubt: Some(doubt), .. }) = outcome {
            let message = format!("the backup may be inconsistent: {}", printable(doubt));
            self.server.warn(name, "VolumeBackupInconsistent", &message);
        } else if let Outcome::Failed { error, .. } | Outcome::Uploaded { error, .. } = outcome {
            let reason = match due.action {
                Action::Retire { .. } => "VolumeDiscardFailed",
                _ if due.action.access() == Access::Append => "VolumeBackupFailed",
                _ => "VolumeRestoreFailed",
            };
            self.server.warn(name, reason, &format!("node {node}: {}", printable(error)));
        }
        Ok(())
    }
}
