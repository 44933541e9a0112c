//! Gives each node that should run a daemon pod exactly one (upstream's `podsShouldBeOnNode`).

use std::{collections::HashMap, sync::Arc, time::Duration};

use api_types::{
    ApiObject, Str,
    core::{Pod, PodPhase},
};

use super::{Sync, nodes::NodePods, update};
use crate::runner::Event;

/// The longest time that a failed pod stays before it is replaced.
const MAX_BACKOFF_SECONDS: i64 = 900;

/// The backoff for replacing failed pods, by node. It starts anew with each generation of the DaemonSet.
pub struct FailedPodsBackoff {
    generation: i64,
    nodes: HashMap<Str, Backoff>,
}

#[derive(Clone, Copy)]
struct Backoff {
    /// When a failed pod was last deleted, in Unix seconds.
    deleted_at: i64,
    delay_seconds: i64,
}

pub fn manage(sync: &mut Sync<'_>, nodes: &[NodePods], previous: Option<&FailedPodsBackoff>) {
    let generation = sync.set.status.observed_generation;
    let now = sync.now.unix_timestamp();
    // An entry also stays while its node has no pod, which is the case between two attempts.
    let previous = previous.filter(|previous| previous.generation == generation);
    let mut backoffs = previous.map(|previous| previous.nodes.clone()).unwrap_or_default();
    backoffs.retain(|_, backoff| now - backoff.deleted_at < 2 * MAX_BACKOFF_SECONDS);

    let allows_surge = update::max_surge(sync.set, 1) > 0;
    for node in nodes {
        if !node.exists {
            // The pod garbage collector deletes the pods that were bound to the node.
            sync.delete.extend(node.pods.iter().filter(|pod| pod.spec.node_name.is_empty()).cloned());
        } else if !node.should_continue_running {
            sync.delete.extend(node.pods.iter().filter(|pod| !pod.is_deleted()).cloned());
        } else if node.should_run && node.pods.is_empty() {
            sync.create.push(node.name.clone());
        } else {
            let running = delete_terminal_pods(sync, node, &mut backoffs);
            if allows_surge {
                manage_with_surge(sync, node, running);
            } else {
                sync.delete.extend(running.into_iter().skip(1));
            }
        }
    }
    if !backoffs.is_empty() {
        sync.plan.set_state(FailedPodsBackoff { generation, nodes: backoffs });
    }
}

/// Returns the node's other pods, oldest first. Failed pods are deleted with backoff, to avoid a hot loop with the
/// kubelet.
fn delete_terminal_pods(sync: &mut Sync<'_>, node: &NodePods, backoffs: &mut HashMap<Str, Backoff>) -> Vec<Arc<Pod>> {
    let now = sync.now.unix_timestamp();
    let last = backoffs.get(&node.name).copied();
    let mut running = Vec::new();
    for pod in node.pods.iter().filter(|pod| !pod.is_deleted()) {
        let found = |phase: &str, verb: &str| {
            let namespace = pod.namespace();
            let name = pod.name();
            format!("Found {phase} daemon pod {namespace}/{name} on node {}, will try to {verb} it", node.name)
        };
        match pod.status.phase {
            PodPhase::Failed => {
                let due = last.map_or(now, |last| last.deleted_at + last.delay_seconds);
                if due > now {
                    sync.plan.requeue_after(Duration::from_secs(due.abs_diff(now)));
                    continue;
                }
                let delay_seconds = last.map_or(1, |last| (last.delay_seconds * 2).min(MAX_BACKOFF_SECONDS));
                backoffs.insert(node.name.clone(), Backoff { deleted_at: now, delay_seconds });
                sync.plan.events.push(Event::warning(sync.set, "FailedDaemonPod", found("failed", "kill")));
                sync.delete.push(pod.clone());
            }
            PodPhase::Succeeded => {
                sync.plan.events.push(Event::normal(sync.set, "SucceededDaemonPod", found("succeeded", "delete")));
                sync.delete.push(pod.clone());
            }
            _ => running.push(pod.clone()),
        }
    }
    running
}

/// With surge, a node may have an old and a new pod until the new one is available.
fn manage_with_surge(sync: &mut Sync<'_>, node: &NodePods, running: Vec<Arc<Pod>>) {
    if running.is_empty() && node.should_run {
        sync.create.push(node.name.clone());
    }
    let mut new = None;
    let mut old = None;
    for pod in running {
        let oldest = if sync.has_update_hash(&pod) { &mut new } else { &mut old };
        if oldest.is_none() {
            *oldest = Some(pod);
        } else {
            sync.delete.push(pod);
        }
    }
    if let (Some(new), Some(old)) = (new, old)
        && (!old.is_ready() || sync.is_available(&new))
    {
        sync.delete.push(old);
    }
}
