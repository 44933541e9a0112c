//! StatefulSets: pods with numbers that keep their names and volumes (`pkg/controller/statefulset/`).
//!
//! Each plan goes over the numbers and does what the first pod needs that is not as it should be; with parallel pod
//! management, what all need. Only when nothing is left to do, one pod is ended for an update.

mod identity;
mod volumes;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api_client::{
    Key,
    resource::{CONTROLLER_REVISIONS, PERSISTENT_VOLUME_CLAIMS, PODS, STATEFUL_SETS},
};
use schema::{Object, ObjectExt, time::Time};
use serde_json::{Value, json};

use crate::{
    Controller, Event, Plan, Planned, Step, View, Watch, Write,
    claims::{self, Claimant, Claimed},
    history::{History, Naming, template_of},
    pods,
    share::replicas,
    status::set_count,
};
use identity::{ordinal, revision_of};

pub struct StatefulSets;

impl Controller for StatefulSets {
    fn watches(&self) -> Vec<Watch> {
        vec![
            Watch::each(&STATEFUL_SETS),
            claims::watch(&PODS, &STATEFUL_SETS),
            Watch::silent(&PERSISTENT_VOLUME_CLAIMS),
            Watch::silent(&CONTROLLER_REVISIONS),
        ]
    }

    fn plan(&self, key: &Key, view: &dyn View, now: Time) -> Planned {
        let Some(set) = view.get(&STATEFUL_SETS, &key.namespace, &key.name) else { return Ok(Plan::none()) };
        let selector = claims::selector(&set);
        let selects = |object: &Object| selector.matches(object);
        let claimant = Claimant { owner: &set, resource: &STATEFUL_SETS, selects: &selects, finalizer: None };
        let history = match History::of(&claimant, view)? {
            Ok(history) => history,
            Err(first) => return Ok(first),
        };
        let selects = |pod: &Object| selector.matches(pod) && identity::is_member(pod, &set);
        let claimant = Claimant { selects: &selects, ..claimant };
        let pods = match claimant.claim(view, &PODS, |_| true)? {
            Claimed::Objects(pods) => pods,
            Claimed::First(plan) => return Ok(plan),
        };

        let update = history.update(&set, Naming::StatefulSet, view);
        let named = |name: &str| history.revisions.iter().find(|revision| revision.name() == name).cloned();
        let current = named(set.text("/status/currentRevision")).unwrap_or_else(|| update.revision.clone());
        let live = [current.name().to_owned(), update.revision.name().to_owned()];
        let mut sync = Sync {
            set: &set,
            view,
            now,
            current,
            update: update.revision,
            is_parallel: set.text("/spec/podManagementPolicy") == "Parallel",
            plan: Plan::none(),
        };
        let makes_revision = update.write.is_some();
        sync.plan.steps.extend(update.write.map(Step::One));
        let mut status = sync.status(&pods, update.collisions);
        if !set.is_deleted() && sync.tend(&pods) {
            let ended = sync.update(&pods);
            let count = status.int("/currentReplicas").unwrap_or(0) - i64::from(ended);
            set_count(&mut status, "currentReplicas", usize::try_from(count).unwrap_or(0));
        }
        let mut plan = sync.plan;
        let is_live = |revision: &Object| {
            live.iter().any(|name| name == revision.name())
                || pods.iter().any(|pod| revision_of(pod) == revision.name())
        };
        plan.regardless(Step::Together(history.forget(&set, is_live)));

        let min_ready = set.int("/spec/minReadySeconds").unwrap_or(0);
        if min_ready > 0 && status.int("/readyReplicas").unwrap_or(0) != status.int("/availableReplicas").unwrap_or(0) {
            let next = pods::next_available(&pods, min_ready, now);
            plan.again_in(next.unwrap_or(Duration::from_secs(min_ready.unsigned_abs())));
        }
        plan.then = Some(Box::new(move |outcome| {
            // Without its revision the status would name one that is not there.
            if status == set["status"] || outcome.failed && makes_revision {
                return Vec::new();
            }
            let mut set = (*set).clone();
            set["status"] = status;
            vec![Write::update_status(&STATEFUL_SETS, set)]
        }));
        Ok(plan)
    }
}

struct Sync<'a> {
    set: &'a Arc<Object>,
    view: &'a dyn View,
    now: Time,
    /// What pods had before the update.
    current: Arc<Object>,
    update: Arc<Object>,
    is_parallel: bool,
    plan: Plan,
}

