//! What the operator sees, and the invariants.

use std::time::{Duration, Instant};

use api_client::{
    Selection,
    resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS},
};
use testkit::{Machine, lan::SHARED};
use tokio::time::sleep;

use super::{
    TARGET, World,
    operations::UNMOUNTED,
    writer::{Lines, lines},
};
use crate::volume_backups::VOLUMES;

const SETTLE_TIMEOUT: Duration = Duration::from_secs(100);
/// The pod's pause between two lines is shorter.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// For how many polls the reason of a wait must stay, since a node that has just started may not have reported.
const STEADY_POLLS: usize = 4;
/// The states that end by themselves while all nodes run.
const PASSING: [&str; 8] =
    ["moving to", "restoring on", "switching on", "recovering", "is due", "yet to retire", "not ready", "not bound"];

/// What `rudder volume list` has printed, and whether the pod was writing then.
#[derive(Default)]
pub struct View {
    pub printed: String,
    pub has_claim: bool,
    pub is_writing: bool,
}

pub struct Generation {
    pub id: String,
    pub node: String,
    pub path: String,
}

impl View {
    pub fn row(&self) -> &str {
        self.printed.lines().find(|line| line.starts_with("default ")).unwrap_or_default()
    }

    pub fn node(&self) -> &str {
        self.row().split_whitespace().nth(3).unwrap_or_default()
    }

    pub fn has_advice(&self) -> bool {
        self.row().contains("`rudder volume ")
    }

    /// The generations below the table.
    pub fn unused(&self) -> Vec<Generation> {
        let parse = |line: &str| {
            let words: Vec<&str> = line.strip_prefix("  ")?.split_once(": generation ")?.1.split([' ', ',']).collect();
            let path = words.iter().find(|word| word.starts_with('/'))?;
            Some(Generation { id: words[0].into(), node: words[3].into(), path: (*path).into() })
        };
        self.printed.lines().filter_map(parse).collect()
    }
}

/// The lines in the directories that match a pattern.
pub fn read(machine: &Machine, directories: &str) -> Lines {
    lines(&machine.must(&format!("for log in {directories}/log; do test ! -e $log || cat $log; done")))
}

/// The lines of each generation in a root of volumes.
fn read_root(machine: &Machine, root: &str) -> Lines {
    &read(machine, &format!("{root}/*")) | &read(machine, &format!("{root}/.trash/*"))
}

impl World {
    /// Waits until the pod writes or `volume list` says why it does not, and until every acknowledged line is found.
    pub async fn check(&mut self) {
        let began = Instant::now();
        let mut steady = 0;
        loop {
            self.check_starts().await;
            let written = self.writer.acknowledged.len();
            // Poll: the operator has only the list, and a pod that does not start gives no event.
            sleep(POLL_INTERVAL).await;
            let printed = self.server.run("rudder volume list --trash").1;
            self.check_starts().await;
            let claim = self.server.client().get(&PERSISTENT_VOLUME_CLAIMS, "default", "data").await;
            let has_claim = claim.is_ok_and(|claim| claim["metadata"]["deletionTimestamp"].is_null());
            self.view = View { printed, has_claim, is_writing: self.writer.acknowledged.len() > written };
            steady = if self.is_settled() { steady + 1 } else { 0 };
            let is_steady = steady >= if self.view.is_writing { 2 } else { STEADY_POLLS };
            let lost = if is_steady { self.lost() } else { Lines::new() };
            if is_steady && lost.is_empty() {
                break;
            } else if began.elapsed() > SETTLE_TIMEOUT && is_steady {
                self.fail(&format!("these lines are not in use, in a backup or in a listed generation: {lost:?}"))
                    .await;
            } else if began.elapsed() > SETTLE_TIMEOUT {
                self.fail("the claim does not settle, or its pod waits without advice").await;
            }
        }
        let pod = if self.view.is_writing { "writes" } else { "waits" };
        println!("        the pod {pod}: {}", self.view.row().split_whitespace().skip(3).collect::<Vec<_>>().join(" "));
        if self.view.is_writing && !self.writer.current.is_subset(&self.in_use()) {
            self.fail("the pod writes to another directory than the volume's").await;
        }
    }

    fn is_settled(&self) -> bool {
        let row = self.view.row();
        let is_at_off_node = !self.worker.is_running() && self.view.node() == self.worker.name();
        let is_known = self.nodes().iter().any(|node| node.name() == self.view.node());
        let is_passing = |state: &&str| row.contains(state) && (*state != "yet to retire" || self.worker.is_running());
        if !self.view.has_claim || is_at_off_node || !is_known {
            let says_why = self.view.has_advice() || row.contains(&format!("node {} ", self.view.node()));
            !self.view.is_writing && (says_why || !self.view.has_claim)
        } else if self.view.has_advice() {
            !row.contains("has not reported")
        } else {
            self.view.is_writing && !PASSING.iter().any(is_passing)
        }
    }

