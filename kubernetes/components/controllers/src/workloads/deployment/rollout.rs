//! A Deployment with its ReplicaSets during one sync. The strategies change copies. [`Rollout::finish`] then writes
//! each changed ReplicaSet once, and the status after them.

use std::sync::Arc;

use api_types::{
    ApiObject, Str, Time,
    apps::{Deployment, DeploymentStatus, DeploymentStrategyType, ReplicaSet, ReplicaSetSpec},
    meta::{ConditionStatus, ObjectMeta},
};
use time::OffsetDateTime;

use super::{
    annotations::{self, REVISION},
    limits::{self, max_surge},
    progress::{self, set_progressing},
};
use crate::{
    runner::{Event, Outcome, Plan, View, Write},
    workloads::template::{POD_TEMPLATE_HASH, compute_hash, equal_as_json, equal_ignore_hash},
};

const NAME_LENGTH_MAX: usize = 253;

pub struct Rollout {
    pub deployment: Arc<Deployment>,
    /// The stored status, with the conditions that this sync has set so far.
    pub status: DeploymentStatus,
    /// The value for the Deployment's revision annotation.
    revision: Option<Str>,
    /// Oldest first.
    pub sets: Vec<Set>,
    /// The index of the new ReplicaSet: the one with the Deployment's template.
    pub new: Option<usize>,
    pub plan: Plan,
    /// Deletes of old revisions. They come last, since nothing depends on them.
    obsolete: Vec<Write>,
    pub now: OffsetDateTime,
}

/// A ReplicaSet before and after this sync.
pub struct Set {
    /// `None` if this sync creates it.
    stored: Option<Arc<ReplicaSet>>,
    pub object: Arc<ReplicaSet>,
}

fn replicas(set: &ReplicaSet) -> i64 {
    set.spec.replicas.unwrap_or(1).into()
}

impl Set {
    pub fn replicas(&self) -> i64 {
        replicas(&self.object)
    }

    /// The replicas before this sync.
    pub fn stored_replicas(&self) -> Option<i64> {
        self.stored.as_deref().map(replicas)
    }

    pub fn is_active(&self) -> bool {
        self.replicas() > 0
    }

    pub fn available(&self) -> i64 {
        self.object.status.available_replicas.into()
    }

    /// The available pods that a scale-down can rely on. The status may still count pods that were deleted for an
    /// earlier spec, that are about to be deleted for this one, or that a longer `minReadySeconds` makes unavailable.
    pub fn confirmed_available(&self) -> i64 {
        let is_current = self.stored.as_deref().is_some_and(|stored| {
            stored.status.observed_generation >= stored.metadata.generation
                && stored.spec.min_ready_seconds == self.object.spec.min_ready_seconds
        });
        if is_current { self.available().min(self.replicas()) } else { 0 }
    }

    /// Sets the replicas, and with them the replica annotations. Returns whether the number changed.
    pub fn scale(&mut self, replicas: i64, deployment: &Deployment) -> bool {
        if self.replicas() == replicas {
            return false;
        }
        let set = Arc::make_mut(&mut self.object);
        set.spec.replicas = Some(limits::field(replicas));
        annotations::set_replicas(set, deployment);
        true
    }
}

impl Rollout {
    pub fn new(deployment: Arc<Deployment>, mut sets: Vec<Arc<ReplicaSet>>, now: OffsetDateTime) -> Self {
        sets.sort_by(|a, b| creation_order(a).cmp(&creation_order(b)));
        let new = find_new_replica_set(&deployment, &sets);
        let sets = sets.into_iter().map(|set| Set { stored: Some(set.clone()), object: set }).collect();
        let status = deployment.status.clone();
        Self { deployment, status, revision: None, sets, new, plan: Plan::none(), obsolete: Vec::new(), now }
    }

    pub fn replicas(&self) -> i64 {
        limits::replicas(&self.deployment)
    }

    pub fn new_set(&self) -> Option<&Set> {
        self.new.map(|at| &self.sets[at])
    }

    /// The indexes of all ReplicaSets but the new one.
    pub fn old(&self) -> Vec<usize> {
        (0..self.sets.len()).filter(|at| Some(*at) != self.new).collect()
    }

    /// The replicas that the new ReplicaSet may have, given that it has `current` now.
    pub fn new_set_replicas(&self, current: i64) -> i64 {
        let desired = self.replicas();
        if self.deployment.spec.strategy.type_ == DeploymentStrategyType::Recreate {
            return desired;
        }
        let room = desired + max_surge(&self.deployment) - self.sets.iter().map(Set::replicas).sum::<i64>();
        if room <= 0 { current } else { current + room.min(desired - current) }
    }

