//! Brings a StatefulSet's pods to the desired ordinals and revision (upstream's `StatefulSetControl`).
//!
//! A sync goes through the ordinals and handles the first pod that needs something, or with parallel pod management all
//! of them. Only when nothing is left to do, pods are deleted for an update.

use std::{cell::LazyCell, collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use api_types::{
    ApiObject, DecodeError, Str,
    apps::{ControllerRevision, PodManagementPolicyType, StatefulSet, StatefulSetUpdateStrategyType},
    core::{Pod, PodPhase},
};
use time::OffsetDateTime;

use super::{
    identity::{self, ordinal, ordinals, revision_of},
    storage,
};
use crate::{
    objects::{
        int_or_percent::{Round, scaled_value},
        pods,
        status::count,
    },
    runner::{Event, Plan, Step, View, Write},
    workloads::history::template_of,
};

#[derive(Debug, thiserror::Error)]
#[error("cannot decode ControllerRevision {name}: {source}")]
struct InvalidRevision {
    name: Str,
    source: DecodeError,
}

pub struct Control<'a> {
    set: &'a StatefulSet,
    /// By ordinal.
    pods: BTreeMap<i64, &'a Pod>,
    /// The revision that pods had before the update.
    current: &'a ControllerRevision,
    update: &'a ControllerRevision,
    view: &'a View,
    now: OffsetDateTime,
    is_parallel: bool,
    has_max_unavailable: bool,
}

impl<'a> Control<'a> {
    pub fn new(
        set: &'a StatefulSet,
        pods: &'a [Arc<Pod>],
        current: &'a ControllerRevision,
        update: &'a ControllerRevision,
        view: &'a View,
        now: OffsetDateTime,
        has_max_unavailable: bool,
    ) -> Self {
        let pods = pods.iter().filter_map(|pod| Some((ordinal(pod)?, &**pod))).collect();
        let is_parallel = set.spec.pod_management_policy == PodManagementPolicyType::Parallel;
        Self { set, pods, current, update, view, now, is_parallel, has_max_unavailable }
    }

    fn is_available(&self, pod: &Pod) -> bool {
        pods::is_available(pod, self.set.spec.min_ready_seconds, self.now) && !pod.is_deleted()
    }

    /// Creates and deletes pods for the desired ordinals. Returns whether an update may proceed.
    pub fn scale(&self, plan: &mut Plan) -> bool {
        if let Err(error) = storage::check_size(self.set) {
            plan.events.push(Event::warning(self.set, "FailedCreate", error.to_string()));
            return false;
        }
        self.view.add_cost(self.pods.len() * self.set.spec.volume_claim_templates.len());
        self.process_replicas(plan) && self.process_condemned(plan)
    }

    /// Returns false if a pod holds up the later ones.
    fn process_replicas(&self, plan: &mut Plan) -> bool {
        // Each pod waits only for its own claims: a quota that rejects the last claim must not block all pods.
        let mut chains = Vec::new();
        let mut may_proceed = true;
        let mut creates_pod = false;
        let burst = LazyCell::new(|| {
            // Pods below the partition are made from the current revision, which may be far larger than the template.
            let template = self.current.data.as_str().len().max(self.update.data.as_str().len());
            let bytes = template + storage::claim_bytes(self.set);
            pods::limit_by_size(pods::burst_size(self.pods.len()), bytes)
        });
        for ordinal in ordinals(self.set) {
            if !chains.is_empty() && chains.len() == *burst {
                // A new pod queues the set again, but a written claim does not.
                if !creates_pod {
                    plan.requeue_after(Duration::ZERO);
                }
                may_proceed = false;
                break;
            }
            let pod = self.pods.get(&ordinal);
            let chain = match pod {
                Some(pod) => self.process_replica(pod, plan),
                None => match self.new_pod(ordinal) {
                    Ok(new) => self.create_replica(new, plan),
                    // The later ordinals would fail too, and there may be billions.
                    Err(error) => {
                        plan.fail(error);
                        may_proceed = false;
                        break;
                    }
                },
            };
            creates_pod |= pod.is_none() && !chain.is_empty();
            chains.extend(Some(chain).filter(|chain| !chain.is_empty()));
            may_proceed = self.is_parallel || pod.is_some_and(|pod| !pod.is_terminal() && self.is_available(pod));
            if !may_proceed {
                break;
            }
        }
        plan.steps.push(Step::SlowStartChains(chains));
        may_proceed
    }

