//! Workloads stay within their replicas, their surge, their allowed unavailability and their disruption budgets.

use anyhow::{Result, ensure};
use schema::{LabelSelector, Object, ObjectExt};

use super::{History, deletes_healthy_pod};
use crate::{
    actors::Author,
    objects::{Change, Objects, is_active, is_healthy},
};

/// The accounts whose deletions of pods are limited by the workload's own strategy.
pub const WORKLOAD_CONTROLLERS: [&str; 3] =
    ["replicaset-controller", "daemon-set-controller", "statefulset-controller"];

pub fn check(change: &Change, author: &Author, objects: &Objects, history: &History) -> Result<()> {
    let object = change.object();
    // Availability can be promised only while no pod is lost otherwise.
    let is_calm = !history.had_outage && !history.was_restored;
    if is_calm && author.is_eviction && deletes_healthy_pod(change) {
        check_disruption_budgets(object, objects)?;
    }
    let Some(owner) = objects.controller_of(object) else { return Ok(()) };
    match &*change.resource {
        "pods" if change.old.is_none() => check_new_pod(object, owner, objects, history),
        "pods" if is_calm && !history.had_disruption && deletes_healthy_pod(change) => {
            check_availability(owner, objects, history)
        }
        "replicasets"
            if object.int("/spec/replicas") > change.old.as_ref().and_then(|old| old.int("/spec/replicas")) =>
        {
            check_surge(owner, objects, history)
        }
        "jobs" if change.old.is_none() && owner["spec"]["concurrencyPolicy"] != "Allow" => {
            let has_ended = |job: &Object| job.is_condition_true("Complete") || job.is_condition_true("Failed");
            let jobs = objects.controlled_by("jobs", owner);
            let running = jobs.iter().filter(|job| !job.is_deleted() && !has_ended(job)).count();
            ensure!(running <= 1, "{} has {running} Jobs at once", owner.name());
            Ok(())
        }
        _ => Ok(()),
    }
}

fn count(pods: &[&std::sync::Arc<Object>], is_counted: impl Fn(&Object) -> bool) -> i64 {
    pods.iter().filter(|pod| is_counted(pod)).count() as i64
}

/// A number or a percentage of `total`.
fn scaled(value: &Object, total: i64, rounds_up: bool) -> i64 {
    match value.as_str().and_then(|text| text.strip_suffix('%')?.parse::<i64>().ok()) {
        Some(percent) => (percent * total + if rounds_up { 99 } else { 0 }) / 100,
        None => value.as_i64().unwrap_or(0),
    }
}

fn check_new_pod(pod: &Object, owner: &Object, objects: &Objects, history: &History) -> Result<()> {
    let pods = objects.controlled_by("pods", owner);
    let (active, allowed) = match owner.text("/kind") {
        "ReplicaSet" | "ReplicationController" => (count(&pods, is_active), history.replicas(owner).1),
        "Job" => (count(&pods, is_active), owner.int("/spec/parallelism").unwrap_or(1)),
        "DaemonSet" => {
            let surge = scaled(&owner["spec"]["updateStrategy"]["rollingUpdate"]["maxSurge"], 1, true);
            let is_beside = |other: &Object| is_active(other) && other["spec"]["affinity"] == pod["spec"]["affinity"];
            (count(&pods, is_beside), 1 + surge.min(1))
        }
        _ => return Ok(()),
    };
    ensure!(active <= allowed, "{} has {active} active pods where {allowed} are allowed", owner.name());
    Ok(())
}

fn check_surge(deployment: &Object, objects: &Objects, history: &History) -> Result<()> {
    let (_, replicas) = history.replicas(deployment);
    let allowed = replicas + scaled(&deployment["spec"]["strategy"]["rollingUpdate"]["maxSurge"], replicas, true);
    let sets = objects.controlled_by("replicasets", deployment);
    let total: i64 = sets.iter().filter_map(|set| set.int("/spec/replicas")).sum();
    ensure!(total <= allowed, "the ReplicaSets of {} have {total} replicas, above {allowed}", deployment.name());
    Ok(())
}

/// Checks a workload after its controller has deleted a healthy pod.
fn check_availability(owner: &Object, objects: &Objects, history: &History) -> Result<()> {
    let deployment =
        objects.controller_of(owner).filter(|parent| parent["spec"]["strategy"]["type"] == "RollingUpdate");
    let (pods, least) = match (owner.text("/kind"), deployment) {
        ("ReplicaSet", Some(deployment)) => {
            let sets = objects.controlled_by("replicasets", deployment);
            let (replicas, _) = history.replicas(deployment);
            let unavailable =
                scaled(&deployment["spec"]["strategy"]["rollingUpdate"]["maxUnavailable"], replicas, false);
            (sets.iter().flat_map(|set| objects.controlled_by("pods", set)).collect(), replicas - unavailable)
        }
        ("StatefulSet", _) => {
            let (replicas, _) = history.replicas(owner);
            let limit = &owner["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"];
            (objects.controlled_by("pods", owner), replicas - scaled(limit, replicas, false).max(1))
        }
        ("DaemonSet", _) if owner["spec"]["template"]["spec"]["nodeSelector"].is_null() => {
            let nodes = objects.all("nodes").count() as i64;
            let unavailable = scaled(&owner["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"], nodes, true);
            (objects.controlled_by("pods", owner), nodes - unavailable)
        }
        _ => return Ok(()),
    };
    let available = count(&pods, is_healthy);
    ensure!(available >= least, "only {available} pods are available, and the strategy promises {least}");
    Ok(())
}

fn check_disruption_budgets(pod: &Object, objects: &Objects) -> Result<()> {
    for budget in objects.all("poddisruptionbudgets").filter(|budget| budget.namespace() == pod.namespace()) {
        let selector = LabelSelector::from_object(&budget["spec"]["selector"])?;
        if let Some(least) = budget.int("/spec/minAvailable").filter(|_| selector.matches(pod)) {
            let pods: Vec<_> = objects.all("pods").filter(|other| other.namespace() == pod.namespace()).collect();
            let healthy = count(&pods, |other| selector.matches(other) && is_healthy(other));
            ensure!(healthy >= least, "only {healthy} pods are healthy, and {} promises {least}", budget.name());
        }
    }
    Ok(())
}
