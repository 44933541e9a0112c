//! Judges an object by its own status. This only marks rows; `explain` finds the causes.

use api_client::Resource;
use schema::{Object, ObjectExt as _};
use serde::Serialize;

/// The worst comes first. The names are CSS classes of the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Bad,
    Warn,
    Good,
    /// Finished, scaled to zero, or without a status.
    Plain,
}

impl Health {
    pub fn is_unhealthy(self) -> bool {
        self <= Self::Warn
    }
}

/// The health and a short status. `printed` is the status that `kubectl get` prints, if it has that column.
pub fn judge(resource: &Resource, object: &Object, printed: &str) -> (Health, String) {
    if object.is_deleted() {
        return (Health::Warn, "Terminating".to_owned());
    }
    let as_printed = |health: Health| (health, printed.to_owned());
    let number = |pointer: &str| object.int(pointer).unwrap_or(0);
    match (&*resource.group, &*resource.kind) {
        ("", "Pod") => pod(object, printed),
        ("", "Node") => node(object, printed),
        ("apps", "Deployment" | "StatefulSet" | "ReplicaSet") | ("", "ReplicationController") => {
            replicas(object, number("/status/readyReplicas"), number("/spec/replicas"))
        }
        ("apps", "DaemonSet") => {
            replicas(object, number("/status/numberReady"), number("/status/desiredNumberScheduled"))
        }
        ("batch", "Job") if object.is_condition_true("Failed") => as_printed(Health::Bad),
        ("batch", "Job") if object.is_condition_true("Complete") || object.flag("/spec/suspend") => {
            as_printed(Health::Plain)
        }
        ("batch", "Job") if number("/status/ready") == 0 => (Health::Warn, "No pod ready".to_owned()),
        ("batch", "Job") => as_printed(Health::Good),
        ("batch", "CronJob") if object.flag("/spec/suspend") => (Health::Plain, "Suspended".to_owned()),
        ("batch", "CronJob") => (Health::Plain, object.text("/spec/schedule").to_owned()),
        ("", "Namespace" | "PersistentVolume" | "PersistentVolumeClaim") => as_printed(match printed {
            "Active" | "Bound" => Health::Good,
            "Pending" => Health::Warn,
            "Lost" | "Failed" => Health::Bad,
            _ => Health::Plain,
        }),
        ("", "Service")
            if object.text("/spec/type") == "LoadBalancer"
                && object.items("/status/loadBalancer/ingress").is_empty() =>
        {
            (Health::Warn, "No address".to_owned())
        }
        ("discovery.k8s.io", "EndpointSlice") => {
            let ready = object.items("/endpoints").iter().filter(|it| it["conditions"]["ready"] != false).count();
            (if ready > 0 { Health::Good } else { Health::Plain }, format!("{ready} ready"))
        }
        ("" | "events.k8s.io", "Event") => {
            let health = if object["type"] == "Warning" { Health::Warn } else { Health::Plain };
            (health, object.text("/reason").to_owned())
        }
        _ => match ["Ready", "Available"].into_iter().find(|condition| object.condition(condition).is_some()) {
            Some(condition) if object.is_condition_true(condition) => (Health::Good, condition.to_owned()),
            Some(condition) => (Health::Warn, format!("Not {}", condition.to_lowercase())),
            None => as_printed(Health::Plain),
        },
    }
}

fn pod(pod: &Object, printed: &str) -> (Health, String) {
    let is_starting = ["Pending", "ContainerCreating", "PodInitializing", "SchedulingGated"].contains(&printed)
        || printed.starts_with("Init:") && printed.contains('/');
    let health = match pod.text("/status/phase") {
        "Succeeded" => Health::Plain,
        "Running" if pod.is_condition_true("Ready") => Health::Good,
        _ if printed == "Running" => return (Health::Warn, "Not ready".to_owned()),
        _ if is_starting => Health::Warn,
        _ => Health::Bad,
    };
    (health, printed.to_owned())
}

fn node(node: &Object, printed: &str) -> (Health, String) {
    let problems = ["MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable"];
    match problems.into_iter().find(|condition| node.is_condition_true(condition)) {
        _ if !node.is_condition_true("Ready") => (Health::Bad, printed.to_owned()),
        Some(condition) => (Health::Warn, condition.to_owned()),
        None => (Health::Good, printed.to_owned()),
    }
}

fn replicas(workload: &Object, ready: i64, desired: i64) -> (Health, String) {
    let status = format!("{ready}/{desired} ready");
    // The old pods of a stuck rollout may all be ready.
    let is_rolling_out = workload["kind"] == "Deployment"
        && !workload.flag("/spec/paused")
        && workload.int("/status/updatedReplicas").unwrap_or(0) < workload.int("/status/replicas").unwrap_or(0);
    match ready {
        _ if desired == 0 => (Health::Plain, status),
        0 => (Health::Bad, status),
        _ if ready < desired => (Health::Warn, status),
        _ if is_rolling_out || workload.is_condition_true("ReplicaFailure") => {
            (Health::Warn, format!("{status}, updating"))
        }
        _ => (Health::Good, status),
    }
}

#[cfg(test)]
mod tests {
    use api_client::resource::{DEPLOYMENTS, JOBS, NODES, PODS, SERVICES};
    use serde_json::json;

    use super::{Health::*, *};

    #[test]
    fn objects_are_judged_by_their_status() {
        let conditions = |names: &[&str]| names.iter().map(|name| json!({"type": name, "status": "True"})).collect();
        let with = |phase: &str, names: &[&str]| json!({"status": {"phase": phase, "conditions": Object::Array(conditions(names))}});
        let deployment = |ready: i64, updated: i64, all: i64| {
            let status = json!({"readyReplicas": ready, "updatedReplicas": updated, "replicas": all});
            json!({"kind": "Deployment", "spec": {"replicas": 2}, "status": status})
        };
        let cases = [
            (PODS, with("Running", &["Ready"]), "Running", Good, "Running"),
            (PODS, with("Running", &[]), "Running", Warn, "Not ready"),
            (PODS, with("Running", &[]), "CrashLoopBackOff", Bad, "CrashLoopBackOff"),
            (PODS, with("Pending", &[]), "Init:0/1", Warn, "Init:0/1"),
            (PODS, with("Pending", &[]), "Init:Error", Bad, "Init:Error"),
            (PODS, with("Succeeded", &[]), "Completed", Plain, "Completed"),
            (NODES, with("", &["DiskPressure"]), "NotReady", Bad, "NotReady"),
            (NODES, with("", &["Ready", "DiskPressure"]), "Ready", Warn, "DiskPressure"),
            (DEPLOYMENTS, deployment(2, 2, 2), "", Good, "2/2 ready"),
            (DEPLOYMENTS, deployment(2, 1, 3), "", Warn, "2/2 ready, updating"),
            (DEPLOYMENTS, deployment(0, 2, 2), "", Bad, "0/2 ready"),
            (JOBS, with("", &["Failed"]), "Failed", Bad, "Failed"),
            (SERVICES, json!({"spec": {"type": "LoadBalancer"}}), "", Warn, "No address"),
            (SERVICES, json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}), "", Warn, "Terminating"),
        ];
        for (resource, object, printed, health, status) in cases {
            assert_eq!(judge(&resource, &object, printed), (health, status.to_owned()), "{object}");
        }
    }
}