    fn create_replica(&self, pod: Pod, plan: &mut Plan) -> Vec<Write> {
        // The claims of the previous pod with this name are being deleted with it, and the new pod must not get them.
        if storage::has_stale_claim(self.set, &pod, self.view) {
            return Vec::new();
        }
        let (created, mut failed) = self.events(["Create", "SuccessfulCreate", "FailedCreate"], &pod);
        match storage::create_claims(self.set, &pod, self.view) {
            Ok(mut writes) => {
                writes.push(Write::create(pod).on_success(created).on_failure(failed));
                writes
            }
            Err(error) => {
                failed.message += &error.to_string();
                plan.events.push(failed);
                plan.fail(error);
                Vec::new()
            }
        }
    }

    fn process_replica(&self, pod: &Pod, plan: &mut Plan) -> Vec<Write> {
        if pod.is_terminal() {
            return if pod.is_deleted() { Vec::new() } else { vec![self.delete(pod)] };
        }
        let mut writes = Vec::new();
        if pod.status.phase == PodPhase::Pending {
            match storage::create_claims(self.set, pod, self.view) {
                Ok(claims) => writes = claims,
                Err(error) => plan.fail(error),
            }
        }
        writes.extend(storage::update_claim_owners(self.set, pod, self.view));
        let may_update = self.is_parallel || self.is_available(pod);
        if may_update && !(identity::matches(pod, self.set) && storage::matches(self.set, pod)) {
            let mut pod = pod.clone();
            identity::update(&mut pod);
            storage::update_volumes(self.set, &mut pod);
            let (updated, failed) = self.events(["Update", "SuccessfulUpdate", "FailedUpdate"], &pod);
            writes.push(Write::update(pod).on_success(updated).on_failure(failed));
        }
        writes
    }

    /// Deletes the pods outside the desired ordinals, highest first. Returns false if the set must wait for them.
    fn process_condemned(&self, plan: &mut Plan) -> bool {
        let desired = ordinals(self.set);
        let condemned: Vec<_> = self.pods.iter().filter(|(ordinal, _)| !desired.contains(ordinal)).collect();
        // Without parallel pod management, all desired pods are available here.
        let first_unavailable = condemned.iter().find(|(_, pod)| !self.is_available(pod)).map(|(ordinal, _)| *ordinal);
        let mut chains = Vec::new();
        for (position, (ordinal, pod)) in condemned.iter().rev().enumerate() {
            // The claims get their owner before the pod is deleted, or the retention policy would miss them.
            let mut chain = storage::update_claim_owners(self.set, pod, self.view);
            let is_next = position == 0 && (self.is_available(pod) || Some(*ordinal) == first_unavailable);
            if !pod.is_deleted() && (self.is_parallel || is_next) {
                chain.push(self.delete(pod));
            }
            chains.push(chain);
        }
        plan.steps.push(Step::ParallelChains(chains));
        self.is_parallel || condemned.is_empty()
    }

    /// Deletes the pods of old revisions whose turn it is. Returns their number.
    pub fn update(&self, plan: &mut Plan) -> usize {
        if self.set.spec.update_strategy.type_ == StatefulSetUpdateStrategyType::OnDelete {
            return 0;
        }
        let next = if self.has_max_unavailable { self.next_within_budget() } else { Vec::from_iter(self.next_alone()) };
        if !next.is_empty() {
            plan.steps.push(Step::SlowStart(next.iter().map(|pod| self.delete(pod)).collect()));
        }
        next.len()
    }

