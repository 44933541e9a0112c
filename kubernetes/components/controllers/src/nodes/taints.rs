//! The taints that follow from a node's conditions.

use std::time::Duration;

use api_types::{
    List,
    core::{Node, NodeConditionType, Taint, TaintEffect},
    meta::ConditionStatus,
};
use time::OffsetDateTime;

use super::{
    is_lost,
    zones::{Eviction, Zones},
};
use crate::{objects::status::until, runner::View};

pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// The `NoSchedule` taint for each status of a condition.
static BY_CONDITION: [(NodeConditionType, ConditionStatus, &str); 6] = [
    (NodeConditionType::Ready, ConditionStatus::False, NOT_READY),
    (NodeConditionType::Ready, ConditionStatus::Unknown, UNREACHABLE),
    (NodeConditionType::MemoryPressure, ConditionStatus::True, "node.kubernetes.io/memory-pressure"),
    (NodeConditionType::DiskPressure, ConditionStatus::True, "node.kubernetes.io/disk-pressure"),
    (NodeConditionType::PIDPressure, ConditionStatus::True, "node.kubernetes.io/pid-pressure"),
    (NodeConditionType::NetworkUnavailable, ConditionStatus::True, "node.kubernetes.io/network-unavailable"),
];

/// A `NoExecute` taint waits this much longer than the monitor period. If all heartbeats stopped together, the other
/// nodes are `Unknown` by then and the full disruption is detected.
const NO_EXECUTE_MARGIN: Duration = Duration::from_secs(1);

/// All taints that the node should have, and when to check again if a `NoExecute` taint is held back.
pub fn desired(
    node: &Node,
    zones: &Zones,
    monitor_period: Duration,
    view: &View,
    now: OffsetDateTime,
) -> (List<Taint>, Option<Duration>) {
    let mut managed = Vec::new();
    for (type_, status, key) in &BY_CONDITION {
        if node.status.conditions.find(type_).is_some_and(|condition| condition.status == *status) {
            managed.push((*key, TaintEffect::NoSchedule));
        }
    }
    if node.spec.unschedulable {
        managed.push((UNSCHEDULABLE, TaintEffect::NoSchedule));
    }
    let mut recheck = None;
    match no_execute(node, zones, monitor_period, view, now) {
        Some((key, Eviction::Allowed)) => managed.push((key, TaintEffect::NoExecute)),
        Some((_, Eviction::RetryAfter(delay))) => recheck = Some(delay),
        Some((_, Eviction::FullDisruption)) | None => {}
    }

    let is = |taint: &Taint, key: &str, effect: &TaintEffect| taint.key == key && taint.effect == *effect;
    let mut taints = node.spec.taints.clone();
    taints.retain(|taint| !is_managed(taint) || managed.iter().any(|(key, effect)| is(taint, key, effect)));
    for (key, effect) in managed {
        if !taints.iter().any(|taint| is(taint, key, &effect)) {
            taints.push(Taint { key: key.into(), effect, time_added: Some(now.into()), ..Taint::default() });
        }
    }
    (taints, recheck)
}

/// The key of the `NoExecute` taint for a node that is not ready, and whether the node may have it now.
fn no_execute(
    node: &Node,
    zones: &Zones,
    monitor_period: Duration,
    view: &View,
    now: OffsetDateTime,
) -> Option<(&'static str, Eviction)> {
    let ready = node.status.conditions.find(NodeConditionType::Ready)?;
    let key = match ready.status {
        ConditionStatus::False => NOT_READY,
        ConditionStatus::Unknown => UNREACHABLE,
        _ => return None,
    };
    let is_tainted = node.spec.taints.iter().any(|taint| taint.effect == TaintEffect::NoExecute && is_managed(taint));
    // Machines that die together are declared lost together, without waiting for a check.
    let spread = if is_lost(node) { NO_EXECUTE_MARGIN } else { monitor_period };
    let wait = time::Duration::try_from(spread + NO_EXECUTE_MARGIN).unwrap_or(time::Duration::MAX);
    let eviction = match ready.last_transition_time.and_then(|since| until(since.datetime().saturating_add(wait), now))
    {
        Some(delay) if !is_tainted => Eviction::RetryAfter(delay),
        _ => zones.try_evict(node, is_tainted, view, now),
    };
    Some((key, eviction))
}

/// Whether this controller adds and removes the taint.
fn is_managed(taint: &Taint) -> bool {
    match taint.effect {
        TaintEffect::NoSchedule => taint.key == UNSCHEDULABLE || BY_CONDITION.iter().any(|(.., key)| taint.key == *key),
        TaintEffect::NoExecute => taint.key == NOT_READY || taint.key == UNREACHABLE,
        _ => false,
    }
}
