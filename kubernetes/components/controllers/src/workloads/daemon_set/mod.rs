//! The DaemonSet controller, which runs a pod on each eligible node (`pkg/controller/daemon/`). It chooses the node
//! through the pod's node affinity, and the scheduler binds the pod.
//!
//! | file | job |
//! |---|---|
//! | `nodes.rs` | which nodes should run a pod, and the pod for a node |
//! | `manage.rs` | creates missing pods and deletes surplus and failed ones |
//! | `update.rs` | rolling updates |

mod manage;
mod nodes;
mod update;

use std::{cell::LazyCell, collections::HashSet, sync::Arc};

use api_client::{Delta, Key, Patch};
use api_types::{
    ApiObject, Str,
    apps::{ControllerRevision, DaemonSet, DaemonSetStatus},
    core::{Node, Pod},
};
use serde_json::json;
use time::OffsetDateTime;

use crate::{
    objects::{
        controller_ref::{self, Claimed, ControllerRefManager, Owner},
        pods,
        status::count,
    },
    runner::{Controller, Event, Plan, Planned, Step, View, Watch, Write},
    workloads::history::{History, REVISION_HASH_LABEL},
};
use nodes::{NodePods, TEMPLATE_GENERATION_ANNOTATION, TEMPLATE_GENERATION_LABEL};

/// How many pods one plan creates, and how many it deletes.
const BURST_REPLICAS: usize = 250;

pub struct DaemonSets;

impl Controller for DaemonSets {
    fn watches(&self) -> Vec<Watch> {
        vec![
            Watch::each::<DaemonSet>(),
            controller_ref::watch::<Pod, DaemonSet>(),
            Watch::new(on_node_change),
            Watch::new(on_revision_change),
        ]
    }

    fn batches_updates(&self) -> bool {
        true
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let Some(set) = view.by_key::<DaemonSet>(key).filter(|set| !set.is_deleted()) else { return Ok(Plan::none()) };
        if set.selects_everything() {
            let message = "This daemon set is selecting all pods. A non-empty selector is required.";
            return Ok(Plan { events: vec![Event::warning(&*set, "SelectingAll", message)], ..Plan::default() });
        }
        let history = match History::claim(&*set, view)? {
            Ok(history) => history,
            Err(pending) => return Ok(pending),
        };
        let owned = match ControllerRefManager::new(&*set).claim(view, |_| true)? {
            Claimed::Objects(pods) => pods,
            Claimed::Pending(plan) => return Ok(plan),
        };

        let update = history.update_revision(&*set, view);
        let hash = update.revision.label(REVISION_HASH_LABEL).unwrap_or("");
        let duplicates = history.duplicates_of(&update.revision);
        if !duplicates.is_empty() {
            return Ok(merge_revisions(&duplicates, hash, &owned));
        }
        let nodes = nodes::pods_by_node(&set, &view.list(""), &owned);
        let mut sync = Sync { set: &set, hash, now, plan: Plan::none(), create: Vec::new(), delete: Vec::new() };
        sync.plan.steps.extend(update.write.map(Step::One));
        manage::manage(&mut sync, &nodes, view.state());
        if sync.create.is_empty() && sync.delete.is_empty() {
            update::rolling_update(&mut sync, &nodes);
        }
        let mut status = sync.status(&nodes);
        if update.collision_count > 0 {
            status.collision_count = Some(update.collision_count);
        }
        let mut plan = sync.finish();
        let in_use = LazyCell::new(|| owned.iter().map(|pod| pod.label(REVISION_HASH_LABEL)).collect::<HashSet<_>>());
        let is_live = |revision: &ControllerRevision| {
            revision.name() == update.revision.name() || in_use.contains(&revision.label(REVISION_HASH_LABEL))
        };
        plan.regardless(Step::Parallel(history.truncate(&*set, is_live)));
        if status.number_ready != status.number_available {
            pods::requeue_when_available(&mut plan, &owned, set.spec.min_ready_seconds, now);
        }
        if status != set.status {
            plan.then(move |_| vec![Write::update_status(DaemonSet { status, ..(*set).clone() })]);
        }
        Ok(plan)
    }
}

/// Moves the pods of revisions that repeat the current template to `hash`, so that they are not replaced, and then
/// deletes those revisions (upstream's `dedupCurHistories`).
fn merge_revisions(duplicates: &[&ControllerRevision], hash: &str, pods: &[Arc<Pod>]) -> Plan {
    let mut hashes: HashSet<_> = duplicates.iter().filter_map(|revision| revision.label(REVISION_HASH_LABEL)).collect();
    hashes.remove(hash);
    let moved = pods.iter().filter(|pod| pod.label(REVISION_HASH_LABEL).is_some_and(|own| hashes.contains(own)));
    let relabel = || Patch::Merge(json!({"metadata": {"labels": {REVISION_HASH_LABEL: hash}}}));
    let patches = moved.map(|pod| Write::patch(&**pod, relabel())).collect();
    let deletes = duplicates.iter().map(|revision| Write::delete(*revision)).collect();
    Plan { steps: vec![Step::Parallel(patches), Step::Parallel(deletes)], ..Plan::none() }
}

