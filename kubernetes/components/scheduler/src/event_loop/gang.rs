//! Gang scheduling: the pods of a PodGroup with a `gang` policy are scheduled in one cycle. Either `minCount` of them get
//! a node, or all give back what they were assumed to have. A gang that waits holds nothing, so gangs cannot deadlock.

use std::{sync::Arc, time::Duration};

use api_client::{Informer, Patch, Selection};
use api_types::{ApiObject, Json, Str, meta::Condition, scheduling_v1alpha2::PodGroup};
use serde_json::json;
use time::OffsetDateTime;
use tokio::time::Instant;
use tracing::warn;

use super::{
    Scheduler,
    schedule_one::{Reservation, ScheduleError},
};
use crate::{
    bind::Quorum,
    cache::NominatedPod,
    framework::{ObjectKey, Plugin, PluginSet, PodInfo},
    metrics::Outcome,
    plugins::{ClaimOutcome, held_claims},
    queue::QueuedPod,
    schedule::{Nomination, Unschedulable},
};

const SCHEDULED: &str = "PodGroupScheduled";
/// How long the first pod with a group waits for the list of PodGroups. Their API may not be served.
const FIRST_LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// No further member is tried after this long. Each has limits of its own, but no other pod is scheduled meanwhile.
const CYCLE_MAX: Duration = Duration::from_secs(10);

/// One pod's result in its gang's cycle.
enum Trial {
    /// The pod has a node once the victims have left it.
    Placed {
        reservation: Reservation,
        victims: Vec<Arc<PodInfo>>,
    },
    Failed(ScheduleError),
    /// Too many others had failed already, or the time was over.
    Skipped,
}

impl Scheduler {
    pub(super) async fn schedule_group_member(&mut self, queued: QueuedPod, profile: usize, key: ObjectKey) {
        let Some(group) = self.pod_group(&key).await else {
            return self.wait_for_group(queued, &format!("waiting for pod group {:?} to be created", key.name));
        };
        let gang = group.spec.scheduling_policy.gang.as_ref();
        let min_count = gang.map_or(0, |gang| usize::try_from(gang.min_count).unwrap_or(0));
        let name = queued.pod.scheduler_name().to_owned();
        let is_member = |pod: &PodInfo| pod.group().as_ref() == Some(&key) && !pod.is_terminating();
        let is_candidate = |pod: &PodInfo| is_member(pod) && pod.scheduler_name() == name;

        let assumed = self.assumed_pods.values().filter(|other| is_member(&other.pod)).count();
        let needed = min_count.saturating_sub(self.cache.group_size(&key).saturating_sub(assumed));
        if needed == 0 {
            let pod = queued.pod.key();
            self.schedule_alone(queued, profile).await;
            if self.assumed_pods.contains_key(&pod) {
                self.set_group_condition(&group, None);
            }
            return;
        }
        if assumed > 0 {
            // The binding cycles of the others may still fail, so it is not known yet how many pods are needed.
            return self.queue.add_failed(queued, PluginSet::default(), Instant::now());
        }
        if self.queue.count_if(is_candidate) + 1 < needed {
            let message = format!("waiting for minCount pods from a gang to appear: {} needs {min_count}", key.name);
            return self.wait_for_group(queued, &message);
        }
        let mut members = self.queue.take_if(is_candidate);
        members.push(queued);
        members.sort_by_key(|member| (std::cmp::Reverse(member.pod.priority()), member.arrival));
        self.schedule_gang(&group, members, needed, profile).await;
    }

    /// The informer starts with the first pod that has a group. It is not shared, because a new leader waits for all
    /// shared informers.
    async fn pod_group(&mut self, key: &ObjectKey) -> Option<Arc<PodGroup>> {
        if self.pod_groups.is_none() {
            let informer = Informer::start(self.client.clone(), Selection::all());
            let _ = tokio::time::timeout(FIRST_LIST_TIMEOUT, informer.synced()).await;
            self.pod_groups = Some(informer);
        }
        self.pod_groups.as_ref()?.get(&key.namespace, &key.name)
    }

