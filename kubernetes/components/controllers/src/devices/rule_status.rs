//! The `EvictionInProgress` condition of a DeviceTaintRule. For the effect `None`, it reports a dry run.

use std::{collections::HashSet, time::Duration};

use api_client::Key;
use api_types::{
    core::Pod,
    meta::Condition,
    resource::{DeviceTaint, DeviceTaintEffect, DeviceTaintRule, ResourceSlice},
};
use resource_claims::rule_selects;
use time::OffsetDateTime;

use super::taints::{consumers, current_slices, devices_in_use, results, selected_claims, selects, tolerated_for};
use crate::runner::{Plan, View, Write};

const EVICTION_IN_PROGRESS: &str = "EvictionInProgress";
/// The shortest time between two updates of the condition, unless the rule has changed.
const UPDATE_PERIOD: Duration = Duration::from_secs(10);

/// `evicted` is the number of pods that the rule has evicted since the controller started.
pub fn plan(rule: &DeviceTaintRule, evicted: usize, view: &View, now: OffsetDateTime) -> Plan {
    let old = rule.status.conditions.find(EVICTION_IN_PROGRESS);
    let last_update = old.and_then(|old| old.last_transition_time);
    if old.is_some_and(|old| old.observed_generation == rule.metadata.generation)
        && let Some(passed) = last_update.and_then(|time| Duration::try_from(now - time.datetime()).ok())
        && let Some(left) = UPDATE_PERIOD.checked_sub(passed).filter(|left| !left.is_zero())
    {
        return Plan { requeue_after: Some(left), ..Plan::none() };
    }
    let condition = Condition { last_transition_time: last_update, ..condition(rule, evicted, view) };
    if old == Some(&condition) {
        return Plan::none();
    }
    let mut next = rule.clone();
    // As upstream, the time is that of the last update, even if only the message has changed.
    next.status.conditions.set(Condition { last_transition_time: Some(now.into()), ..condition });
    Write::update_status(next).into()
}

fn condition(rule: &DeviceTaintRule, evicted: usize, view: &View) -> Condition {
    let mut sentences = Vec::new();
    let reason = match rule.spec.taint.effect {
        DeviceTaintEffect::NoExecute => {
            let pods = pods_to_evict(rule, view);
            if !pods.is_empty() {
                let subject = counted(pods.len(), "pod needs", "pods need");
                sentences.push(format!("{subject} to be evicted in {}.", namespaces_of(&pods)));
                "PodsPendingEviction"
            } else if evicted > 0 {
                "Completed"
            } else {
                "NotStarted"
            }
        }
        DeviceTaintEffect::None => {
            sentences.push(dry_run(rule, view));
            "NoEffect"
        }
        _ => {
            sentences.push("Eviction only happens for the NoExecute effect.".to_owned());
            "OtherEffect"
        }
    };
    if evicted > 0 {
        sentences.push(format!("{} evicted since starting the controller.", counted(evicted, "pod", "pods")));
    }
    Condition {
        type_: EVICTION_IN_PROGRESS.into(),
        status: (reason == "PodsPendingEviction").into(),
        reason: reason.into(),
        message: sentences.join(" ").into(),
        observed_generation: rule.metadata.generation,
        ..Condition::default()
    }
}

fn dry_run(rule: &DeviceTaintRule, view: &View) -> String {
    let claims = selected_claims(rule, view);
    let allocated = claims.iter().flat_map(|claim| results(claim)).filter(|device| selects(rule, device)).count();
    let pods = pods_to_evict(rule, view);
    format!(
        "{} selected. {} selected. {} would be evicted in {} if the effect was NoExecute. This information will not be \
         updated again. Recreate the DeviceTaintRule to trigger an update.",
        counted(count_published(rule, view), "published device", "published devices"),
        counted(allocated, "allocated device", "allocated devices"),
        counted(pods.len(), "pod", "pods"),
        namespaces_of(&pods),
    )
}

/// The pods that the rule evicts, now or later, if its effect is `NoExecute`.
fn pods_to_evict(rule: &DeviceTaintRule, view: &View) -> HashSet<Key> {
    let taint = DeviceTaint { effect: DeviceTaintEffect::NoExecute, ..rule.spec.taint.clone() };
    let is_evicted = |pod: &Pod| {
        devices_in_use(pod, view).iter().any(|device| selects(rule, device) && tolerated_for(device, &taint).is_some())
    };
    let mut pods: HashSet<Key> = selected_claims(rule, view).iter().flat_map(|claim| consumers(claim)).collect();
    pods.retain(|key| view.by_key::<Pod>(key).is_some_and(|pod| is_evicted(&pod)));
    pods
}

fn count_published(rule: &DeviceTaintRule, view: &View) -> usize {
    let slices = view.list::<ResourceSlice>("");
    let pools: HashSet<_> = slices.iter().map(|slice| (&slice.spec.driver, &slice.spec.pool.name)).collect();
    let count = |driver: &str, pool: &str| {
        let slices = current_slices(driver, pool, view);
        let devices = slices.iter().flat_map(|slice| &slice.spec.devices);
        devices.filter(|device| rule_selects(rule, driver, pool, &device.name)).count()
    };
    pools.into_iter().map(|(driver, pool)| count(driver, pool)).sum()
}

fn namespaces_of(pods: &HashSet<Key>) -> String {
    let namespaces: HashSet<_> = pods.iter().map(|pod| &pod.namespace).collect();
    counted(namespaces.len(), "namespace", "different namespaces")
}

fn counted(count: usize, one: &str, several: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { several })
}
