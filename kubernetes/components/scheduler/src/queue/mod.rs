//! The scheduling queue. A pending pod is active, in backoff, unschedulable or gated.
//!
//! A pod that plugins rejected stays unschedulable until a queueing hint says that an event may help it. A pod that
//! failed with an error goes to backoff directly.

mod backoff;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, btree_map::Entry},
    sync::Arc,
    time::Duration,
};

use api_types::{ApiObject, Str};
pub use backoff::Backoff;
use tokio::time::Instant;

use crate::framework::{ObjectKey, PluginSet, PodInfo};

/// An unschedulable pod is retried after this time even without an event.
const MAX_UNSCHEDULABLE_DURATION: Duration = Duration::from_secs(300);
/// Ordinary cycles take far less, also in a large cluster.
const SLOW_CYCLE: Duration = Duration::from_millis(50);
/// The table of pods is not shrunk below this capacity.
const CAPACITY_MIN: usize = 256;

/// The keys of the ordered maps end with the pod's sequence number, which makes them unique.
pub struct SchedulingQueue {
    pods: HashMap<ObjectKey, (QueuedPod, State)>,
    /// Ordered by priority, then by the arrival or the last failure, so that retries do not stay ahead of new pods.
    active: BTreeMap<(Reverse<i32>, Instant, u64), ObjectKey>,
    /// Ordered by the end of the backoff.
    in_backoff: BTreeMap<(Instant, u64), ObjectKey>,
    /// Ordered by the time of the rejection.
    unschedulable: BTreeMap<(Instant, u64), ObjectKey>,
    /// The unschedulable pods again, by the plugins that rejected them.
    rejected: BTreeMap<PluginSet, Groups>,
    /// The namespaces that let others go first after a slow cycle, and until when.
    yielding: HashMap<Str, Instant>,
    backoff: Backoff,
    last_sequence: u64,
}

pub struct QueuedPod {
    pub pod: Arc<PodInfo>,
    pub attempts: u32,
    pub arrival: Instant,
    /// The plugins that rejected the pod in its last attempt. The set is empty after an error.
    pub unschedulable_plugins: PluginSet,
    last_failure: Instant,
    sequence: u64,
}

/// The address of a signature, and a scheduler name.
type Group = (usize, Str);
/// Pods by group and sequence number.
type Groups = BTreeMap<Group, BTreeMap<u64, ObjectKey>>;

impl QueuedPod {
    fn group(&self) -> Group {
        let signature = Arc::as_ptr(&self.pod.signature).addr();
        (signature, self.pod.object.spec.scheduler_name.clone())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Active,
    Backoff,
    Unschedulable,
    Gated,
}

/// The number of pods in each state, for `scheduler_pending_pods`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lengths {
    pub active: usize,
    pub backoff: usize,
    pub unschedulable: usize,
    pub gated: usize,
}

impl SchedulingQueue {
    pub fn new(backoff: Backoff) -> Self {
        Self {
            pods: HashMap::new(),
            active: BTreeMap::new(),
            in_backoff: BTreeMap::new(),
            unschedulable: BTreeMap::new(),
            rejected: BTreeMap::new(),
            yielding: HashMap::new(),
            backoff,
            last_sequence: 0,
        }
    }

    /// Adds or updates a pod. An unschedulable pod is retried if its spec, labels or generated claims changed, or
    /// if it has lost its nomination.
    pub fn add(&mut self, pod: Arc<PodInfo>, now: Instant) {
        let is_gated = !pod.object.spec.scheduling_gates.is_empty() || pod.object.is_unreadable();
        let Some((mut queued, state)) = self.take(&pod.key()).filter(|(queued, _)| queued.pod.uid() == pod.uid())
        else {
            self.last_sequence += 1;
            let queued = QueuedPod {
                pod,
                attempts: 0,
                arrival: now,
                unschedulable_plugins: PluginSet::default(),
                last_failure: now,
                sequence: self.last_sequence,
            };
            return self.insert(queued, if is_gated { State::Gated } else { State::Active });
        };
        let has_changed = queued.pod.object.spec != pod.object.spec
            || queued.pod.labels() != pod.labels()
            || queued.pod.object.status.resource_claim_statuses != pod.object.status.resource_claim_statuses
            || (pod.nominated_node_name().is_empty() && !queued.pod.nominated_node_name().is_empty());
        queued.pod = pod;
        let state = match state {
            _ if is_gated => State::Gated,
            State::Gated => State::Active,
            State::Unschedulable if has_changed => self.active_or_backoff(&queued, now),
            state => state,
        };
        self.insert(queued, state);
    }