    /// The outdated pods that are unavailable anyway, and the highest available ones that `maxUnavailable` allows.
    fn next_within_budget(&self) -> Vec<&'a Pod> {
        let desired = ordinals(self.set);
        let replicas = self.set.spec.replicas.unwrap_or(1);
        let available = self.pods.iter().filter(|(ordinal, pod)| desired.contains(ordinal) && self.is_available(pod));
        let unavailable = replicas - count(available.count());
        let rolling = self.set.spec.update_strategy.rolling_update.as_deref();
        let limit = scaled_value(rolling.and_then(|rolling| rolling.max_unavailable.as_ref()), replicas, Round::Down);
        let budget = usize::try_from(limit.max(1) - unavailable).unwrap_or(0);

        let updated = self.updated_ordinals();
        let candidates = self.pods.iter().rev().filter(|(ordinal, _)| updated.contains(ordinal)).map(|(_, pod)| *pod);
        // `process_replica` has deleted the pods that have ended.
        let outdated = candidates.filter(|pod| self.is_outdated(pod) && !pod.is_terminal());
        let (serving, mut next): (Vec<_>, Vec<_>) = outdated.partition(|pod| self.is_available(pod));
        next.extend(serving.into_iter().take(budget));
        next
    }

    /// The highest outdated pod, if all pods above it are available.
    fn next_alone(&self) -> Option<&'a Pod> {
        for ordinal in self.updated_ordinals().rev() {
            let pod = *self.pods.get(&ordinal)?;
            if self.is_outdated(pod) {
                return Some(pod);
            }
            if !self.is_available(pod) {
                return None;
            }
        }
        None
    }

    fn is_outdated(&self, pod: &Pod) -> bool {
        revision_of(pod) != self.update.name() && !pod.is_deleted()
    }

    /// The desired ordinals from the partition on.
    fn updated_ordinals(&self) -> Range<i64> {
        let desired = ordinals(self.set);
        desired.start + self.partition().unwrap_or(0).max(0)..desired.end
    }

    /// `None` if the strategy has no `rollingUpdate`.
    fn partition(&self) -> Option<i64> {
        Some(self.set.spec.update_strategy.rolling_update.as_deref()?.partition.unwrap_or(0).into())
    }

    /// A pod below the partition gets the current revision, any other the update revision.
    fn new_pod(&self, ordinal: i64) -> Result<Pod, InvalidRevision> {
        let set = self.set;
        // If pods are updated out of order, one that came back with the current revision would be deleted for ever.
        let is_out_of_order = self.is_parallel && self.has_max_unavailable;
        let implied = if is_out_of_order { 0 } else { set.status.current_replicas.into() };
        let partition = self.partition().unwrap_or(implied);
        let is_rolling = set.spec.update_strategy.type_ == StatefulSetUpdateStrategyType::RollingUpdate;
        let revision = if is_rolling && ordinal < ordinals(set).start + partition { self.current } else { self.update };
        let template =
            template_of(revision).map_err(|source| InvalidRevision { name: revision.name().into(), source })?;
        let mut pod = pods::from_template(&template, set);
        identity::init(&mut pod, set, ordinal, revision.name());
        storage::update_volumes(set, &mut pod);
        Ok(pod)
    }

    fn delete(&self, pod: &Pod) -> Write {
        let (deleted, failed) = self.events(["Delete", "SuccessfulDelete", "FailedDelete"], pod);
        Write::delete(pod).on_success(deleted).on_failure(failed)
    }

    /// The events for a successful and a failed write of a pod, from a verb and the two reasons.
    fn events(&self, [verb, success, failure]: [&'static str; 3], pod: &Pod) -> (Event, Event) {
        let subject = format!("{verb} Pod {} in StatefulSet {}", pod.name(), self.set.name());
        (
            Event::normal(self.set, success, format!("{subject} successful")),
            Event::warning(self.set, failure, format!("{subject} failed error: ")),
        )
    }
}