    /// A pod may find other data unasked only if that is an announced backup, and no mounted disk has its own.
    pub async fn check_starts(&mut self) {
        while let Some((had, found)) = self.writer.next_surprise() {
            let is_gone = self.nodes().iter().all(|node| !had.is_subset(&read_root(node, VOLUMES)));
            let is_backup = self.backup_ids().iter().any(|id| &self.backup(id) & &self.writer.acknowledged == found);
            let is_announced = std::mem::take(&mut self.writer.is_backup_announced);
            if !(is_gone && is_backup && is_announced) {
                let change = format!("without {:?}, and with {:?}", &had - &found, &found - &had);
                self.fail(&format!(
                    "a pod has started {change} (gone: {is_gone}, backup: {is_backup}, announced: {is_announced})"
                ))
                .await;
            }
            println!("        the data is gone, and the pod has a backup");
        }
    }

    /// The lines in the directory at the volume's path on its node.
    pub fn in_use(&self) -> Lines {
        let name = self.view.row().split_whitespace().nth(2).unwrap_or_default();
        self.read_on(self.view.node(), &format!("{VOLUMES}/{name}"))
    }

    pub fn read_on(&self, node: &str, path: &str) -> Lines {
        self.nodes().iter().filter(|one| one.name() == node).flat_map(|one| read(one, path)).collect()
    }

    /// A disk that is away cannot be listed, so all that it has counts until it returns.
    fn lost(&mut self) -> Lines {
        let mut kept = self.in_use();
        kept.extend(self.view.unused().iter().flat_map(|one| self.read_on(&one.node, &one.path)));
        for node in self.nodes() {
            kept.extend(read_root(node, UNMOUNTED));
            kept.extend(if node.is_running() { Lines::new() } else { read_root(node, VOLUMES) });
        }
        let mut lost = &(&self.writer.acknowledged - &self.writer.destroyed) - &kept;
        for id in if lost.is_empty() { Vec::new() } else { self.backup_ids() } {
            lost = &lost - &self.backup(&id);
        }
        lost
    }

    /// Excuses the lines that only these roots of a machine have, which the sequence is about to wipe or hide.
    pub fn destroy(&mut self, machine: &Machine, roots: &[&str]) {
        let mut only_there: Lines = roots.iter().flat_map(|root| read_root(machine, root)).collect();
        for (node, root) in self.nodes().into_iter().flat_map(|node| [(node, VOLUMES), (node, UNMOUNTED)]) {
            if node.name() != machine.name() || !roots.contains(&root) {
                only_there = &only_there - &read_root(node, root);
            }
        }
        self.writer.destroyed.extend(self.backups.values().fold(only_there, |rest, backup| &rest - backup));
    }

    /// Those of a deleted claim cannot be listed, so the ones that were read before stand for them.
    pub fn backup_ids(&self) -> Vec<String> {
        match self.server.run(&format!("rudder volume backups data {TARGET}")) {
            (true, table) => table.lines().skip(1).filter_map(|row| Some(row.split_once(' ')?.0.to_owned())).collect(),
            (false, _) => self.backups.keys().cloned().collect(),
        }
    }

    pub fn backup(&mut self, id: &str) -> Lines {
        let restic = format!("cd {SHARED}/backups/volumes; restic -q --no-cache --no-lock -r pvc-* -p password");
        let restore =
            format!("to=$(mktemp -d); {restic} restore {id} --target $to; find $to -name log -exec cat {{}} +");
        self.backups.entry(id.to_owned()).or_insert_with(|| lines(&self.server.must(&restore))).clone()
    }

    pub async fn fail(&self, reason: &str) {
        for node in self.nodes() {
            let disk = node.run(&format!("cd {VOLUMES}; find . -name log | xargs -r wc -l; cat generations/*")).1;
            println!("The disk of {}:\n{disk}", node.name());
        }
        for resource in [&PERSISTENT_VOLUMES, &PERSISTENT_VOLUME_CLAIMS, &PODS] {
            for object in self.server.client().list(resource, &Selection::all()).await.unwrap().items {
                let metadata = &object["metadata"];
                println!(
                    "{} {} {} {}",
                    metadata["name"], metadata["deletionTimestamp"], metadata["annotations"], object["status"]
                );
            }
        }
        panic!("{reason}\n{}", self.server.run("rudder volume list --trash").1);
    }
}