    pub fn remove(&mut self, key: &ObjectKey) -> Option<QueuedPod> {
        let (queued, _) = self.take(key)?;
        // A burst of pending pods must not leave a large table behind.
        if self.pods.capacity() > CAPACITY_MIN.max(8 * self.pods.len()) {
            self.pods.shrink_to(2 * self.pods.len());
        }
        Some(queued)
    }

    /// Takes the next pod to schedule. If none is active, a rejected pod leaves its backoff early (upstream's
    /// `SchedulerPopFromBackoffQ`).
    pub fn pop(&mut self, now: Instant) -> Option<QueuedPod> {
        self.flush_expired(now);
        self.yielding.retain(|_, until| *until > now);
        let was_rejected = |key: &&ObjectKey| !self.pods[*key].0.unschedulable_plugins.is_empty();
        let key = self.next_active().or_else(|| self.in_backoff.values().find(was_rejected))?.clone();
        let mut queued = self.remove(&key)?;
        queued.attempts += 1;
        Some(queued)
    }

    /// The first active pod, unless its namespace yields to another pod of the same priority.
    fn next_active(&self) -> Option<&ObjectKey> {
        let ((highest, ..), first) = self.active.first_key_value()?;
        let peers = self.active.iter().take_while(|((priority, ..), _)| priority == highest);
        peers.map(|(_, key)| key).find(|key| !self.yielding.contains_key(&key.namespace)).or(Some(first))
    }

    /// After a slow cycle, other namespaces go first for as long again. So one namespace's pods, however many, take at
    /// most half of the time while others wait.
    pub fn record_cycle(&mut self, namespace: Str, duration: Duration, now: Instant) {
        if duration >= SLOW_CYCLE {
            self.yielding.insert(namespace, now + duration);
        }
    }

    /// The number of pods that match and are not gated.
    pub fn count_if(&self, matches: impl Fn(&PodInfo) -> bool) -> usize {
        self.ungated(matches).count()
    }

    /// Takes the pods that match and are not gated for an attempt, whatever they were waiting for.
    pub fn take_if(&mut self, matches: impl Fn(&PodInfo) -> bool) -> Vec<QueuedPod> {
        let keys: Vec<_> = self.ungated(matches).cloned().collect();
        let pods = keys.iter().filter_map(|key| self.remove(key));
        pods.map(|queued| QueuedPod { attempts: queued.attempts + 1, ..queued }).collect()
    }

    fn ungated(&self, matches: impl Fn(&PodInfo) -> bool) -> impl Iterator<Item = &ObjectKey> {
        let pods = self.pods.iter().filter(move |(_, (queued, state))| *state != State::Gated && matches(&queued.pod));
        pods.map(|(key, _)| key)
    }

    /// Puts a pod back after a failed attempt (upstream's `AddUnschedulableIfNotPresent`). `unschedulable_plugins` is
    /// empty for an error.
    pub fn add_failed(&mut self, mut queued: QueuedPod, unschedulable_plugins: PluginSet, now: Instant) {
        if self.pods.contains_key(&queued.pod.key()) {
            return;
        }
        (queued.unschedulable_plugins, queued.last_failure) = (unschedulable_plugins, now);
        self.insert(queued, if unschedulable_plugins.is_empty() { State::Backoff } else { State::Unschedulable });
    }

