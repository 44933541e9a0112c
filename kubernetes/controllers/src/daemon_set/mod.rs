//! DaemonSets: a pod on each node that it may be on (`pkg/controller/daemon/`). The controller says which node, the
//! scheduler binds.

mod nodes;
mod update;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api_client::{
    Change, Key,
    resource::{CONTROLLER_REVISIONS, DAEMON_SETS, NODES, PODS},
};
use schema::{Object, ObjectExt, time::Time};
use serde_json::{Value, json};

use crate::{
    Controller, Event, Plan, Planned, Step, View, Watch, Write,
    claims::{self, Claimant, Claimed},
    history::{History, Naming},
    pods,
    status::set_count,
};
use nodes::Place;

/// Pods that one plan makes, and deletes.
const BURST: usize = 250;
/// Seconds that a failed pod stays at most before another one is tried.
const LONGEST_BACKOFF: i64 = 900;
const REVISION: &str = "controller-revision-hash";
const GENERATION: &str = "pod-template-generation";

pub struct DaemonSets;

impl Controller for DaemonSets {
    fn watches(&self) -> Vec<Watch> {
        vec![
            Watch::each(&DAEMON_SETS),
            claims::watch(&PODS, &DAEMON_SETS),
            Watch::new(&NODES, |change, view| if matters(change) { all(view) } else { Vec::new() }),
            Watch::silent(&CONTROLLER_REVISIONS),
        ]
    }

    fn plan(&self, key: &Key, view: &dyn View, now: Time) -> Planned {
        let set = view.get(&DAEMON_SETS, &key.namespace, &key.name).filter(|set| !set.is_deleted());
        let Some(set) = set else { return Ok(Plan::none()) };
        let selector = claims::selector(&set);
        if selector.is_everything() {
            let text = "This daemon set is selecting all pods. A non-empty selector is required.";
            return Ok(Plan { events: vec![Event::warning(&set, "SelectingAll", text)], ..Plan::default() });
        }
        let selects = |object: &Object| selector.matches(object);
        let claimant = Claimant { owner: &set, resource: &DAEMON_SETS, selects: &selects, finalizer: None };
        let history = match History::of(&claimant, view)? {
            Ok(history) => history,
            Err(first) => return Ok(first),
        };
        let own = match claimant.claim(view, &PODS, |_| true)? {
            Claimed::Objects(pods) => pods,
            Claimed::First(plan) => return Ok(plan),
        };

        let update = history.update(&set, Naming::DaemonSet, view);
        let mut sync = Sync {
            set: &set,
            hash: update.revision.label(REVISION).unwrap_or("").to_owned(),
            places: nodes::places(&set, view.list(&NODES, ""), &own),
            now,
            plan: Plan::none(),
            create: Vec::new(),
            delete: Vec::new(),
        };
        sync.plan.steps.extend(update.write.map(Step::One));
        sync.plan.memory = sync.settle(view.memory());
        if sync.create.is_empty() && sync.delete.is_empty() {
            update::roll(&mut sync);
        }
        let mut status = sync.status();
        if update.collisions > 0 {
            status["collisionCount"] = update.collisions.into();
        }
        let mut plan = sync.finish();
        let is_live = |revision: &Object| {
            let hash = revision.label(REVISION);
            revision.name() == update.revision.name() || own.iter().any(|pod| pod.label(REVISION) == hash)
        };
        plan.regardless(Step::Together(history.forget(&set, is_live)));

        let min_ready = set.int("/spec/minReadySeconds").unwrap_or(0);
        if min_ready > 0 && status["numberReady"].as_i64() != Some(status["numberAvailable"].as_i64().unwrap_or(0)) {
            let next = pods::next_available(&own, min_ready, now);
            plan.again_in(next.unwrap_or(Duration::from_secs(min_ready.unsigned_abs())));
        }
        plan.then = Some(Box::new(move |_| {
            if status == set["status"] {
                return Vec::new();
            }
            let mut set = (*set).clone();
            set["status"] = status;
            vec![Write::update_status(&DAEMON_SETS, set)]
        }));
        Ok(plan)
    }
}

/// Nodes say every few seconds that they live; only this decides about pods.
fn matters(change: &Change) -> bool {
    let (Some(old), Some(new)) = (&change.old, &change.new) else { return true };
    ["/metadata/labels", "/spec/taints"].iter().any(|pointer| old.pointer(pointer) != new.pointer(pointer))
}

fn all(view: &dyn View) -> Vec<Key> {
    view.list(&DAEMON_SETS, "").iter().map(|set| Key::of(set)).collect()
}

struct Sync<'a> {
    set: &'a Arc<Object>,
    /// The label that pods of the newest revision have.
    hash: String,
    /// By node.
    places: BTreeMap<String, Place>,
    now: Time,
    plan: Plan,
    /// Nodes that get a pod.
    create: Vec<String>,
    delete: Vec<Arc<Object>>,
}

