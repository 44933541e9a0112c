//! Brings a volume's state in line with what the disks hold: it follows seals, holds the volume while there is no single
//! answer, retires what is superseded, and ends the check of a state that has come back from the past.

use std::time::Duration;

use api_types::ApiObject as _;
use local_volume::{
    generation::{Id, Located},
    held::Held,
    layout::Spot,
    printable,
    resolve::Resolution,
    state::{Answer, Check, Grace, Leftover, Place, Source, Transfer, Volume},
};

use super::Plan;
use crate::{
    placement::{Cluster, destination, has_volumes, place},
    survey::{Facts, Silence},
};

/// How long a check waits for a node that is ready but does not answer. It outlasts a kubelet's reconnection.
const ANSWER_WAIT: Duration = Duration::from_secs(20);
/// How many rivals and leftovers a volume records. A node may report any number.
const RECORDED_MAX: usize = 16;

/// `facts` must be newer than the volume's present generation, check and leftovers.
pub(super) struct Reconcile<'a> {
    pub volume: &'a Volume,
    pub cluster: &'a Cluster,
    pub facts: &'a Facts,
    pub waited: Duration,
    /// For a new generation or check.
    pub new_id: Id,
}

impl Reconcile<'_> {
    pub fn apply(&self, plan: &mut Plan) {
        let volume = self.volume;
        let generations = &mut plan.next.generations;
        if volume.is_reclaimed {
            generations.check = None;
            generations.problem = None;
            return;
        }
        let resolution = self.facts.resolve(volume);
        // A rival's ancestry names those that it supersedes.
        let is_last =
            |rival: &&Held| !resolution.rivals.iter().any(|next| next.generation.supersedes(rival.generation.id));
        generations.rivals = resolution.rivals.iter().filter(is_last).take(RECORDED_MAX).map(Held::located).collect();
        generations.rivals.sort_by_cached_key(|rival| (rival.generation.id, rival.node.clone()));
        if resolution.current.generation.id != volume.pointer().to.generation.id {
            return self.follow(resolution.current, &mut plan.next);
        }
        if let Some(check) = &mut generations.check {
            let copies = volume.replicas.copies.iter().map(|copy| &copy.member.node);
            let nodes = resolution.rivals.iter().map(|rival| &rival.node).chain([&volume.home.node]).chain(copies);
            check.nodes.extend(nodes.filter(|node| self.cluster.nodes.contains_key(*node)).cloned());
            if !self.has_heard_all() {
                return;
            }
        }
        if volume.is_replicated() && !volume.replicas.is_confirmed() && !volume.replicas.copies.is_empty() {
            return self.confirm_replicas(&mut plan.next);
        }
        match resolution.usable() {
            Some(held) => self.settle(held, &resolution, &mut plan.next),
            None => self.wait_or_recover(&resolution, &mut plan.next),
        }
    }

    fn confirm_replicas(&self, next: &mut Volume) {
        let check =
            next.generations.check.get_or_insert_with(|| Check { id: self.new_id.to_string(), ..Check::default() });
        let check = check.clone();
        let answer = |node: &str| match self.facts.held_on(node) {
            Some(held) => Answer::Holds(held),
            None if self.is_lost(node, &check) => Answer::Lost,
            None => Answer::Silent,
        };
        next.generations.problem = next.confirm_replicas(answer).err().flatten();
    }

    fn has_heard_all(&self) -> bool {
        let is_heard = |node: &String| self.cluster.working_node(node).is_err() || self.has_answered(node);
        self.facts.in_target.is_some() && (self.waited >= ANSWER_WAIT || self.cluster.nodes.keys().all(is_heard))
    }

    fn has_answered(&self, node: &str) -> bool {
        matches!(self.facts.answers.get(node), Some(Ok(_) | Err(Silence::OldNode)))
    }

    fn place_of(&self, node: &str) -> Place {
        // A node that joined after the restored moment has the usual hostname label when it joins again.
        let unknown = || Place { node: node.to_owned(), hostname: node.to_owned() };
        self.cluster.nodes.get(node).map_or_else(unknown, |node| place(node))
    }

    fn follow(&self, to: Located, next: &mut Volume) {
        if to.node == self.volume.home.node && !next.is_replicated() {
            return next.point_to(to.generation, self.volume.home.clone());
        }
        next.point_to(to.generation, self.place_of(&to.node));
        if next.is_replicated() {
            next.forget_replicas();
        }
        let check =
            next.generations.check.get_or_insert_with(|| Check { id: self.new_id.to_string(), ..Check::default() });
        check.nodes.extend(self.cluster.nodes.get(&to.node).map(|node| node.name().to_owned()));
    }

    fn settle(&self, held: &Held, resolution: &Resolution, next: &mut Volume) {
        let volume = self.volume;
        next.generations.problem = None;
        // A pod's start would bring it back too, but the trash must not delete it while no pod runs.
        let is_trashed = matches!(held.spot(), Some(Spot::Trash { .. }));
        // A check cannot see a disk that is away. With a new id, a successor there shows up as a rival when it returns.
        let is_checked = volume.generations.check.is_some();
        // The seal of an abandoned transfer cannot be taken back, and a copy must not share its id with the original.
        let needs_id = held.seal.is_some() || held.data.as_ref().is_some_and(|data| data.is_copy);
        // Another directory in the place of a replica may be older than the other replica, which then takes over.
        let has_better = volume.replicas.beside(&volume.home.node).is_some_and(|other| other.is_current)
            && !held.directory().is_some_and(|directory| volume.is_current_copy(directory.stamp));
        if let Some(directory) = held.directory().filter(|_| (is_trashed || is_checked || needs_id) && !has_better) {
            self.begin(Source::Existing(directory), self.place_of(&volume.home.node), resolution, next);
            // A trial on one of the original's machines must not take that one's directory away.
            if let Some(transfer) = &mut next.transfer {
                transfer.is_renewal = true;
                transfer.generation.restore = held.generation.restore;
                transfer.generation.is_trial = held.generation.is_trial;
            }
            return;
        }
        if held.data.as_ref().is_some_and(|data| data.is_recorded) {
            next.generations.current.get_or_insert_with(|| held.generation.clone());
        }
        let is_left = |other: &Held| {
            let is_movable =
                other.data.as_ref().is_some_and(|data| data.spot == Spot::Path && !data.stat.is_mount_point);
            resolution.current.generation.supersedes(other.generation.id)
                && !volume.replicas.has(other)
                && (other.seal.is_none() || (is_movable && other.node != volume.home.node))
        };
        let leftovers = &mut next.generations.leftovers;
        for Held { generation, node, .. } in self.facts.held(volume).into_iter().filter(is_left) {
            let is_known = leftovers.iter().any(|known| known.generation == generation.id && known.node == node);
            if !is_known && leftovers.len() < RECORDED_MAX {
                leftovers.push(Leftover { generation: generation.id, node, is_copied: false });
            }
        }
    }

    fn begin(&self, source: Source, to: Place, resolution: &Resolution, next: &mut Volume) {
        let is_in_the_way = |held: &Held| !source.is(held);
        let stops_pods = to.node != self.volume.home.node || resolution.at_path(&to.node).is_some_and(is_in_the_way);
        let transfer = Transfer { stops_pods, is_automatic: true, ..Transfer::new(next, self.new_id, source, to) };
        next.begin(transfer);
    }

    fn wait_or_recover(&self, resolution: &Resolution, next: &mut Volume) {
        let volume = self.volume;
        let home = &volume.home.node;
        let has_reported = self.facts.held_on(home).is_some();
        let mut obstacle = None;
        if let Some(check) = next.generations.check.clone() {
            if resolution.found.is_none() && (has_reported || self.is_lost(home, &check)) {
                if let Some(successor) = self.only_successor(resolution, &check) {
                    return self.follow(successor.located(), next);
                }
                if let Some(backup) =
                    check.fallback.clone().filter(|_| !volume.is_released && self.is_all_gone(resolution, &check))
                {
                    match if has_reported { Ok(volume.home.clone()) } else { self.new_home() } {
                        Ok(to) => return self.begin(Source::Backup(backup), to, resolution, next),
                        Err(cause) => obstacle = Some(cause),
                    }
                }
            }
            // The kubelet of a node that cannot report does its own checks.
            let is_old = matches!(self.facts.answers.get(home), Some(Err(Silence::OldNode)))
                || self.cluster.nodes.get(home).is_some_and(|node| !has_volumes(node));
            if resolution.rivals.is_empty() && (is_old || (has_reported && check.fallback.is_none())) {
                next.generations.check = None;
            }
        }
        let is_held = next.generations.check.is_some() || !resolution.rivals.is_empty();
        let absence = if has_reported { resolution.missing(&volume.directory) } else { self.silence(obstacle, next) };
        let is_being_asked = !self.facts.answers.contains_key(home) && self.cluster.working_node(home).is_ok();
        if !is_being_asked {
            let has_problem = is_held || (has_reported && volume.has_directory);
            let unclaimed = ". These commands need a claim: bind a new one, or delete the PersistentVolume";
            let unclaimed = if volume.is_released { unclaimed } else { "" };
            next.generations.problem =
                has_problem.then(|| resolution.explain(&volume.argument(), &absence) + unclaimed);
        }
    }

    /// Says that the volume's node has not reported, and what ends the wait.
    fn silence(&self, obstacle: Option<String>, next: &Volume) -> String {
        let home = &self.volume.home.node;
        let cause = match self.facts.answers.get(home) {
            Some(Err(cause)) if self.cluster.working_node(home).is_ok() => format!(" ({cause})"),
            _ => String::new(),
        };
        let has_other_data = |check: &Check| check.fallback.is_some() || !next.generations.rivals.is_empty();
        let ends_with_node = next
            .generations
            .check
            .as_ref()
            .is_some_and(|check| check.grace == Grace::UntilDeleted && has_other_data(check));
        let advice = match obstacle {
            Some(obstacle) => obstacle,
            None if !self.cluster.nodes.contains_key(home) => {
                "join it again, or add --node to the restore below".into()
            }
            None if ends_with_node => format!("bring it back, or give it up with `kubectl delete node {home}`"),
            None => "bring it back, or add --node to the restore below".into(),
        };
        let mut elsewhere = next.generations.rivals.iter().map(|rival| &rival.node);
        let absent = elsewhere.find(|node| *node != home && !self.cluster.nodes.contains_key(*node));
        let absent = absent.map(|node| format!(". Node {} may have newer data: join it again", printable(node)));
        format!("node {home} has the claim's data, and has not reported{cause}: {advice}{}", absent.unwrap_or_default())
    }

    /// Whether the user has given a silent node up.
    fn is_lost(&self, node: &str, check: &Check) -> bool {
        match check.grace {
            Grace::UntilDeleted => check.nodes.contains(node) && !self.cluster.nodes.contains_key(node),
            Grace::Seconds(seconds) => self.waited.as_secs() >= seconds && self.cluster.working_node(node).is_err(),
            Grace::Forever => false,
        }
    }

    fn is_gone(&self, held: &Held, check: &Check) -> bool {
        held.data.is_none() && (self.facts.held_on(&held.node).is_some() || self.is_lost(&held.node, check))
    }

    /// The generation with which this cluster has gone on after the current one was lost, so that it has no seal.
    fn only_successor<'r>(&self, resolution: &'r Resolution, check: &Check) -> Option<&'r Held> {
        let rivals = &resolution.rivals;
        let is_last = |last: &&Held| {
            let is_covered = |id: Id| id == last.generation.id || last.generation.supersedes(id);
            rivals.iter().all(|rival| is_covered(rival.generation.id)) && is_covered(resolution.current.generation.id)
        };
        rivals
            .iter()
            .filter(is_last)
            .find(|last| self.volume.origin.owns(&last.generation) && !self.is_gone(last, check))
    }

    /// Whether nothing is left that may be newer than a backup.
    fn is_all_gone(&self, resolution: &Resolution, check: &Check) -> bool {
        resolution.rivals.iter().all(|rival| self.is_gone(rival, check))
            && !resolution.may_have_newer(&self.volume.origin)
    }

    /// The node for a volume whose own is lost, or why there is none.
    fn new_home(&self) -> Result<Place, String> {
        let cluster = self.cluster;
        let is_waiting = |other: &Volume| other.transfer.is_none() && other.generations.check.is_some();
        let mut group = cluster.group(self.volume);
        group.retain(|other| is_waiting(other));
        let mut candidates: Vec<&String> =
            cluster.nodes.keys().filter(|node| self.facts.held_on(node).is_some()).collect();
        candidates
            .sort_by_cached_key(|node| cluster.volumes.values().filter(|other| destination(other) == *node).count());
        let mut obstacle = None;
        for node in candidates {
            let check =
                |member: &Volume| cluster.check_apart(member, node).and(cluster.check_target(member, node, is_waiting));
            match group.iter().try_for_each(|member| check(member).map(drop)).and(check(self.volume)) {
                Ok(to) => return Ok(to),
                Err(refusal) => obstacle = obstacle.or(Some(format!(" ({refusal})"))),
            }
        }
        Err(format!("no other node suits the pods{}", obstacle.unwrap_or_default()))
    }
}
