//! Finds the newest [copy](crate::replicas) of a replicated volume after a rollback, which has undone the store's marks.
//!
//! The nodes' records say which two copies are the pair by now. DRBD's own ids say which of them is newer, once they
//! are connected. With only one of them at hand nobody can know, so a person must choose.

use super::{Place, Volume};
use crate::{
    held::{Held, Member, Membership},
    printable,
    replicas::{Repair, Replica, Status},
};

/// Keeps the epochs that follow a rollback apart from those that a silent node may have seen before it.
const EPOCH_GAP: u64 = 1 << 20;

/// What is known about a node.
pub enum Answer<'a> {
    Holds(&'a [Held]),
    Silent,
    /// A person has given it up.
    Lost,
}

impl Volume {
    pub(super) fn doubt_replicas(&mut self) {
        let replicas = &mut self.replicas;
        replicas.last_outdated = replicas.membership().outdated;
        replicas.copies = replicas.copies.drain(..).map(|copy| Replica::from(copy.member)).collect();
        replicas.dropped.clear();
        replicas.accepts_zeros = false;
        replicas.is_alone = false;
        replicas.repair = Repair::None;
        replicas.stalled_since = None;
    }

    /// Call it when the volume has followed a seal. Its new home's record then names the copies.
    pub fn forget_replicas(&mut self) {
        self.doubt_replicas();
        self.replicas.epoch = 0;
        self.replicas.copies = vec![Replica::new(&self.home.node, &self.home.hostname)];
    }

    /// Takes the next step towards confirmed copies. The error says what the volume waits for.
    pub fn confirm_replicas<'a>(&mut self, answer: impl Fn(&str) -> Answer<'a>) -> Result<(), Option<String>> {
        if let Some(newer) = self.newer_membership(&answer) {
            self.adopt(newer);
            return Err(None);
        }
        let has_data = |copy: &Replica| match answer(copy.node()) {
            Answer::Holds(all) => all.iter().any(|held| self.replicas.has(held)),
            _ => false,
        };
        // A copy that the home has not heard of has never been connected.
        let is_made = |copy: &&Replica| copy.member.stamp.is_some() || copy.node() == self.home.node;
        let made: Vec<Replica> = self.replicas.copies.iter().filter(is_made).cloned().collect();
        let (present, absent): (Vec<&Replica>, Vec<&Replica>) = made.iter().partition(|copy| has_data(copy));
        let silent = absent.iter().find(|copy| matches!(answer(copy.node()), Answer::Silent));
        let kept = match (&present[..], &absent[..], silent) {
            ([one, other], ..) if one.reports(Status::is_in_sync) && other.reports(Status::is_in_sync) => present,
            ([one, other], ..) => {
                let nodes = format!("{} and {}", one.node(), other.node());
                return Err(Some(format!(
                    "the copies on the nodes {nodes} must reach each other, to tell which is newer"
                )));
            }
            ([one], [other], _) => return Err(Some(self.explain_half(one.node(), other.node()))),
            ([], _, Some(silent)) => {
                let node = silent.node();
                return Err(Some(format!(
                    "node {node} has a copy of the claim's data, and has not reported: bring it back, give it up with \
                     `kubectl delete node {node}`, or run `rudder volume restore {} --node NODE`",
                    self.argument()
                )));
            }
            // Without any copy, the volume goes on like any other whose data is gone.
            _ => Vec::from_iter(made.iter().min_by_key(|copy| matches!(answer(copy.node()), Answer::Lost))),
        };
        let is_pair = kept.len() == 2;
        let is_kept = |node: &String| is_pair && kept.iter().any(|copy| copy.node() == node);
        let outdated = self.replicas.last_outdated.clone().filter(is_kept);
        // Unlike the home, a secondary is not trusted after a power cut.
        if let Some(writer) = kept.iter().find(|copy| copy.reports(|status| status.is_writing)) {
            self.home.node = writer.node().to_owned();
        }
        let members = kept.into_iter().map(|copy| copy.member.clone()).collect();
        self.adopt(Membership { epoch: self.replicas.epoch + EPOCH_GAP, members, outdated: outdated.clone() });
        let replicas = &mut self.replicas;
        for copy in &mut replicas.copies {
            copy.is_current = Some(copy.node()) != outdated.as_deref();
            // It may have been restarted since its report.
            copy.is_unverified = is_pair;
        }
        if replicas.last_outdated.take().is_some() {
            replicas.repair = Repair::Interrupted;
        }
        Ok(())
    }

    /// Only the copies' own nodes are believed. One of them has recorded each change of the pair before it took effect.
    fn newer_membership<'a>(&self, answer: &impl Fn(&str) -> Answer<'a>) -> Option<Membership> {
        let generation = self.pointer().to.generation.id;
        let held = self.replicas.copies.iter().flat_map(|copy| match answer(copy.node()) {
            Answer::Holds(all) => all,
            _ => &[],
        });
        let own = held.filter(|held| held.generation.id == generation || self.replicas.has(held));
        let newest = own.filter_map(|held| held.membership.as_ref()).max_by_key(|recorded| recorded.epoch)?;
        (newest.epoch > self.replicas.epoch && (1..=2).contains(&newest.members.len())).then(|| newest.clone())
    }

    fn adopt(&mut self, membership: Membership) {
        let members = membership.members;
        let is_outdated = |member: &Member| Some(&member.node) == membership.outdated.as_ref();
        let rank = |member: &&Member| (member.stamp.is_none(), is_outdated(member), member.node != self.home.node);
        let home = members.iter().min_by_key(rank);
        if let Some(home) = home {
            self.home = Place { node: printable(&home.node), hostname: printable(&home.hostname) };
        }
        self.replicas.epoch = membership.epoch;
        self.replicas.last_outdated = membership.outdated.as_deref().map(printable);
        self.replicas.copies = members.into_iter().map(Replica::from).collect();
    }

    pub(super) fn explain_half(&self, present: &str, absent: &str) -> String {
        format!(
            "the copy on node {absent} may be newer than that on node {present}: bring it back, or go on without it \
             with `rudder volume choose {} {} --node {present}`",
            self.argument(),
            self.pointer().to.generation.id
        )
    }
}
