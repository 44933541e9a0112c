//! What a Deployment has, and what becomes of it. Changes are made to copies here; [`Rollout::finish`] writes each
//! changed ReplicaSet once, then the status.

use std::sync::Arc;

use api_client::resource::{DEPLOYMENTS, REPLICA_SETS};
use schema::{Object, ObjectExt, time::Time};
use serde_json::{Value, json};

use super::{
    annotations::{self, REVISION},
    progress, rolling,
};
use crate::{
    Event, Outcome, Plan, Step, View, Write,
    share::replicas,
    status::set_count,
    template::{TEMPLATE_HASH, hash, same_template},
};

pub struct Rollout {
    pub deployment: Arc<Object>,
    /// The status as it was, with conditions that are set on the way.
    pub status: Value,
    /// For the Deployment's own annotation.
    revision: Option<String>,
    /// Oldest first.
    pub sets: Vec<Set>,
    /// The place of the one with the Deployment's template.
    pub current: Option<usize>,
    pub plan: Plan,
    /// Deletes of old revisions. They come last, since nothing depends on them.
    pub obsolete: Vec<Write>,
    pub now: Time,
}

/// A ReplicaSet.
pub struct Set {
    /// As it is stored; nothing if it is made now.
    pub was: Option<Arc<Object>>,
    pub is: Arc<Object>,
}

impl Set {
    pub fn replicas(&self) -> i64 {
        replicas(&self.is)
    }

    pub fn is_active(&self) -> bool {
        self.replicas() > 0
    }

    pub fn available(&self) -> i64 {
        self.is.int("/status/availableReplicas").unwrap_or(0)
    }

    /// True if that is another size. With it go the annotations about the Deployment's size.
    pub fn scale(&mut self, size: i64, deployment: &Object) -> bool {
        if self.replicas() == size {
            return false;
        }
        let set = Arc::make_mut(&mut self.is);
        set["spec"]["replicas"] = size.into();
        annotations::set_sizes(set, deployment);
        true
    }
}

impl Rollout {
    pub fn new(deployment: Arc<Object>, mut sets: Vec<Arc<Object>>, now: Time) -> Self {
        sets.sort_by(|a, b| age(a).cmp(&age(b)));
        let template = &deployment["spec"]["template"];
        let current = sets.iter().position(|set| same_template(&set["spec"]["template"], template));
        let sets = sets.into_iter().map(|set| Set { was: Some(set.clone()), is: set }).collect();
        let status = deployment["status"].clone();
        Self { deployment, status, revision: None, sets, current, plan: Plan::none(), obsolete: Vec::new(), now }
    }

    pub fn replicas(&self) -> i64 {
        replicas(&self.deployment)
    }

    pub fn current(&self) -> Option<&Set> {
        self.current.map(|at| &self.sets[at])
    }

    /// The places of all but the current one.
    pub fn old(&self) -> Vec<usize> {
        (0..self.sets.len()).filter(|at| Some(*at) != self.current).collect()
    }

    fn next_revision(&self) -> i64 {
        self.old().iter().filter_map(|at| annotations::revision(&self.sets[*at].is)).max().unwrap_or(0).max(0) + 1
    }

    /// The current ReplicaSet has the highest revision, and the Deployment says the same.
    pub fn sync_revision(&mut self) {
        let Some(current) = self.current else { return };
        let missing = annotations::missing(&self.sets[current].is, &self.deployment, self.next_revision());
        let min_ready = &self.deployment["spec"]["minReadySeconds"];
        let set = &mut self.sets[current].is;
        if !missing.is_empty() {
            annotations::add(Arc::make_mut(set), missing);
        }
        if set.int("/spec/minReadySeconds").unwrap_or(0) != min_ready.as_i64().unwrap_or(0) {
            Arc::make_mut(set)["spec"]["minReadySeconds"] = min_ready.as_i64().unwrap_or(0).into();
        }
        self.revision = set.annotation(REVISION).map(str::to_owned);
        if progress::has_deadline(&self.deployment) && progress::progressing(&self.status).is_none() {
            let text = format!("Found new replica set \"{}\"", set.name());
            progress::set_condition(&mut self.status, "Progressing", "True", "FoundNewReplicaSet", text, self.now);
        }
    }