/// As in upstream, a new duplicate is merged only at the next sync. A conformance spec creates one, and then deletes the
/// original itself.
fn on_revision_change(delta: &Delta<ControllerRevision>, view: &View) -> Vec<Key> {
    if let (None, Some(new)) = (&delta.old, &delta.new)
        && let Some(owner) = new.controller()
    {
        let siblings = view.controlled_by::<ControllerRevision>(new.namespace(), &owner.uid);
        if siblings.iter().any(|other| other.name() != new.name() && other.data.as_str() == new.data.as_str()) {
            return Vec::new();
        }
    }
    controller_ref::affected_owners::<ControllerRevision, DaemonSet>(delta, view)
}

/// Only a node's labels and taints decide about daemon pods, so its heartbeats are ignored.
fn on_node_change(delta: &Delta<Node>, view: &View) -> Vec<Key> {
    if let (Some(old), Some(new)) = (&delta.old, &delta.new)
        && old.labels() == new.labels()
        && old.spec.taints == new.spec.taints
    {
        return Vec::new();
    }
    view.list::<DaemonSet>("").iter().map(|set| Key::from_object(&**set)).collect()
}

/// One sync of a DaemonSet.
struct Sync<'a> {
    set: &'a DaemonSet,
    /// The revision hash of updated pods.
    hash: &'a str,
    now: OffsetDateTime,
    plan: Plan,
    /// The nodes that get a pod.
    create: Vec<Str>,
    delete: Vec<Arc<Pod>>,
}

impl Sync<'_> {
    fn is_available(&self, pod: &Pod) -> bool {
        pods::is_available(pod, self.set.spec.min_ready_seconds, self.now)
    }

    fn has_update_hash(&self, pod: &Pod) -> bool {
        pod.label(REVISION_HASH_LABEL) == Some(self.hash)
    }

    fn is_updated(&self, pod: &Pod) -> bool {
        let generation = || self.set.annotation(TEMPLATE_GENERATION_ANNOTATION);
        self.has_update_hash(pod) || generation().is_some_and(|own| pod.label(TEMPLATE_GENERATION_LABEL) == Some(own))
    }

    fn status(&self, nodes: &[NodePods]) -> DaemonSetStatus {
        let desired = || nodes.iter().filter(|node| node.should_run);
        let number = |counts: &dyn Fn(&Pod) -> bool| {
            count(desired().filter_map(|node| node.pods.first()).filter(|pod| counts(pod)).count())
        };
        let misscheduled = nodes.iter().filter(|node| node.exists && !node.should_run && !node.pods.is_empty());
        let desired = count(desired().count());
        let available = number(&|pod| self.is_available(pod));
        DaemonSetStatus {
            observed_generation: self.set.metadata.generation,
            desired_number_scheduled: desired,
            current_number_scheduled: number(&|_| true),
            number_misscheduled: count(misscheduled.count()),
            number_ready: number(&Pod::is_ready),
            updated_number_scheduled: number(&|pod| self.is_updated(pod)),
            number_available: available,
            number_unavailable: desired - available,
            ..self.set.status.clone()
        }
    }

    fn finish(self) -> Plan {
        let Self { set, hash, mut plan, create, delete, .. } = self;
        let count = pods::creations(create.len(), BURST_REPLICAS, &set.spec.template);
        let create = create.iter().take(count).map(|node| pods::create(set, nodes::new_pod(set, node, hash)));
        // A quota may reject the new pods until the old ones are gone, so the deletes run in any case.
        plan.attempt(Step::SlowStart(create.collect()));
        plan.steps.push(Step::Parallel(delete.iter().take(BURST_REPLICAS).map(|pod| pods::delete(set, pod)).collect()));
        plan
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json;

    use super::*;

    #[test]
    fn the_pods_of_a_duplicate_revision_are_relabelled_instead_of_replaced() {
        let template = json!({"metadata": {"labels": {"app": "a"}}});
        let spec = json!({"selector": {"matchLabels": {"app": "a"}}, "template": template});
        let set = json!({"metadata": {"namespace": "ns", "name": "a", "uid": "u"}, "spec": spec});
        let metadata = |name: &str, hash: &str| {
            let owner =
                json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "a", "uid": "u", "controller": true});
            let labels = json!({"app": "a", REVISION_HASH_LABEL: hash});
            json!({"namespace": "ns", "name": name, "labels": labels, "ownerReferences": [owner]})
        };
        let mut view = View::fixed().with(DaemonSet::from_json(&set).unwrap());
        for (number, hash) in [(1, "first"), (2, "second")] {
            let data = json!({"spec": {"template": template}});
            let revision = json!({"metadata": metadata(hash, hash), "revision": number, "data": data});
            view = view.with(ControllerRevision::from_json(&revision).unwrap());
        }
        for hash in ["first", "second", "outdated"] {
            view = view.with(Pod::from_json(&json!({"metadata": metadata(&format!("pod-{hash}"), hash)})).unwrap());
        }
        let plan = DaemonSets.plan(&Key::new("ns", "a"), &view, OffsetDateTime::UNIX_EPOCH).unwrap();
        let [Step::Parallel(patches), Step::Parallel(deletes)] = &plan.steps[..] else { panic!("expected two steps") };
        let written: Vec<_> = patches.iter().chain(deletes).map(|write| write.key.clone()).collect();
        assert_eq!(written, [Key::new("ns", "pod-first"), Key::new("ns", "first")]);

        let second = view.get::<ControllerRevision>("ns", "second");
        assert_eq!(on_revision_change(&Delta { old: None, new: second.clone() }, &view), []);
        assert_eq!(on_revision_change(&Delta { old: second, new: None }, &view), [Key::new("ns", "a")]);
    }
}