    fn next_revision(&self) -> i64 {
        let revisions = self.old().into_iter().filter_map(|at| annotations::revision(&self.sets[at].object));
        revisions.max().unwrap_or(0).max(0).saturating_add(1)
    }

    /// Gives an existing new ReplicaSet the highest revision, and the Deployment the same.
    pub fn sync_revision(&mut self) {
        let Some(new) = self.new else { return };
        let missing = annotations::missing(&self.sets[new].object, &self.deployment, self.next_revision());
        let set = &mut self.sets[new].object;
        if !missing.is_empty() {
            Arc::make_mut(set).metadata.annotations.extend(missing);
        }
        if set.spec.min_ready_seconds != self.deployment.spec.min_ready_seconds {
            Arc::make_mut(set).spec.min_ready_seconds = self.deployment.spec.min_ready_seconds;
        }
        self.revision = set.metadata.annotations.get(REVISION).cloned();
        if progress::has_deadline(&self.deployment) && progress::progressing(&self.status).is_none() {
            let message = format!("Found new replica set \"{}\"", set.name());
            set_progressing(&mut self.status, ConditionStatus::True, "FoundNewReplicaSet", &message, self.now);
        }
    }

    /// Creates the new ReplicaSet if there is none. Returns false if its name is taken: the collision count then goes
    /// up, and the next sync tries another name.
    pub fn ensure_new_set(&mut self, view: &View) -> bool {
        if self.new.is_some() {
            return true;
        }
        let deployment = &*self.deployment;
        let hash = compute_hash(&deployment.spec.template, deployment.status.collision_count);
        let name = replica_set_name(deployment.name(), &hash);
        if view.get::<ReplicaSet>(deployment.namespace(), &name).is_some() {
            self.status.collision_count = Some(deployment.status.collision_count.unwrap_or(0).saturating_add(1));
            return false;
        }
        let mut template = deployment.spec.template.clone();
        let mut selector = deployment.spec.selector.clone();
        template.metadata.labels.insert(POD_TEMPLATE_HASH, &*hash);
        selector.get_or_insert_default().match_labels.insert(POD_TEMPLATE_HASH, hash);
        let metadata = ObjectMeta {
            owner_references: [deployment.controller_reference()].into(),
            labels: template.metadata.labels.clone(),
            ..ObjectMeta::named(deployment.namespace(), &name)
        };
        let spec = ReplicaSetSpec {
            replicas: Some(limits::field(self.new_set_replicas(0))),
            min_ready_seconds: deployment.spec.min_ready_seconds,
            selector,
            template,
            ..ReplicaSetSpec::default()
        };
        let mut set = ReplicaSet { metadata, spec, ..ReplicaSet::default() };
        let revision = self.next_revision();
        let missing = annotations::missing(&set, deployment, revision);
        set.metadata.annotations.extend(missing);
        annotations::set_replicas(&mut set, deployment);
        self.new = Some(self.sets.len());
        self.sets.push(Set { stored: None, object: Arc::new(set) });
        self.revision = Some(revision.to_string().into());
        if progress::has_deadline(deployment) {
            let message = format!("Created new replica set \"{name}\"");
            set_progressing(&mut self.status, ConditionStatus::True, "NewReplicaSetCreated", &message, self.now);
        }
        true
    }

    /// Deletes the old ReplicaSets beyond `revisionHistoryLimit`, unless they still have pods.
    pub fn clean_up(&mut self) {
        let Some(limit) = self.deployment.spec.revision_history_limit.filter(|limit| *limit != i32::MAX) else {
            return;
        };
        let mut old: Vec<_> = self.old().into_iter().map(|at| &*self.sets[at].object).collect();
        old.retain(|set| !set.is_deleted());
        old.sort_by_key(|set| annotations::revision(set));
        let surplus = old.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
        let is_empty = |set: &&ReplicaSet| {
            set.metadata.generation <= set.status.observed_generation && replicas(set) == 0 && set.status.replicas == 0
        };
        self.obsolete.extend(old.into_iter().take(surplus).filter(is_empty).map(Write::delete));
    }