    /// Retries the unschedulable pods for which `hint` returns true (upstream's `MoveAllToActiveOrBackoffQueue`).
    /// Pods with the same signature, profile and rejecting plugins form a group. If `is_shared` returns true for those
    /// plugins, one pod's hint decides for the group, so an event costs no more when thousands of replicas wait.
    /// If `may_help` returns false for the plugins, their pods are not visited at all.
    pub fn requeue_if(
        &mut self,
        now: Instant,
        may_help: impl Fn(PluginSet) -> bool,
        is_shared: impl Fn(PluginSet) -> bool,
        mut hint: impl FnMut(&QueuedPod) -> bool,
    ) {
        let mut hint = |key: &&ObjectKey| hint(&self.pods[*key].0);
        let mut keys = Vec::new();
        let concerned = self.rejected.iter().filter(|(plugins, _)| may_help(**plugins));
        for (plugins, pods) in concerned.flat_map(|(plugins, groups)| groups.values().map(move |pods| (plugins, pods)))
        {
            if !is_shared(*plugins) {
                keys.extend(pods.values().filter(&mut hint).cloned());
            } else if pods.values().next().is_some_and(|first| hint(&first)) {
                keys.extend(pods.values().cloned());
            }
        }
        keys.iter().for_each(|key| self.requeue(key, now));
    }

    /// Retries the pod if it is unschedulable.
    pub fn requeue_pod(&mut self, key: &ObjectKey, now: Instant) {
        if self.pods.get(key).is_some_and(|(_, state)| *state == State::Unschedulable) {
            self.requeue(key, now);
        }
    }

    /// Treats the last attempt of an unschedulable pod as an error, so that the next follows its whole backoff.
    pub fn retry_after_backoff(&mut self, key: &ObjectKey) {
        if self.pods.get(key).is_some_and(|(_, state)| *state == State::Unschedulable)
            && let Some((queued, _)) = self.take(key)
        {
            self.insert(QueuedPod { unschedulable_plugins: PluginSet::default(), ..queued }, State::Backoff);
        }
    }

    /// The next time at which [`SchedulingQueue::pop`] may return a pod without any event.
    pub fn next_deadline(&self) -> Option<Instant> {
        let backoff = self.in_backoff.keys().next().map(|(end, _)| *end);
        let unschedulable = self.unschedulable.keys().next().map(|(since, _)| *since + MAX_UNSCHEDULABLE_DURATION);
        backoff.into_iter().chain(unschedulable).min()
    }

    pub fn lengths(&self) -> Lengths {
        let active = self.active.len();
        let backoff = self.in_backoff.len();
        let unschedulable = self.unschedulable.len();
        Lengths { active, backoff, unschedulable, gated: self.pods.len() - active - backoff - unschedulable }
    }

    fn flush_expired(&mut self, now: Instant) {
        while let Some(((end, _), key)) = self.in_backoff.first_key_value()
            && *end <= now
        {
            self.requeue(&key.clone(), now);
        }
        while let Some(((since, _), key)) = self.unschedulable.first_key_value()
            && *since + MAX_UNSCHEDULABLE_DURATION <= now
        {
            self.requeue(&key.clone(), now);
        }
    }

    fn requeue(&mut self, key: &ObjectKey, now: Instant) {
        if let Some((queued, _)) = self.take(key) {
            let state = self.active_or_backoff(&queued, now);
            self.insert(queued, state);
        }
    }

    fn backoff_end(&self, queued: &QueuedPod) -> Instant {
        queued.last_failure + self.backoff.after(queued.attempts)
    }

    fn active_or_backoff(&self, queued: &QueuedPod, now: Instant) -> State {
        if self.backoff_end(queued) > now { State::Backoff } else { State::Active }
    }

