//! The pod garbage collector (`podgc/gc_controller.go`): force-deletes pods that no kubelet will remove, and the oldest
//! terminated pods above a threshold, evicted ones first.

use std::time::Duration;

use api_client::{DeleteOptions, Delta, Key};
use api_types::{
    ApiObject, Str,
    core::{Node, Pod, PodCondition, PodPhase, PodStatus},
};
use time::OffsetDateTime;

use super::{disruption_target, is_out_of_service, is_ready, patch_pod_status};
use crate::{
    objects::pods::by_node,
    runner::{Controller, Plan, Planned, Read, Step, View, Watch, Write},
};

const CHECK_PERIOD: Duration = Duration::from_secs(20);
/// Pods outlive their deleted node by this time, because it may register again under the same name.
const QUARANTINE_SECONDS: i64 = 40;
/// The values of [`by_end`].
const DELETED: &str = "deleted";
const TERMINAL: &str = "terminal";

pub struct PodGc {
    /// How many terminated pods are kept. `None` keeps all.
    pub terminated_pod_threshold: Option<usize>,
}

/// The Unix time since which a node that has pods is missing from the cache.
struct MissingSince(i64);

/// Indexes the pods that the periodic check reads, so that it need not read all.
#[inline(never)]
fn by_end(pod: &Pod) -> Vec<Str> {
    let ends = [(pod.is_deleted(), DELETED), (pod.is_terminal(), TERMINAL)];
    ends.into_iter().filter(|(applies, _)| *applies).map(|(_, end)| end.into()).collect()
}

/// The key of the periodic check. No Node has a namespace.
fn ended_pods() -> Key {
    Key::new("pods", "ended")
}

impl Controller for PodGc {
    /// The keys are the nodes that may be missing, and one for the periodic check.
    fn watches(&self) -> Vec<Watch> {
        let pods = Watch::new(|delta: &Delta<Pod>, view: &View| {
            let [old, new] = [&delta.old, &delta.new].map(|pod| pod.as_ref()?.spec.node_name.non_empty());
            let missing = new.filter(|node| new != old && view.cached::<Node>("", node).is_none());
            Vec::from_iter(missing.map(|node| Key::new("", node)))
        });
        vec![pods, Watch::new(|delta: &Delta<Node>, _: &View| Vec::from_iter(delta.new.is_none().then(|| delta.key())))]
    }

    fn initial_keys(&self) -> Vec<Key> {
        vec![ended_pods()]
    }

    fn workers(&self) -> usize {
        1
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        if *key == ended_pods() { Ok(self.collect_ended(view)) } else { collect_orphans(&key.name, view, now) }
    }
}

impl PodGc {
    fn collect_ended(&self, view: &View) -> Plan {
        let is_stuck = |pod: &Pod| match pod.spec.node_name.non_empty() {
            Some(name) => view.get::<Node>("", name).is_some_and(|node| is_out_of_service(&node) && !is_ready(&node)),
            None => true,
        };
        let mut pods = view.by_index(by_end, DELETED);
        pods.retain(|pod| is_stuck(pod));
        if let Some(kept) = self.terminated_pod_threshold.filter(|kept| view.count_by_index(by_end, TERMINAL) > *kept) {
            let mut terminal = view.by_index(by_end, TERMINAL);
            terminal.sort_by_key(|pod| (pod.status.reason != "Evicted", pod.metadata.creation_timestamp));
            terminal.truncate(terminal.len().saturating_sub(kept));
            pods.extend(terminal);
        }
        let mut plan = Plan::from(Step::ParallelChains(pods.iter().map(|pod| force_delete(pod, None)).collect()));
        plan.requeue_after(CHECK_PERIOD);
        plan
    }
}

/// Deletes the pods of a node that has been missing for the quarantine.
fn collect_orphans(node: &str, view: &View, now: OffsetDateTime) -> Planned {
    let mut plan = Plan::none();
    if view.cached::<Node>("", node).is_some() || view.count_by_index(by_node, node) == 0 {
        return Ok(plan);
    }
    let since = view.state::<MissingSince>().map_or(now.unix_timestamp(), |since| since.0);
    // The cache may be stale, so the API server must confirm that the node is gone.
    if now.unix_timestamp() - since >= QUARANTINE_SECONDS
        && view.read(Read::<Node>::object("", node))?.is_err_and(|error| error.is_not_found())
    {
        let condition = disruption_target("DeletionByPodGC", "PodGC: node no longer exists", now);
        let orphans = view.by_index(by_node, node);
        plan.steps
            .push(Step::ParallelChains(orphans.iter().map(|pod| force_delete(pod, Some(condition.clone()))).collect()));
    }
    plan.set_state(MissingSince(since));
    plan.requeue_after(CHECK_PERIOD);
    Ok(plan)
}