    /// The plan for all changes. `status` computes the Deployment's next status.
    pub fn finish(mut self, status: fn(&mut Rollout) -> DeploymentStatus) -> Plan {
        let mut status = status(&mut self);
        // The create comes first, so that nothing scales down for a ReplicaSet that cannot be created.
        let (created, existing): (Vec<_>, Vec<_>) = self.sets.iter().partition(|set| set.stored.is_none());
        let create_failure = created.first().filter(|_| progress::has_deadline(&self.deployment));
        let create_failure = create_failure.map(|set| create_failure_prefix(&set.object));
        for write in created.into_iter().chain(existing).filter_map(|set| write_set(&self.deployment, set)) {
            self.plan.write(write);
        }

        let Self { deployment, revision, now, mut plan, obsolete, .. } = self;
        let update_status = move |outcome: &Outcome| {
            if outcome.failed {
                let (prefix, error) = create_failure.zip(outcome.error.as_ref()).filter(|_| outcome.created == 0)?;
                status = deployment.status.clone();
                let message = format!("{prefix}{error}");
                set_progressing(&mut status, ConditionStatus::False, "ReplicaSetCreateError", &message, now);
            }
            let revision = revision.filter(|revision| deployment.annotation(REVISION) != Some(revision));
            if revision.is_none() && status == deployment.status {
                return None;
            }
            let mut deployment = Deployment { status, ..(*deployment).clone() };
            if let Some(revision) = revision.filter(|_| !outcome.failed) {
                deployment.metadata.annotations.insert(REVISION, revision);
            }
            Some(Write::update_status(deployment))
        };
        plan.then(move |outcome| update_status(outcome).into_iter().chain(obsolete).collect());
        plan
    }
}

/// The write for a ReplicaSet that this sync creates or changes.
fn write_set(deployment: &Deployment, set: &Set) -> Option<Write> {
    let write = match &set.stored {
        Some(stored) if Arc::ptr_eq(stored, &set.object) => return None,
        Some(_) => Write::update((*set.object).clone()),
        None => {
            let failure = Event::warning(deployment, "ReplicaSetCreateError", create_failure_prefix(&set.object));
            Write::create((*set.object).clone()).on_failure(failure)
        }
    };
    let from = set.stored_replicas().unwrap_or(0);
    let to = set.replicas();
    if from == to {
        return Some(write);
    }
    let direction = if from < to { "up" } else { "down" };
    let message = format!("Scaled {direction} replica set {} from {from} to {to}", set.object.name());
    Some(write.on_success(Event::normal(deployment, "ScalingReplicaSet", message)))
}

fn create_failure_prefix(set: &ReplicaSet) -> String {
    format!("Failed to create new replica set \"{}\": ", set.name())
}

/// The oldest ReplicaSet with the Deployment's template.
fn find_new_replica_set(deployment: &Deployment, sets: &[Arc<ReplicaSet>]) -> Option<usize> {
    let template = &deployment.spec.template;
    let equal: Vec<_> = (0..sets.len()).filter(|at| equal_ignore_hash(&sets[*at].spec.template, template)).collect();
    if let [only] = equal[..] {
        return Some(only);
    }
    // Earlier releases created a ReplicaSet for each spelling of a quantity. Choosing another would replace all pods.
    equal.iter().find(|at| equal_as_json(&sets[**at].spec.template, template)).or(equal.first()).copied()
}

fn creation_order(set: &ReplicaSet) -> (Option<Time>, &str) {
    (set.metadata.creation_timestamp, set.name())
}

/// A long Deployment name is truncated, so that the hash fits.
fn replica_set_name(deployment: &str, hash: &str) -> String {
    let room = NAME_LENGTH_MAX - 1 - hash.len();
    format!("{}-{hash}", &deployment[..deployment.len().min(room)])
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_replica_set_with_the_same_spelling_stays_the_new_one() {
        let with_memory = |memory: &str| {
            let container = json!({"resources": {"limits": {"memory": memory}}});
            json!({"spec": {"template": {"spec": {"containers": [container]}}}})
        };
        let find = |wanted: &str, stored: &[&str]| {
            let sets: Vec<_> = stored.iter().map(|one| Arc::new(Json::from_json(&with_memory(one)).unwrap())).collect();
            find_new_replica_set(&Deployment::from_json(&with_memory(wanted)).unwrap(), &sets)
        };
        assert_eq!(find("1024", &["1Ki", "1024"]), Some(1));
        assert_eq!(find("1024", &["2Ki", "1Ki", "1Ki"]), Some(1));
        assert_eq!(find("1024", &["2Ki"]), None);
    }
}