    fn wait_for_group(&mut self, queued: QueuedPod, message: &str) {
        self.clear_nomination(&queued.pod.key());
        self.report_failure(&queued, Outcome::Unschedulable, message, Some(""));
        self.queue.add_failed(queued, PluginSet::of(&[Plugin::GangScheduling]), Instant::now());
    }

    async fn schedule_gang(&mut self, group: &PodGroup, members: Vec<QueuedPod>, needed: usize, profile: usize) {
        // The members must not be counted twice, as nominated and as assumed.
        let nominations: Vec<_> =
            members.iter().filter_map(|member| self.cache.remove_nomination(&member.pod.key())).collect();
        let mut trials = Vec::new();
        let mut placed = 0;
        let began = Instant::now();
        for (index, member) in members.iter().enumerate() {
            let trial = if placed + members.len() - index < needed || began.elapsed() > CYCLE_MAX {
                Trial::Skipped
            } else {
                self.try_member(&member.pod, profile, placed < needed).await
            };
            placed += usize::from(matches!(trial, Trial::Placed { .. }));
            trials.push(trial);
        }
        nominations.into_iter().for_each(|nominated| self.cache.nominate(nominated));
        let preempts = trials.iter().any(|trial| matches!(trial, Trial::Placed { victims, .. } if !victims.is_empty()));
        if placed >= needed && !preempts {
            self.set_group_condition(group, None);
            return self.bind_gang(members, trials, profile, Quorum::new(needed, placed));
        }
        for trial in trials.iter().rev() {
            if let Trial::Placed { reservation, victims } = trial {
                self.unreserve(reservation);
                for victim in victims {
                    self.cache.set_pod(victim.clone(), &reservation.node_name);
                }
            }
        }
        if placed >= needed {
            self.preempt_for_gang(group, members, trials, profile);
        } else {
            self.reject_gang(group, members, &trials);
        }
    }

    /// Assumes the pod on its best node, so that the next member sees it there. Victims leave only the cache.
    async fn try_member(&mut self, pod: &Arc<PodInfo>, profile: usize, may_preempt: bool) -> Trial {
        let (node, victims) =
            match self.select_node(pod, profile).await {
                Ok(node) => (node, Vec::new()),
                Err(ScheduleError::Unschedulable(Unschedulable {
                    nomination: Nomination::Preempt(candidate), ..
                })) if may_preempt => (candidate.node, candidate.victims),
                Err(error) => return Trial::Failed(error),
            };
        match self.reserve(pod, profile, node) {
            Ok(reservation) => {
                for victim in &victims {
                    self.cache.remove_pod(&victim.key());
                }
                Trial::Placed { reservation, victims }
            }
            Err(error) => Trial::Failed(error),
        }
    }

    /// The pods beyond `minCount` that found no node are scheduled alone later.
    fn bind_gang(&mut self, members: Vec<QueuedPod>, trials: Vec<Trial>, profile: usize, quorum: Quorum) {
        let quorum = Arc::new(quorum);
        for (member, trial) in members.into_iter().zip(trials) {
            match trial {
                Trial::Placed { reservation, .. } => self.bind(member, profile, reservation, Some(quorum.clone())),
                _ => self.queue.add_failed(member, PluginSet::default(), Instant::now()),
            }
        }
    }

    /// Every placed member is nominated, which keeps its place free while the victims terminate.
    fn preempt_for_gang(&mut self, group: &PodGroup, members: Vec<QueuedPod>, trials: Vec<Trial>, profile: usize) {
        let message = format!("pod group {} is waiting for the preemption of other pods", group.name());
        self.set_group_condition(group, Some(&message));
        for (member, trial) in members.into_iter().zip(trials) {
            let mut nominated = Str::default();
            self.cache.remove_nomination(&member.pod.key());
            if let Trial::Placed { reservation: Reservation { node_name, .. }, victims } = trial {
                if !victims.is_empty() {
                    self.clear_lower_priority_nominations(&member.pod, &node_name);
                    self.preempt(&member.pod, profile, victims, &node_name);
                }
                nominated = node_name.clone();
                self.cache.nominate(NominatedPod { node_name, pod: member.pod.clone() });
            }
            self.report_failure(&member, Outcome::Unschedulable, &message, Some(&nominated));
            self.queue.add_failed(member, PluginSet::all(), Instant::now());
        }
    }