/// What one pod needs.
#[derive(Default)]
struct Care {
    volumes: Vec<Write>,
    pod: Vec<Write>,
    /// The others wait for it.
    holds_up: bool,
}

impl Sync<'_> {
    fn is_available(&self, pod: &Object) -> bool {
        pods::is_available(pod, self.set.int("/spec/minReadySeconds").unwrap_or(0), self.now) && !pod.is_deleted()
    }

    fn status(&self, pods: &[Arc<Object>], collisions: i64) -> Value {
        let set = self.set;
        let mut status = json!({
            "observedGeneration": set["metadata"]["generation"],
            "currentRevision": self.current.name(),
            "updateRevision": self.update.name(),
            "collisionCount": collisions,
        });
        if let Some(conditions) = set.pointer("/status/conditions") {
            status["conditions"] = conditions.clone();
        }
        let min_ready = set.int("/spec/minReadySeconds").unwrap_or(0);
        let number = |counts: &dyn Fn(&Object) -> bool| pods.iter().filter(|pod| counts(pod)).count();
        let is_ready = |pod: &Object| pod.text("/status/phase") == "Running" && pods::is_ready(pod);
        let ready = number(&is_ready);
        let has = |revision: &Object| number(&|pod| !pod.is_deleted() && revision_of(pod) == revision.name());
        let updated = has(&self.update);
        status["replicas"] = pods.len().into();
        status["availableReplicas"] =
            number(&|pod| is_ready(pod) && pods::is_available(pod, min_ready, self.now)).into();
        set_count(&mut status, "readyReplicas", ready);
        set_count(&mut status, "currentReplicas", has(&self.current));
        set_count(&mut status, "updatedReplicas", updated);
        let wanted = usize::try_from(replicas(set)).unwrap_or(0);
        let is_rolling = set.text("/spec/updateStrategy/type") == "RollingUpdate";
        if is_rolling && [updated, ready, pods.len()].iter().all(|count| *count == wanted) {
            set_count(&mut status, "currentReplicas", updated);
            status["currentRevision"] = self.update.name().into();
        }
        status
    }

    /// Brings the pods to their number. True if nothing is left to do or to wait for.
    fn tend(&mut self, pods: &[Arc<Object>]) -> bool {
        let by_ordinal: BTreeMap<i64, &Arc<Object>> =
            pods.iter().filter_map(|pod| Some((ordinal(pod)?, pod))).collect();
        let range = identity::range(self.set);
        let condemned: Vec<_> =
            by_ordinal.iter().filter(|(at, _)| !range.contains(*at)).map(|(_, pod)| (*pod).clone()).collect();
        let first_unavailable = range
            .clone()
            .map(|at| by_ordinal.get(&at).copied())
            .chain(condemned.iter().map(Some))
            .find(|pod| pod.is_none_or(|pod| !self.is_available(pod)))
            .flatten()
            .map(|pod| pod.uid().to_owned());

        // Each pod waits for its own claims only: a quota that refuses the last claim must not keep all pods away.
        let (mut chains, mut is_held_up) = (Vec::new(), false);
        for at in range {
            let care = self.care(at, by_ordinal.get(&at).copied());
            let chain: Vec<_> = care.volumes.into_iter().chain(care.pod).collect();
            if !chain.is_empty() {
                chains.push(chain);
            }
            if care.holds_up && !self.is_parallel {
                is_held_up = true;
                break;
            }
        }
        self.plan.steps.push(Step::SlowChains(chains));
        if is_held_up {
            return false;
        }

        // The highest number goes first.
        let condemned: Vec<_> = condemned.into_iter().rev().collect();
        let mut chains = Vec::new();
        for (place, pod) in condemned.iter().enumerate() {
            // The claims get their owner before the pod goes, or the retention policy would miss them.
            let mut chain = volumes::renew_owners(self.set, pod, self.view);
            let may_go = self.is_available(pod) || Some(pod.uid()) == first_unavailable.as_deref();
            if !pod.is_deleted() && (self.is_parallel || place == 0 && may_go) {
                chain.push(self.delete(pod));
            }
            chains.push(chain);
        }
        self.plan.steps.push(Step::Chains(chains));
        self.is_parallel || condemned.is_empty()
    }

    fn care(&mut self, at: i64, pod: Option<&Arc<Object>>) -> Care {
        let mut care = Care { holds_up: true, ..Care::default() };
        let Some(pod) = pod else {
            let pod = self.new_pod(at);
            match volumes::make(self.set, &pod, self.view) {
                // Volumes of the pod that had this name go with it; the new one must not get them.
                _ if volumes::are_of_former_pod(self.set, &pod, self.view) => {}
                Ok(volumes) => {
                    care.volumes = volumes;
                    care.pod.push(self.create(pod));
                }
                Err(error) => {
                    let text = self.says("Create", &pod, &format!("failed error: {error}"));
                    self.plan.events.push(Event::warning(self.set, "FailedCreate", text));
                    self.plan.error = Some(error);
                }
            }
            return care;
        };
        if pods::is_finished(pod) {
            if !pod.is_deleted() {
                care.pod.push(self.delete(pod));
            }
            return care;
        }
        if pod.text("/status/phase") == "Pending" {
            match volumes::make(self.set, pod, self.view) {
                Ok(volumes) => care.volumes = volumes,
                Err(error) => self.plan.error = Some(error),
            }
        }
        if !self.is_parallel && !self.is_available(pod) {
            care.volumes.extend(volumes::renew_owners(self.set, pod, self.view));
            return care;
        }
        care.holds_up = false;
        care.volumes.extend(volumes::renew_owners(self.set, pod, self.view));
        if !identity::is_right(pod, self.set) || !volumes::are_mounted(self.set, pod) {
            let mut pod = (**pod).clone();
            identity::set(&mut pod);
            volumes::mount(self.set, &mut pod);
            let done = Event::normal(self.set, "SuccessfulUpdate", self.says("Update", &pod, "successful"));
            let failed = Event::warning(self.set, "FailedUpdate", self.says("Update", &pod, "failed error: "));
            care.pod.push(Write::update(&PODS, pod).done(done).failed(failed));
        }
        care
    }

    /// Pods below the partition get what was there before the update.
    fn new_pod(&self, at: i64) -> Object {
        let set = self.set;
        let start = *identity::range(set).start();
        let is_rolling = set.text("/spec/updateStrategy/type") == "RollingUpdate";
        let partition = match set.pointer("/spec/updateStrategy/rollingUpdate") {
            Some(rolling) => rolling.int("/partition").unwrap_or(0),
            None => set.int("/status/currentReplicas").unwrap_or(0),
        };
        let revision = if is_rolling && at < start + partition { &self.current } else { &self.update };
        let mut pod = pods::from_template(&template_of(revision), &STATEFUL_SETS, set);
        identity::give(&mut pod, set, at, revision.name());
        volumes::mount(set, &mut pod);
        pod
    }

    fn says(&self, verb: &str, pod: &Object, how: &str) -> String {
        format!("{verb} Pod {} in StatefulSet {} {how}", pod.name(), self.set.name())
    }

    fn create(&self, pod: Object) -> Write {
        let done = Event::normal(self.set, "SuccessfulCreate", self.says("Create", &pod, "successful"));
        let failed = Event::warning(self.set, "FailedCreate", self.says("Create", &pod, "failed error: "));
        Write::create(&PODS, pod).done(done).failed(failed)
    }

    fn delete(&self, pod: &Object) -> Write {
        let done = Event::normal(self.set, "SuccessfulDelete", self.says("Delete", pod, "successful"));
        let failed = Event::warning(self.set, "FailedDelete", self.says("Delete", pod, "failed error: "));
        Write::delete(&PODS, pod).done(done).failed(failed)
    }

    /// Ends the highest pod of an older revision, if all above are available. True if it had the current one.
    fn update(&mut self, pods: &[Arc<Object>]) -> bool {
        if self.set.text("/spec/updateStrategy/type") == "OnDelete" {
            return false;
        }
        let partition = self.set.int("/spec/updateStrategy/rollingUpdate/partition").unwrap_or(0);
        let range = identity::range(self.set);
        let first = *range.start() + partition;
        let by_ordinal: BTreeMap<i64, _> = pods.iter().filter_map(|pod| Some((ordinal(pod)?, pod))).collect();
        for at in range.rev().take_while(|at| *at >= first) {
            let Some(pod) = by_ordinal.get(&at) else { return false };
            if revision_of(pod) != self.update.name() && !pod.is_deleted() {
                let delete = self.delete(pod);
                self.plan.write(delete);
                return true;
            }
            if !self.is_available(pod) {
                return false;
            }
        }
        false
    }
}
