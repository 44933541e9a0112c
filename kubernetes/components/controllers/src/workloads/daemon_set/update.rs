//! Rolling updates: replaces the pods of old revisions, some nodes at a time.

use std::sync::Arc;

use api_types::{
    ApiObject,
    apps::{DaemonSet, DaemonSetUpdateStrategyType},
    core::Pod,
};

use super::{Sync, nodes::NodePods};
use crate::objects::{
    int_or_percent::{Round, scaled_value},
    status::count,
};

fn is_rolling(set: &DaemonSet) -> bool {
    set.spec.update_strategy.type_ == DaemonSetUpdateStrategyType::RollingUpdate
}

/// How many of `nodes` may run two pods at the same time.
pub fn max_surge(set: &DaemonSet, nodes: i32) -> i32 {
    let rolling = set.spec.update_strategy.rolling_update.as_deref().filter(|_| is_rolling(set));
    scaled_value(rolling.and_then(|rolling| rolling.max_surge.as_ref()), nodes, Round::Up)
}

/// At least 1, so that an update without surge can proceed.
fn max_unavailable(set: &DaemonSet, nodes: i32) -> i32 {
    let rolling = set.spec.update_strategy.rolling_update.as_deref();
    let unavailable = scaled_value(rolling.and_then(|rolling| rolling.max_unavailable.as_ref()), nodes, Round::Up);
    if unavailable == 0 && nodes > 0 { 1 } else { unavailable }
}

pub fn rolling_update(sync: &mut Sync<'_>, nodes: &[NodePods]) {
    if !is_rolling(sync.set) {
        return;
    }
    let desired = count(nodes.iter().filter(|node| node.should_run).count());
    let nodes: Vec<_> = nodes.iter().filter(|node| node.should_run || !node.pods.is_empty()).collect();
    match max_surge(sync.set, desired) {
        0 => update_without_surge(sync, &nodes, max_unavailable(sync.set, desired)),
        max_surge => update_with_surge(sync, &nodes, max_surge, desired),
    }
}

struct UpdatedPods<'a> {
    new: Option<&'a Arc<Pod>>,
    old: Option<&'a Arc<Pod>>,
}

/// `None` if the node has more than one new or more than one old pod.
fn find_updated_pods<'a>(sync: &Sync<'_>, node: &'a NodePods) -> Option<UpdatedPods<'a>> {
    let mut found = UpdatedPods { new: None, old: None };
    for pod in node.pods.iter().filter(|pod| !pod.is_deleted()) {
        let slot = if sync.is_updated(pod) { &mut found.new } else { &mut found.old };
        if slot.replace(pod).is_some() {
            return None;
        }
    }
    Some(found)
}

/// Deletes old pods. A node gets its new pod in a later sync, once the old one is gone.
fn update_without_surge(sync: &mut Sync<'_>, nodes: &[&NodePods], max_unavailable: i32) {
    let mut unavailable = 0;
    let mut candidates = Vec::new();
    for node in nodes {
        match find_updated_pods(sync, node) {
            Some(UpdatedPods { new: Some(new), old: None }) if sync.is_available(new) => {}
            Some(UpdatedPods { new: None, old: Some(old) }) if sync.is_available(old) => candidates.push(old.clone()),
            Some(UpdatedPods { new: None, old: Some(old) }) => {
                // Deleting an unavailable pod does not reduce availability.
                sync.delete.push(old.clone());
                unavailable += 1;
            }
            _ => unavailable += 1,
        }
    }
    sync.delete.extend(candidates.into_iter().take(remaining(max_unavailable, unavailable)));
}

/// Creates new pods first, and deletes an old pod once its replacement is available.
fn update_with_surge(sync: &mut Sync<'_>, nodes: &[&NodePods], max_surge: i32, desired: i32) {
    let mut surge = 0;
    let mut available = 0;
    let mut candidates = Vec::new();
    let mut misscheduled = Vec::new();
    for node in nodes {
        let Some(UpdatedPods { new, old }) = find_updated_pods(sync, node) else {
            surge += 1;
            continue;
        };
        available += i32::from(old.or(new).is_some_and(|pod| sync.is_available(pod)));
        match (new, old) {
            (_, None) => {}
            (Some(new), Some(_)) if !sync.is_available(new) => surge += 1,
            (Some(_), Some(old)) => sync.delete.push(old.clone()),
            (None, Some(old)) => match (sync.is_available(old), node.should_run) {
                (false, false) => sync.delete.push(old.clone()),
                (false, true) => sync.create.push(node.name.clone()),
                (true, false) => misscheduled.push(old.clone()),
                (true, true) => candidates.push(node.name.clone()),
            },
        }
    }
    sync.delete.extend(misscheduled.into_iter().take(remaining(available, desired)));
    sync.create.extend(candidates.into_iter().take(remaining(max_surge, surge)));
}

fn remaining(limit: i32, used: i32) -> usize {
    usize::try_from(limit.saturating_sub(used)).unwrap_or(0)
}