    /// An event that helps any member retries the whole gang, so all get the plugins that rejected one of them.
    fn reject_gang(&mut self, group: &PodGroup, members: Vec<QueuedPod>, trials: &[Trial]) {
        let mut plugins = PluginSet::of(&[Plugin::GangScheduling]);
        let mut cause = None;
        let mut awaits_victims = false;
        let mut retries = false;
        for (member, trial) in members.iter().zip(trials) {
            let mut held = held_claims(&member.pod, &self.cache);
            if let Trial::Failed(error) = trial {
                cause.get_or_insert_with(|| format!("pod {}: {error}", member.pod.object.name()));
                match error {
                    ScheduleError::Unschedulable(Unschedulable { error, nomination, claims }) => {
                        plugins = plugins.union(error.unschedulable_plugins);
                        awaits_victims |= matches!(nomination, Nomination::Keep);
                        if let ClaimOutcome::Release(claims) = claims {
                            held.clone_from(claims);
                        }
                    }
                    _ => retries = true,
                }
            }
            if !held.is_empty() {
                self.release_claims(&member.pod, held);
                retries = true;
            }
        }
        // If no member has failed, the time was over. Retries after each backoff would stop all other pods half of
        // the time, so the gang waits like any unschedulable pod.
        let cause = cause.unwrap_or_else(|| format!("placing its pods takes more than {CYCLE_MAX:?}"));
        let message = format!("pod group {} is unschedulable: {cause}", group.name());
        self.set_group_condition(group, Some(&message));
        // The nominations end before any member is queued, or freeing their places would retry the gang at once.
        if !awaits_victims {
            members.iter().for_each(|member| self.clear_nomination(&member.pod.key()));
        }
        for member in members {
            self.report_failure(&member, Outcome::Unschedulable, &message, (!awaits_victims).then_some(""));
            self.queue.add_failed(member, if retries { PluginSet::default() } else { plugins }, Instant::now());
        }
    }

    /// Sets `PodGroupScheduled`, to false if there is a `failure`. Once it is true, it stays so.
    fn set_group_condition(&mut self, group: &PodGroup, failure: Option<&str>) {
        let old = group.status.conditions.find(SCHEDULED);
        if group.status.conditions.is_true(SCHEDULED) || old.is_some_and(|old| Some(old.message.as_str()) == failure) {
            return;
        }
        let since = old.filter(|_| failure.is_some()).and_then(|old| old.last_transition_time);
        let condition = Condition {
            type_: SCHEDULED.into(),
            status: failure.is_none().into(),
            reason: if failure.is_some() { "Unschedulable" } else { "Scheduled" }.into(),
            message: failure.unwrap_or_default().into(),
            observed_generation: group.metadata.generation,
            last_transition_time: since.or_else(|| Some(OffsetDateTime::now_utc().into())),
            ..Condition::default()
        };
        let mut patch =
            Patch::Strategic(json!({"status": {"conditions": [condition.to_json()]}})).with_uid(group.uid());
        if failure.is_some() {
            // A late failure must not replace the success of the next attempt.
            patch = patch.with_resource_version(group.resource_version());
        }
        let client = self.client.clone();
        let key = ObjectKey::of(group);
        self.spawn_write(async move {
            if let Err(error) = client.api::<PodGroup>().patch_status(&key.namespace, &key.name, &patch).await
                && !error.is_conflict()
            {
                warn!(group = %key, %error, "failed to update the pod group's condition");
            }
        });
    }
}