/// Marks the pod as failed before it is deleted, so that its owner can count it.
fn force_delete(pod: &Pod, condition: Option<PodCondition>) -> Vec<Write> {
    let mark_failed = (!pod.is_terminal()).then(|| {
        let observed_generation = pod.metadata.generation;
        let conditions = condition.into_iter().map(|one| PodCondition { observed_generation, ..one }).collect();
        let status = PodStatus { phase: PodPhase::Failed, conditions, observed_generation, ..PodStatus::default() };
        patch_pod_status(pod, &status)
    });
    let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
    mark_failed.into_iter().chain([Write::delete_with(pod, options)]).collect()
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;
    use crate::runner::{Action, Stop};

    fn pod_on(node: &str) -> Pod {
        Pod::from_json(&json!({"spec": {"nodeName": node}})).unwrap()
    }

    #[test]
    fn the_periodic_check_reads_no_running_pod() {
        let view = (0..100).map(|_| pod_on("a")).fold(View::fixed(), View::with);
        let collector = PodGc { terminated_pod_threshold: Some(1) };
        collector.plan(&collector.initial_keys()[0], &view, OffsetDateTime::UNIX_EPOCH).unwrap();
        assert_eq!(view.cost(), 0);
    }

    #[test]
    fn a_node_is_checked_when_it_is_deleted_or_gets_a_pod_while_it_is_missing() {
        let node = Node::from_json(&json!({"metadata": {"name": "a"}})).unwrap();
        let view = View::fixed().with(node.clone());
        let watches = PodGc { terminated_pod_threshold: None }.watches();
        let keys =
            |old: Option<&str>, new| Watch::keys_for(&watches, old.map(pod_on).as_ref(), Some(&pod_on(new)), &view);
        assert_eq!([keys(None, "b"), keys(Some(""), "b")], [[Key::new("", "b")], [Key::new("", "b")]]);
        assert_eq!([keys(None, ""), keys(None, "a"), keys(Some("b"), "b")].concat(), []);
        assert_eq!(Watch::keys_for(&watches, Some(&node), None, &view), [Key::new("", "a")]);
        assert_eq!(Watch::keys_for(&watches, None, Some(&node), &view), []);
    }

    #[test]
    fn a_missing_node_is_confirmed_after_the_quarantine() {
        let mut view = View::fixed().with(pod_on("a"));
        let mut now = OffsetDateTime::UNIX_EPOCH;
        while now.unix_timestamp() < QUARANTINE_SECONDS {
            let plan = collect_orphans("a", &view, now).unwrap();
            assert!(plan.steps.is_empty());
            now += plan.requeue_after.unwrap();
            view = view.after(plan);
        }
        assert!(matches!(collect_orphans("a", &view, now), Err(Stop::Read(_))));
    }

    #[test]
    fn the_final_status_names_the_pods_generation() {
        let pod = Pod::from_json(&json!({"metadata": {"generation": 3}})).unwrap();
        let writes = force_delete(&pod, Some(disruption_target("", "", OffsetDateTime::UNIX_EPOCH)));
        let Action::Patch { patch: api_client::Patch::Strategic(patch), .. } = &writes[0].action else { panic!() };
        assert_eq!(patch["status"]["observedGeneration"], 3);
        assert_eq!(patch["status"]["conditions"][0]["observedGeneration"], 3);
    }

    #[test]
    fn evicted_pods_are_collected_before_older_ones() {
        let pod = |name: &str, year: u32, reason: &str| {
            let metadata = json!({"name": name, "creationTimestamp": format!("{year}-01-01T00:00:00Z")});
            Pod::from_json(&json!({"metadata": metadata, "status": {"phase": "Failed", "reason": reason}})).unwrap()
        };
        let view = View::fixed().with(pod("job", 2020, "")).with(pod("web", 2021, "Evicted"));
        let collector = PodGc { terminated_pod_threshold: Some(1) };
        let plan = collector.plan(&ended_pods(), &view, OffsetDateTime::UNIX_EPOCH).unwrap();
        let [Step::ParallelChains(chains)] = plan.steps.as_slice() else { panic!("one step is planned") };
        assert!(chains.len() == 1 && chains[0][0].key == Key::new("", "web"));
    }
}