impl Sync<'_> {
    fn is_available(&self, pod: &Object) -> bool {
        pods::is_available(pod, self.set.int("/spec/minReadySeconds").unwrap_or(0), self.now)
    }

    fn is_updated(&self, pod: &Object) -> bool {
        let generation = self.set.annotation("deprecated.daemonset.template.generation");
        pod.label(REVISION) == Some(&self.hash) || generation.is_some() && pod.label(GENERATION) == generation
    }

    /// One pod on each node that is to have one, no others. `failures` says when pods last failed on a node and how long
    /// to wait after that; what comes back is the same for the next time.
    fn settle(&mut self, failures: &Value) -> Value {
        let mut next = self.recent(failures);
        let allows_surge = update::max_surge(self.set, 1) > 0;
        let places = std::mem::take(&mut self.places);
        for (name, place) in &places {
            if !place.exists {
                // Pods that were bound are cleaned up with their node.
                self.delete.extend(place.pods.iter().filter(|pod| pod.text("/spec/nodeName").is_empty()).cloned());
            } else if !place.may_stay {
                self.delete.extend(place.pods.iter().filter(|pod| !pod.is_deleted()).cloned());
            } else if place.should_run && place.pods.is_empty() {
                self.create.push(name.clone());
            } else {
                let running = self.end_finished(name, place, &mut next);
                if allows_surge {
                    self.replace(name, place, running);
                } else {
                    self.delete.extend(running.into_iter().skip(1));
                }
            }
        }
        self.places = places;
        if next == json!({}) { Value::Null } else { next }
    }

    /// The failures that still count, also those on nodes that have no pod just now.
    fn recent(&self, failures: &Value) -> Value {
        let (now, generation) = (self.now.unix_timestamp(), self.set.int("/status/observedGeneration").unwrap_or(0));
        let counts =
            |last: &Value| last["generation"] == generation && now - last.int("/at").unwrap_or(0) < 2 * LONGEST_BACKOFF;
        let all = failures.as_object().into_iter().flatten();
        Value::Object(all.filter(|(_, last)| counts(last)).map(|(node, last)| (node.clone(), last.clone())).collect())
    }

    /// The pods that run, oldest first. Failed ones go later each time.
    fn end_finished(&mut self, node: &str, place: &Place, failures: &mut Value) -> Vec<Arc<Object>> {
        let now = self.now.unix_timestamp();
        let generation = self.set.int("/status/observedGeneration").unwrap_or(0);
        let last = failures.get(node).cloned();
        let mut running = Vec::new();
        for pod in place.pods.iter().filter(|pod| !pod.is_deleted()) {
            let what = format!("daemon pod {}/{} on node {node}, will try to", pod.namespace(), pod.name());
            match pod.text("/status/phase") {
                "Failed" => {
                    let delay = last.as_ref().and_then(|last| last.int("/delay"));
                    let due = last.as_ref().and_then(|last| Some(last.int("/at")? + delay?)).unwrap_or(now);
                    if due > now {
                        self.plan.again_in(Duration::from_secs((due - now).unsigned_abs()));
                        continue;
                    }
                    let delay = delay.map_or(1, |delay| (delay * 2).min(LONGEST_BACKOFF));
                    failures[node] = json!({"at": now, "delay": delay, "generation": generation});
                    let text = format!("Found failed {what} kill it");
                    self.plan.events.push(Event::warning(self.set, "FailedDaemonPod", text));
                    self.delete.push(pod.clone());
                }
                "Succeeded" => {
                    let text = format!("Found succeeded {what} delete it");
                    self.plan.events.push(Event::normal(self.set, "SucceededDaemonPod", text));
                    self.delete.push(pod.clone());
                }
                _ => running.push(pod.clone()),
            }
        }
        running
    }

    /// With surge a node may have an old and a new pod, until the new one is available.
    fn replace(&mut self, node: &str, place: &Place, running: Vec<Arc<Object>>) {
        if running.is_empty() && place.should_run {
            self.create.push(node.to_owned());
        }
        if running.len() <= 1 {
            return;
        }
        let (mut new, mut old) = (None, None);
        for pod in running {
            let first = if pod.label(REVISION) == Some(&self.hash) { &mut new } else { &mut old };
            if first.is_none() {
                *first = Some(pod);
            } else {
                self.delete.push(pod);
            }
        }
        if let (Some(new), Some(old)) = (new, old)
            && (!pods::is_ready(&old) || self.is_available(&new))
        {
            self.delete.push(old);
        }
    }

    fn status(&self) -> Value {
        let mut status = self.set["status"].clone();
        status["observedGeneration"] = self.set["metadata"]["generation"].clone();
        let wanted: Vec<_> = self.places.values().filter(|place| place.exists && place.should_run).collect();
        let firsts: Vec<_> = wanted.iter().filter_map(|place| place.pods.first()).collect();
        let ready: Vec<_> = firsts.iter().filter(|pod| pods::is_ready(pod)).collect();
        let available = ready.iter().filter(|pod| self.is_available(pod)).count();
        let misplaced = |place: &&Place| place.exists && !place.should_run && !place.pods.is_empty();
        status["desiredNumberScheduled"] = wanted.len().into();
        status["currentNumberScheduled"] = firsts.len().into();
        status["numberMisscheduled"] = self.places.values().filter(misplaced).count().into();
        status["numberReady"] = ready.len().into();
        set_count(&mut status, "updatedNumberScheduled", firsts.iter().filter(|pod| self.is_updated(pod)).count());
        set_count(&mut status, "numberAvailable", available);
        set_count(&mut status, "numberUnavailable", wanted.len() - available);
        status
    }

    fn finish(self) -> Plan {
        let Self { set, mut plan, create, delete, hash, .. } = self;
        let create: Vec<_> =
            create.iter().take(BURST).map(|node| pods::create(set, nodes::pod(set, node, &hash))).collect();
        let delete: Vec<_> = delete.iter().take(BURST).map(|pod| pods::delete(set, pod)).collect();
        // A quota may refuse the new pods until the old ones are gone.
        plan.attempt(Step::Slowly(create));
        plan.steps.push(Step::Together(delete));
        plan
    }
}
