//! Gathers the controller's [`Facts`] in the background, so that a node or a target that hangs delays no other volume.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use local_volume::{
    generation::Located,
    state::{LastCopy, Volume},
};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};

use crate::{
    markers,
    placement::{Cluster, has_volumes},
    server::Server,
    survey::{Facts, NODES_AT_ONCE, Question, Report, RoomQuestion},
};

/// How often a node is asked while all is well, and while a volume has a problem or the node has not answered.
const IDLE_INTERVAL: Duration = Duration::from_secs(15);
const PROBLEM_INTERVAL: Duration = Duration::from_secs(5);
/// A target that takes longer counts as out of reach.
const TARGET_TIMEOUT: Duration = Duration::from_secs(10);
/// How long after a failure the target is read again.
const TARGET_RETRY: Duration = Duration::from_secs(30);
/// How long after the first answer the others are awaited.
const GATHER_TIME: Duration = Duration::from_millis(200);

enum Finding {
    Node(String, Report),
    Target(String, Markers),
}

/// One reading of a volume's [`markers`].
struct Markers {
    /// `None` if the target was out of reach.
    found: Option<Vec<Located>>,
    /// The volume's last backup at the time. A later one may have gone to a share that was not mounted before.
    last_backup: Option<LastCopy>,
}

pub struct Observer {
    pub server: Arc<Server>,
    /// By node, with the time of the question.
    reports: BTreeMap<String, (Instant, Report)>,
    /// By volume, with the time at which the reading began.
    in_target: HashMap<String, (Instant, Markers)>,
    /// The nodes, and the volumes with a slash after their names, that have a task in `tasks`.
    pending: BTreeSet<String>,
    /// What the nodes are asked about their room, and since when.
    room: (RoomQuestion, Instant),
    tasks: JoinSet<(Instant, Finding)>,
    node_turns: Arc<Semaphore>,
    target_turns: Arc<Semaphore>,
}

impl Observer {
    pub fn new(server: Arc<Server>) -> Self {
        let (reports, in_target, pending, tasks) = Default::default();
        let turns = || Arc::new(Semaphore::new(NODES_AT_ONCE));
        let room = (RoomQuestion::default(), Instant::now());
        Self { server, reports, in_target, pending, room, tasks, node_turns: turns(), target_turns: turns() }
    }

    /// Returns the reports that answer this question. [`Self::ask`] gets the missing ones.
    pub fn rooms(&mut self, wanted: RoomQuestion) -> BTreeMap<String, Report> {
        let (asked, since) = &mut self.room;
        let is_covered = wanted.roots.is_subset(&asked.roots) && wanted.has_replicas <= asked.has_replicas;
        if !is_covered {
            *since = Instant::now();
        }
        *asked = wanted;
        let fresh = self.reports.iter().filter(|(_, (at, _))| at >= since && !asked.roots.is_empty());
        fresh.map(|(node, (_, report))| (node.clone(), report.clone())).collect()
    }

    /// What has been learned about the volume from questions that were asked at `since` or later.
    pub fn facts(&self, volume: &Volume, since: Instant) -> Facts {
        let fresh = self.reports.iter().filter(|(_, (asked, _))| *asked >= since);
        let in_target = self.markers(volume, since).map(|(_, markers)| markers.found.clone().unwrap_or_default());
        Facts { in_target, ..Facts::of(volume, fresh.map(|(node, (_, report))| (node, report))) }
    }

    /// The target never loses a marker, so only a check needs a fresh reading.
    fn markers(&self, volume: &Volume, since: Instant) -> Option<&(Instant, Markers)> {
        self.in_target.get(&volume.name).filter(|(asked, _)| *asked >= since || volume.generations.check.is_none())
    }

