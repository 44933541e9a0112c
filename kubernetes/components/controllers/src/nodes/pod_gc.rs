//! The pod garbage collector (`podgc/gc_controller.go`): force-deletes pods that no kubelet will remove, and the oldest
//! terminated pods above a threshold, evicted ones first.

use std::{collections::BTreeMap, time::Duration};

use api_client::{DeleteOptions, Key};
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

pub struct PodGc {
    /// How many terminated pods are kept. `None` keeps all.
    pub terminated_pod_threshold: Option<usize>,
}

/// The Unix time since which each node that has pods is missing from the cache.
type MissingNodes = BTreeMap<Str, i64>;

impl Controller for PodGc {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::cache_only::<Pod>(), Watch::cache_only::<Node>()]
    }

    fn initial_keys(&self) -> Vec<Key> {
        vec![Key::new("", "pods")]
    }

    fn workers(&self) -> usize {
        1
    }

    fn plan(&self, _key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let mut pods = view.list::<Pod>("");
        let mut deletes = Vec::new();
        let mut missing = MissingNodes::new();
        for pod in &pods {
            let node_name = &pod.spec.node_name;
            if node_name.is_empty() {
                deletes.extend(pod.is_deleted().then(|| force_delete(pod, None)));
            } else if let Some(node) = view.get::<Node>("", node_name) {
                let is_stuck = pod.is_deleted() && is_out_of_service(&node) && !is_ready(&node);
                deletes.extend(is_stuck.then(|| force_delete(pod, None)));
            } else {
                let since = view.state::<MissingNodes>().and_then(|missing| missing.get(node_name).copied());
                let since = since.unwrap_or(now.unix_timestamp());
                missing.insert(node_name.clone(), since);
            }
        }
        // The cache may be stale, so the API server must confirm that a node is gone.
        let due = missing.iter().filter(|(_, since)| now.unix_timestamp() - **since >= QUARANTINE_SECONDS);
        let due: Vec<&Str> = due.map(|(name, _)| name).collect();
        let responses = view.read_all(due.iter().map(|name| Read::<Node>::object("", name)).collect())?;
        for (name, response) in due.into_iter().zip(responses) {
            if response.is_err_and(|error| error.is_not_found()) {
                let condition = disruption_target("DeletionByPodGC", "PodGC: node no longer exists", now);
                let orphans = view.by_index(by_node, name);
                deletes.extend(orphans.iter().map(|pod| force_delete(pod, Some(condition.clone()))));
            }
        }
        pods.retain(|pod| pod.is_terminal());
        let excess = self.terminated_pod_threshold.map_or(0, |threshold| pods.len().saturating_sub(threshold));
        if excess > 0 {
            pods.sort_by_key(|pod| (pod.status.reason != "Evicted", pod.metadata.creation_timestamp));
            deletes.extend(pods.iter().take(excess).map(|pod| force_delete(pod, None)));
        }
        let mut plan = Plan::none();
        plan.steps.push(Step::ParallelChains(deletes));
        plan.requeue_after(CHECK_PERIOD);
        plan.set_state(missing);
        Ok(plan)
    }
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

    /// The runner limits how often one plan may stop for reads.
    #[test]
    fn all_missing_nodes_are_confirmed_in_one_round_of_reads() {
        let pod = |node: usize| Pod::from_json(&json!({"spec": {"nodeName": node.to_string()}})).unwrap();
        let view = (0..3).map(pod).fold(View::fixed(), View::with);
        let collector = PodGc { terminated_pod_threshold: None };
        let key = Key::default();
        let now = OffsetDateTime::UNIX_EPOCH;
        let first = collector.plan(&key, &view, now).unwrap();
        let second = collector.plan(&key, &view.after(first), now + time::Duration::seconds(QUARANTINE_SECONDS));
        assert!(matches!(second, Err(Stop::Read(reads)) if reads.len() == 3));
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
        let plan = collector.plan(&Key::default(), &view, OffsetDateTime::UNIX_EPOCH).unwrap();
        let [Step::ParallelChains(chains)] = plan.steps.as_slice() else { panic!("one step is planned") };
        assert!(chains.len() == 1 && chains[0][0].key == Key::new("", "web"));
    }
}