    /// Makes the current ReplicaSet if there is none. False if its name is taken: then another one is tried next.
    pub fn make_current(&mut self, view: &dyn View) -> bool {
        if self.current.is_some() {
            return true;
        }
        let deployment = self.deployment.clone();
        let collisions = deployment.int("/status/collisionCount");
        let mut template = deployment["spec"]["template"].clone();
        let hash = hash(&template, collisions);
        let name = name(deployment.name(), &hash);
        if view.get(&REPLICA_SETS, deployment.namespace(), &name).is_some() {
            set_count(&mut self.status, "collisionCount", usize::try_from(collisions.unwrap_or(0) + 1).unwrap_or(1));
            return false;
        }
        template["metadata"]["labels"][TEMPLATE_HASH] = hash.as_str().into();
        let mut selector = deployment["spec"]["selector"].clone();
        selector["matchLabels"][TEMPLATE_HASH] = hash.into();
        let mut spec = json!({"replicas": 0, "selector": selector, "template": template});
        if let Some(seconds) = deployment.int("/spec/minReadySeconds").filter(|seconds| *seconds != 0) {
            spec["minReadySeconds"] = seconds.into();
        }
        let mut set = json!({
            "apiVersion": "apps/v1",
            "kind": "ReplicaSet",
            "metadata": {
                "name": name,
                "namespace": deployment.namespace(),
                "ownerReferences": [DEPLOYMENTS.owner_reference(&deployment, true)],
                "labels": spec["template"]["metadata"]["labels"],
            },
            "spec": spec,
        });
        let revision = self.next_revision();
        let missing = annotations::missing(&set, &deployment, revision);
        annotations::add(&mut set, missing);
        annotations::set_sizes(&mut set, &deployment);
        set["spec"]["replicas"] = rolling::size_of_new(self, 0).into();
        self.sets.push(Set { was: None, is: Arc::new(set) });
        self.current = Some(self.sets.len() - 1);
        self.revision = Some(revision.to_string());
        if progress::has_deadline(&deployment) {
            let text = format!("Created new replica set \"{name}\"");
            progress::set_condition(&mut self.status, "Progressing", "True", "NewReplicaSetCreated", text, self.now);
        }
        true
    }

    /// The plan that makes all this so. `status` says what the status becomes.
    pub fn finish(mut self, status: fn(&mut Rollout) -> Value) -> Plan {
        let next = status(&mut self);
        let mut failed = None;
        // Nothing shrinks for a new one that cannot be made.
        let (made, there): (Vec<_>, Vec<_>) = self.sets.iter().partition(|set| set.was.is_none());
        for set in made.into_iter().chain(there) {
            let name = set.is.name();
            let size = set.replicas();
            let scaled = |from: i64| {
                let direction = if from < size { "up" } else { "down" };
                let text = format!("Scaled {direction} replica set {name} from {from} to {size}");
                Event::normal(&self.deployment, "ScalingReplicaSet", text)
            };
            let mut write = match &set.was {
                Some(was) if Arc::ptr_eq(was, &set.is) => continue,
                Some(_) => Write::update(&REPLICA_SETS, (*set.is).clone()),
                None => {
                    let text = format!("Failed to create new replica set \"{name}\": ");
                    failed = progress::has_deadline(&self.deployment).then(|| text.clone());
                    Write::create(&REPLICA_SETS, (*set.is).clone()).failed(Event::warning(
                        &self.deployment,
                        "ReplicaSetCreateError",
                        text,
                    ))
                }
            };
            let from = set.was.as_ref().map_or(0, |was| replicas(was));
            if from != size {
                write = write.done(scaled(from));
            }
            self.plan.steps.push(Step::One(write));
        }

        let Self { deployment, revision, now, mut plan, obsolete, .. } = self;
        let report = move |outcome: &Outcome| {
            let mut next = next;
            if outcome.failed {
                let (Some(text), Some(error), 0) = (failed, &outcome.error, outcome.created) else { return Vec::new() };
                next = deployment["status"].clone();
                let text = text + error;
                progress::set_condition(&mut next, "Progressing", "False", "ReplicaSetCreateError", text, now);
            }
            let is_known = revision.is_none() || deployment.annotation(REVISION) == revision.as_deref();
            if is_known && next == deployment["status"] {
                return Vec::new();
            }
            let mut deployment = (*deployment).clone();
            deployment["status"] = next;
            if let Some(revision) = revision.filter(|_| !outcome.failed) {
                annotations::add(&mut deployment, vec![(REVISION.into(), revision)]);
            }
            vec![Write::update_status(&DEPLOYMENTS, deployment)]
        };
        plan.then = Some(Box::new(move |outcome| report(outcome).into_iter().chain(obsolete).collect()));
        plan
    }
}

/// What ReplicaSets are ordered by.
pub fn age(set: &Object) -> (&str, &str) {
    (set.text("/metadata/creationTimestamp"), set.name())
}

/// Names have at most 253 letters; the end says which one it is.
fn name(deployment: &str, hash: &str) -> String {
    let room = 252 - hash.len();
    format!("{}-{hash}", &deployment[..deployment.len().min(room)])
}