    /// Asks for what is outdated. `since` gives the time of each volume's last change.
    pub fn ask(&mut self, cluster: &Cluster, since: impl Fn(&Volume) -> Instant) {
        self.reports.retain(|node, _| cluster.nodes.contains_key(node));
        self.in_target.retain(|name, _| cluster.volumes.contains_key(name));
        let volumes = || cluster.volumes.values();
        let has_problem = |volume: &&Volume| volume.generations.problem.is_some() || volume.generations.check.is_some();
        let question = Question::new(volumes(), volumes().filter(has_problem).map(|volume| volume.name.as_str()));
        let question = question.with_room(&self.room.0);
        let room_since = self.room.0.roots.first().map(|_| self.room.1);
        let is_calm = !volumes().any(|volume| has_problem(&volume));
        let last_check = volumes().filter(|volume| volume.generations.check.is_some()).map(&since).max();
        let mut changed: HashMap<&str, Instant> = HashMap::new();
        for volume in volumes() {
            for node in volume.replicas.copies.iter().map(|copy| copy.node()).chain([volume.home.node.as_str()]) {
                changed.entry(node).and_modify(|last| *last = since(volume).max(*last)).or_insert(since(volume));
            }
        }

        let has_question = !cluster.volumes.is_empty() || room_since.is_some();
        for (name, _) in cluster.nodes.iter().filter(|(_, node)| has_volumes(node) && has_question) {
            let is_ready = cluster.working_node(name).is_ok();
            let is_due = self.reports.get(name).is_none_or(|(asked, report)| {
                let is_urgent = is_ready && !(is_calm && report.is_ok());
                asked.elapsed() >= if is_urgent { PROBLEM_INTERVAL } else { IDLE_INTERVAL }
                    || Some(*asked) < last_check.max(room_since).max(changed.get(name.as_str()).copied())
            });
            if is_due && self.pending.insert(name.clone()) {
                let client = self.server.client.clone();
                let question = question.clone();
                let name = name.clone();
                self.spawn(self.node_turns.clone(), async move {
                    Finding::Node(name.clone(), question.ask(&client, &name).await)
                });
            }
        }
        // A check goes on without the target, so what that knows must also count when it is back.
        for volume in volumes().filter(|one| one.generations.check.is_some() || one.backups.repository.is_some()) {
            let is_due = self.markers(volume, since(volume)).is_none_or(|(asked, markers)| {
                markers.last_backup != volume.backups.last
                    || (markers.found.is_none() && asked.elapsed() >= TARGET_RETRY)
            });
            if is_due && self.pending.insert(format!("{}/", volume.name)) {
                self.spawn(self.target_turns.clone(), read_target(self.server.clone(), volume.clone()));
            }
        }
    }

    fn spawn(&mut self, turns: Arc<Semaphore>, find: impl Future<Output = Finding> + Send + 'static) {
        let asked = Instant::now();
        self.tasks.spawn(async move {
            let _turn = turns.acquire().await;
            (asked, find.await)
        });
    }

    /// Returns when something has arrived. It is cancel safe.
    pub async fn learn(&mut self) {
        let Some(first) = self.tasks.join_next().await else { return std::future::pending().await };
        // The nodes are asked together, and a pass over all volumes for each answer would be wasted.
        let deadline = Instant::now() + GATHER_TIME;
        let mut done = Some(first);
        while let Some(result) = done {
            match result.expect("no task is cancelled or panics") {
                (asked, Finding::Node(node, report)) => {
                    self.pending.remove(&node);
                    self.reports.insert(node, (asked, report));
                }
                (asked, Finding::Target(volume, found)) => {
                    self.pending.remove(&format!("{volume}/"));
                    self.in_target.insert(volume, (asked, found));
                }
            }
            done = timeout_at(deadline, self.tasks.join_next()).await.unwrap_or(None);
        }
    }
}

async fn read_target(server: Arc<Server>, volume: Volume) -> Finding {
    let read = timeout(TARGET_TIMEOUT, markers::read(&server.repositories.target, &volume)).await;
    let found = read.unwrap_or_else(|elapsed| Err(elapsed.into()));
    if let (Err(error), Some(_)) = (&found, &volume.generations.check) {
        tracing::warn!(volume = volume.name, "the check of a volume goes on without the backup target: {error:#}");
    }
    Finding::Target(volume.name, Markers { found: found.ok(), last_backup: volume.backups.last })
}
