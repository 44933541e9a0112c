//! What the simulated nodes have seen of the cluster's pods and of themselves.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    rc::Rc,
    time::Instant,
};

use super::slo::{Operation, Recorder, Slo, Ticket};

/// Pods go by their API path.
#[derive(Default)]
pub struct Ledger {
    created: HashSet<Rc<str>>,
    pub bound: usize,
    pub started: usize,
    pub ended: usize,
    /// Pods that were deleted although the benchmark had not asked for it.
    pub evicted: usize,
    /// Nodes that are Ready, have a pod range and no taint.
    pub usable_nodes: usize,
    /// How often a usable node has stopped being one.
    pub lost_nodes: usize,
    victims: Vec<Rc<str>>,
    doomed: HashSet<Rc<str>>,
    awaited_bindings: Awaited,
    awaited_starts: Awaited,
}

/// The replacements that each ReplicaSet still owes, oldest first.
type Awaited = HashMap<String, VecDeque<Ticket>>;

/// The times from the deletion of a pod until its replacement is bound, and until that is ready.
#[derive(Clone, Copy)]
pub struct Replacement {
    pub binding: Ticket,
    pub start: Ticket,
}

impl Replacement {
    pub fn begin(recorder: &Recorder, began: Instant) -> Replacement {
        let binding = recorder.begin(Operation(Slo::PodBinding, "pod binding"), began);
        Replacement { binding, start: recorder.begin(Operation(Slo::PodStart, "pod start"), began) }
    }

    pub fn fail(self, recorder: &Recorder) {
        recorder.end(self.binding, false, Instant::now());
        recorder.end(self.start, false, Instant::now());
    }
}

/// The path without the random end of the name.
fn owner(pod: &str) -> &str {
    pod.rsplit_once('-').map_or(pod, |(owner, _)| owner)
}

impl Ledger {
    pub fn created(&self) -> usize {
        self.created.len()
    }

    pub fn pod_exists(&mut self, pod: Rc<str>) {
        self.created.insert(pod);
    }

    pub fn node_changes(&mut self, was_usable: bool, is_usable: bool) {
        self.usable_nodes = self.usable_nodes + usize::from(is_usable) - usize::from(was_usable);
        self.lost_nodes += usize::from(was_usable && !is_usable);
    }

    /// Returns the ticket of the pod that this one replaces.
    pub fn pod_is_bound(&mut self, pod: Rc<str>) -> Option<Ticket> {
        let ticket = self.awaited_bindings.get_mut(owner(&pod)).and_then(VecDeque::pop_front);
        self.bound += 1;
        self.pod_exists(pod);
        ticket
    }

    /// Returns the ticket of the pod that this one replaces.
    pub fn pod_has_started(&mut self, pod: Rc<str>) -> Option<Ticket> {
        let ticket = self.awaited_starts.get_mut(owner(&pod)).and_then(VecDeque::pop_front);
        self.started += 1;
        self.victims.push(pod);
        ticket
    }

    pub fn pod_ends(&mut self, pod: &str) {
        self.ended += 1;
        self.evicted += usize::from(!self.doomed.remove(pod));
    }

    /// Picks a running pod to delete, and awaits its replacement.
    pub fn doom(&mut self, replacement: Replacement) -> Option<Rc<str>> {
        let count = self.victims.len();
        let pod = (count > 0).then(|| self.victims.swap_remove(rand::random_range(0..count)))?;
        self.doomed.insert(pod.clone());
        for (awaited, ticket) in self.awaited(replacement) {
            awaited.entry(owner(&pod).to_owned()).or_default().push_back(ticket);
        }
        Some(pod)
    }

    /// Stops awaiting the replacement of a pod whose deletion has failed. It stays doomed: it may be deleted after all.
    pub fn withdraw(&mut self, pod: &str, replacement: Replacement) {
        for (awaited, ticket) in self.awaited(replacement) {
            if let Some(tickets) = awaited.get_mut(owner(pod)) {
                tickets.retain(|other| *other != ticket);
            }
        }
    }

    fn awaited(&mut self, replacement: Replacement) -> [(&mut Awaited, Ticket); 2] {
        [(&mut self.awaited_bindings, replacement.binding), (&mut self.awaited_starts, replacement.start)]
    }

    pub fn awaits_pods(&self) -> bool {
        self.awaited_starts.values().any(|tickets| !tickets.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_pod_is_replaced_only_by_one_of_its_owner_and_is_no_eviction() {
        let mut ledger = Ledger::default();
        let recorder = Recorder::default();
        recorder.is_on.set(true);
        let replacement = Replacement::begin(&recorder, Instant::now());
        assert_eq!(ledger.doom(replacement), None);
        assert_eq!(ledger.pod_has_started("web-1-aaaaa".into()), None);
        assert_eq!(ledger.doom(replacement).as_deref(), Some("web-1-aaaaa"));
        ledger.pod_ends("web-1-aaaaa");
        assert_eq!(ledger.pod_has_started("web-2-bbbbb".into()), None);
        assert_eq!(ledger.pod_is_bound("web-1-ccccc".into()), Some(replacement.binding));
        assert!(ledger.awaits_pods());
        assert_eq!(ledger.pod_has_started("web-1-ccccc".into()), Some(replacement.start));
        assert_eq!((ledger.awaits_pods(), ledger.evicted), (false, 0));
        ledger.pod_ends("web-2-bbbbb");
        assert_eq!(ledger.evicted, 1);
    }
}
