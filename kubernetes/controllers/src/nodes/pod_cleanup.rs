//! Pods that no kubelet will ever remove (`podgc/gc_controller.go`).

use std::{sync::Arc, time::Duration};

use api_client::{
    DeleteOptions, Key, Patch,
    resource::{NODES, PODS},
};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::{Controller, Plan, Planned, Question, Step, View, Watch, Write};

const EVERY: Duration = Duration::from_secs(20);
/// A node may come back under its name.
const NODE_GONE_SECONDS: i64 = 40;
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

pub struct PodCleanup {
    /// How many finished pods are kept. `None` keeps all.
    pub finished_max: Option<usize>,
}

impl Controller for PodCleanup {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::silent(&PODS), Watch::silent(&NODES)]
    }

    fn first(&self) -> Vec<Key> {
        vec![Key::new("", "pods")]
    }

    fn workers(&self) -> usize {
        1
    }

    fn plan(&self, _key: &Key, view: &dyn View, now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        plan.again_in(EVERY);
        let (mut writes, mut missing) = (Vec::new(), json!({}));
        let mut finished: Vec<Arc<Object>> = Vec::new();
        for pod in view.list(&PODS, "") {
            let node_name = pod.text("/spec/nodeName");
            if is_finished(&pod) {
                finished.push(pod.clone());
            }
            if node_name.is_empty() {
                if pod.is_deleted() {
                    writes.push((pod, None));
                }
                continue;
            }
            let Some(node) = view.get(&NODES, "", node_name) else {
                let since = view.memory()[node_name].as_i64().unwrap_or(now.unix_timestamp());
                missing[node_name] = since.into();
                if now.unix_timestamp() - since >= NODE_GONE_SECONDS {
                    // The cache may be behind.
                    let answer = view.ask(Question::object(&NODES, "", node_name))?;
                    if answer.as_ref().as_ref().is_err_and(|error| error.is_not_found()) {
                        writes.push((pod, Some("PodGC: node no longer exists")));
                    }
                }
                continue;
            };
            let is_out = node.items("/spec/taints").iter().any(|taint| taint["key"] == OUT_OF_SERVICE);
            if pod.is_deleted() && is_out && !node.is_condition_true("Ready") {
                writes.push((pod, None));
            }
        }
        let too_many = self.finished_max.map_or(0, |max| finished.len().saturating_sub(max));
        if too_many > 0 {
            finished.sort_by(|one, other| {
                one.text("/metadata/creationTimestamp").cmp(other.text("/metadata/creationTimestamp"))
            });
            writes.extend(finished.into_iter().take(too_many).map(|pod| (pod, None)));
        }
        plan.steps.push(Step::Chains(writes.iter().map(|(pod, reason)| remove(pod, *reason, now)).collect()));
        plan.memory = missing;
        Ok(plan)
    }
}

fn is_finished(pod: &Object) -> bool {
    matches!(pod.text("/status/phase"), "Succeeded" | "Failed")
}

/// It has failed before it goes, so that its owner can count it.
fn remove(pod: &Object, reason: Option<&str>, now: OffsetDateTime) -> Vec<Write> {
    let mark = (!is_finished(pod)).then(|| {
        let mut status = json!({"phase": "Failed"});
        if let Some(reason) = reason {
            let condition: Value = json!({
                "type": "DisruptionTarget",
                "status": "True",
                "reason": "DeletionByPodGC",
                "message": reason,
                "lastTransitionTime": schema::time::format(now),
            });
            status["conditions"] = json!([condition]);
        }
        let patch = Patch::Strategic(json!({"status": status}));
        Write::patch_status(&PODS, pod, patch)
    });
    let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
    mark.into_iter().chain([Write::delete_with(&PODS, pod, options)]).collect()
}