    fn take(&mut self, key: &ObjectKey) -> Option<(QueuedPod, State)> {
        let (queued, state) = self.pods.remove(key)?;
        match state {
            State::Active => {
                self.active.remove(&(Reverse(queued.pod.priority()), queued.last_failure, queued.sequence))
            }
            State::Backoff => self.in_backoff.remove(&(self.backoff_end(&queued), queued.sequence)),
            State::Unschedulable => {
                let groups = self.rejected.entry(queued.unschedulable_plugins).or_default();
                if let Entry::Occupied(mut group) = groups.entry(queued.group()) {
                    group.get_mut().remove(&queued.sequence);
                    if group.get().is_empty() {
                        group.remove();
                    }
                }
                if groups.is_empty() {
                    self.rejected.remove(&queued.unschedulable_plugins);
                }
                self.unschedulable.remove(&(queued.last_failure, queued.sequence))
            }
            State::Gated => None,
        };
        Some((queued, state))
    }

    fn insert(&mut self, queued: QueuedPod, state: State) {
        let key = queued.pod.key();
        let sequence = queued.sequence;
        match state {
            State::Active => {
                self.active.insert((Reverse(queued.pod.priority()), queued.last_failure, sequence), key.clone())
            }
            State::Backoff => self.in_backoff.insert((self.backoff_end(&queued), sequence), key.clone()),
            State::Unschedulable => {
                let groups = self.rejected.entry(queued.unschedulable_plugins).or_default();
                groups.entry(queued.group()).or_default().insert(sequence, key.clone());
                self.unschedulable.insert((queued.last_failure, sequence), key.clone())
            }
            State::Gated => None,
        };
        self.pods.insert(key, (queued, state));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::framework::{
        Plugin, PodParser,
        fixtures::{decode, pod_info},
    };

    const BACKOFF: Backoff = Backoff { initial: Duration::from_secs(1), max: Duration::from_secs(10) };

    fn add(queue: &mut SchedulingQueue, name: &str, spec: Value, now: Instant) {
        let object = json!({"metadata": {"name": name, "uid": name}, "spec": spec});
        queue.add(pod_info(&object), now);
    }

    fn next(queue: &mut SchedulingQueue, now: Instant) -> Option<String> {
        let queued = queue.pop(now)?;
        let name = queued.pod.key().name.to_string();
        queue.add_failed(queued, [Plugin::NodeResourcesFit].into_iter().collect(), now);
        Some(name)
    }

    #[test]
    fn pods_are_popped_by_priority_unless_they_are_gated() {
        let mut queue = SchedulingQueue::new(BACKOFF);
        let now = Instant::now();
        add(&mut queue, "a", json!({}), now);
        add(&mut queue, "b", json!({"priority": 5}), now);
        add(&mut queue, "c", json!({"priority": 9, "schedulingGates": [{"name": "x"}]}), now);
        assert_eq!(
            [next(&mut queue, now), next(&mut queue, now), next(&mut queue, now)],
            [Some("b".into()), Some("a".into()), None]
        );
        add(&mut queue, "c", json!({"priority": 9}), now);
        assert_eq!(next(&mut queue, now), Some("c".into()));
    }

    #[test]
    fn an_unschedulable_pod_waits_for_an_event_or_five_minutes() {
        let mut queue = SchedulingQueue::new(BACKOFF);
        let mut now = Instant::now();
        add(&mut queue, "a", json!({}), now);
        assert_eq!(next(&mut queue, now), Some("a".into()));
        now += Duration::from_secs(60);
        assert_eq!(next(&mut queue, now), None);
        queue.requeue_if(now, |_| true, |_| false, |queued| queued.unschedulable_plugins.contains(Plugin::NodePorts));
        assert_eq!(next(&mut queue, now), None);
        queue.requeue_if(
            now,
            |_| true,
            |_| false,
            |queued| queued.unschedulable_plugins.contains(Plugin::NodeResourcesFit),
        );
        assert_eq!(next(&mut queue, now), Some("a".into()));

        // The pod is in backoff, but is popped because no other pod is active.
        queue.requeue_if(now, |_| true, |_| false, |_| true);
        assert_eq!(queue.lengths(), Lengths { backoff: 1, ..Lengths::default() });
        assert_eq!(next(&mut queue, now), Some("a".into()));
        assert_eq!(queue.next_deadline(), Some(now + MAX_UNSCHEDULABLE_DURATION));
        now += MAX_UNSCHEDULABLE_DURATION;
        assert_eq!(next(&mut queue, now), Some("a".into()));
    }

    #[test]
    fn one_hint_decides_for_all_replicas() {
        let mut queue = SchedulingQueue::new(BACKOFF);
        let mut parser = PodParser::default();
        let now = Instant::now();
        for number in 0..100 {
            let pod = json!({"metadata": {"name": number.to_string()}, "spec": {"priority": number % 2}});
            queue.add(parser.parse(decode(&pod)), now);
        }
        while next(&mut queue, now).is_some() {}
        let mut hints = 0;
        queue.requeue_if(
            now,
            |_| true,
            |_| true,
            |queued| {
                hints += 1;
                queued.pod.priority() == 1
            },
        );
        assert_eq!((hints, queue.lengths()), (2, Lengths { backoff: 50, unschedulable: 50, ..Lengths::default() }));
    }

    #[test]
    fn pods_that_an_event_cannot_help_are_not_visited() {
        let mut queue = SchedulingQueue::new(BACKOFF);
        let now = Instant::now();
        for plugin in [Plugin::NodeResourcesFit, Plugin::VolumeBinding, Plugin::InterPodAffinity] {
            add(&mut queue, &plugin.to_string(), json!({}), now);
            let queued = queue.pop(now).unwrap();
            queue.add_failed(queued, PluginSet::of(&[plugin]), now);
        }
        let mut hints = 0;
        let count = |_: &QueuedPod| {
            hints += 1;
            true
        };
        queue.requeue_if(now, |plugins| plugins.contains(Plugin::InterPodAffinity), |_| false, count);
        assert_eq!((hints, queue.lengths().unschedulable, queue.rejected.len()), (1, 2, 2));
    }

    #[test]
    fn after_an_error_a_pod_waits_for_its_whole_backoff() {
        let mut queue = SchedulingQueue::new(BACKOFF);
        let now = Instant::now();
        add(&mut queue, "a", json!({}), now);
        let queued = queue.pop(now).unwrap();
        queue.add_failed(queued, PluginSet::default(), now);
        assert!(queue.pop(now).is_none());
        assert_eq!(queue.next_deadline(), Some(now + Duration::from_secs(1)));
        assert!(queue.pop(now + Duration::from_secs(1)).is_some());
    }

    #[test]
    fn a_retried_pod_goes_behind_those_that_arrived_before_its_failure() {
        let mut queue = SchedulingQueue::new(BACKOFF);
        let start = Instant::now();
        add(&mut queue, "old", json!({}), start);
        add(&mut queue, "new", json!({}), start + Duration::from_secs(1));
        let old = queue.pop(start).unwrap();
        queue.add_failed(old, PluginSet::default(), start + Duration::from_secs(2));
        assert_eq!(next(&mut queue, start + Duration::from_secs(60)), Some("new".into()));
    }

    #[test]
    fn a_namespace_with_slow_cycles_yields_to_others_of_its_priority() {
        let mut queue = SchedulingQueue::new(BACKOFF);
        let now = Instant::now();
        for (namespace, name, priority) in [("slow", "a", 1), ("slow", "b", 0), ("slow", "c", 0), ("other", "d", 0)] {
            let metadata = json!({"namespace": namespace, "name": name});
            queue.add(pod_info(&json!({"metadata": metadata, "spec": {"priority": priority}})), now);
        }
        queue.record_cycle("slow".into(), Duration::from_secs(1), now);
        assert_eq!(std::iter::from_fn(|| next(&mut queue, now)).collect::<String>(), "adbc");
    }
}
