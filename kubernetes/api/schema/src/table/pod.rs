//! Cells of pods: ready containers, status, restarts and readiness gates.

use serde_json::{Value, json};

use super::cell::{CellContext, Function};
use crate::object::ObjectExt;
use crate::time::{self, Time};

/// All that the cells and row conditions of this file read.
pub(super) const PATHS: &[&str] = &[
    "metadata.deletionTimestamp",
    "spec.containers.name",
    "spec.initContainers.name",
    "spec.initContainers.restartPolicy",
    "spec.readinessGates",
    "status.phase",
    "status.reason",
    "status.conditions.type",
    "status.conditions.status",
    "status.conditions.reason",
    "status.initContainerStatuses",
    "status.containerStatuses.ready",
    "status.containerStatuses.restartCount",
    "status.containerStatuses.state",
    "status.containerStatuses.lastState",
];

pub(super) fn function(name: &str) -> Option<Function> {
    Some(match name {
        "pod_ready" => |context| {
            let state = State::of(context.object);
            format!("{}/{}", state.ready, state.total).into()
        },
        "pod_status" => |context| State::of(context.object).reason.into(),
        "pod_restarts" => restarts,
        "pod_gates" => gates,
        _ => return None,
    })
}

/// Returns the `Completed` row condition of a terminated pod, so that `kubectl get` can hide the row.
pub(super) fn row_conditions(pod: &Value) -> Option<Value> {
    let (reason, message) = match pod.text("/status/phase") {
        "Succeeded" => ("Succeeded", "The pod has completed successfully."),
        "Failed" => ("Failed", "The pod failed."),
        _ => return None,
    };
    Some(json!([{"type": "Completed", "status": "True", "reason": reason, "message": message}]))
}

struct State {
    ready: usize,
    total: usize,
    reason: String,
    restarts: i64,
    last_restart: Option<Time>,
}

/// The restart count of a group of containers, and their latest termination time.
#[derive(Clone, Copy, Default)]
struct Restarts {
    count: i64,
    last: Option<Time>,
}

impl Restarts {
    fn add(&mut self, status: &Value) {
        self.count += status.int("/restartCount").unwrap_or(0);
        self.last = self.last.max(time::parse(status.text("/lastState/terminated/finishedAt")));
    }
}

/// Describes a container's termination by its reason, or else by its signal or exit code.
fn ending(terminated: &Value) -> String {
    match (terminated.text("/reason"), terminated.int("/signal").unwrap_or(0)) {
        ("", 0) => format!("ExitCode:{}", terminated.int("/exitCode").unwrap_or(0)),
        ("", signal) => format!("Signal:{signal}"),
        (reason, _) => reason.to_owned(),
    }
}

impl State {
    fn of(pod: &Value) -> State {
        let phase = pod.text("/status/phase");
        let mut reason = pod.text("/status/reason");
        if reason.is_empty() {
            reason = phase;
        }
        let mut reason = reason.to_owned();
        if pod.condition("PodScheduled").is_some_and(|found| found["reason"] == "SchedulingGated") {
            "SchedulingGated".clone_into(&mut reason);
        }
        let init = pod.items("/spec/initContainers");
        let is_sidecar = |name: &Value| init.iter().any(|own| own["name"] == *name && own["restartPolicy"] == "Always");
        let sidecars = init.iter().filter(|container| container["restartPolicy"] == "Always").count();
        let mut state = State {
            ready: 0,
            total: pod.items("/spec/containers").len() + sidecars,
            reason: String::new(),
            restarts: 0,
            last_restart: None,
        };
        let mut of_init = Restarts::default();
        let mut of_sidecars = Restarts::default();
        let mut is_starting = false;
        for (at, status) in pod.items("/status/initContainerStatuses").iter().enumerate() {
            of_init.add(status);
            let is_sidecar = is_sidecar(&status["name"]);
            if is_sidecar {
                of_sidecars.add(status);
            }
            let ended = status.pointer("/state/terminated");
            if ended.is_some_and(|ended| ended.int("/exitCode").unwrap_or(0) == 0) {
                continue;
            }
            if is_sidecar && status.flag("/started") {
                state.ready += usize::from(status.flag("/ready"));
                continue;
            }
            let waiting = status.text("/state/waiting/reason");
            reason = match ended {
                Some(ended) => format!("Init:{}", ending(ended)),
                None if !waiting.is_empty() && waiting != "PodInitializing" => format!("Init:{waiting}"),
                None => format!("Init:{at}/{}", init.len()),
            };
            is_starting = true;
            break;
        }
        let mut restarts = of_init;
        if !is_starting || pod.is_condition_true("Initialized") {
            restarts = of_sidecars;
            state.add_containers(pod, &mut reason, &mut restarts);
        }
        if pod.is_deleted() {
            if pod["status"]["reason"] == "NodeLost" {
                "Unknown".clone_into(&mut reason);
            } else if phase != "Succeeded" && phase != "Failed" {
                "Terminating".clone_into(&mut reason);
            }
        }
        State { reason, restarts: restarts.count, last_restart: restarts.last, ..state }
    }

    fn add_containers(&mut self, pod: &Value, reason: &mut String, restarts: &mut Restarts) {
        let mut is_any_running = false;
        let mut failure = String::new();
        for status in pod.items("/status/containerStatuses").iter().rev() {
            restarts.add(status);
            let waiting = status.text("/state/waiting/reason");
            if !waiting.is_empty() {
                waiting.clone_into(reason);
            } else if let Some(ended) = status.pointer("/state/terminated") {
                *reason = ending(ended);
                if ended.int("/exitCode").unwrap_or(0) != 0 {
                    failure.clone_from(reason);
                }
            } else if status.flag("/ready") && status.pointer("/state/running").is_some() {
                is_any_running = true;
                self.ready += 1;
            }
        }
        // A completed container must not hide one that is running or has failed.
        if reason == "Completed" {
            if is_any_running && pod.is_condition_true("Ready") {
                "Running".clone_into(reason);
            } else if !failure.is_empty() {
                *reason = failure;
            } else if is_any_running {
                "NotReady".clone_into(reason);
            }
        }
    }
}

fn restarts(context: &CellContext<'_>) -> Value {
    let state = State::of(context.object);
    match state.last_restart.filter(|_| state.restarts != 0) {
        Some(last) => {
            let age = time::human_duration((context.now - last).whole_seconds());
            format!("{} ({age} ago)", state.restarts).into()
        }
        None => state.restarts.to_string().into(),
    }
}

fn gates(context: &CellContext<'_>) -> Value {
    let gates = context.object.items("/spec/readinessGates");
    if gates.is_empty() {
        return "<none>".into();
    }
    let open = gates.iter().filter(|gate| context.object.is_condition_true(gate.text("/conditionType"))).count();
    format!("{open}/{}", gates.len()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(pod: &Value) -> (String, String) {
        let state = State::of(pod);
        (format!("{}/{}", state.ready, state.total), state.reason)
    }

    #[test]
    fn pod_status_is_derived_from_container_statuses() {
        let mut pod = json!({
            "metadata": {"name": "p"},
            "spec": {"containers": [{"name": "a"}, {"name": "b"}], "initContainers": [{"name": "i"}, {"name": "s", "restartPolicy": "Always"}]},
            "status": {"phase": "Pending", "initContainerStatuses": [
                {"name": "i", "state": {"running": {}}}, {"name": "s", "state": {"waiting": {"reason": "PodInitializing"}}}]},
        });
        assert_eq!(shown(&pod), ("0/3".to_owned(), "Init:0/2".to_owned()));
        pod["status"]["initContainerStatuses"] = json!([
            {"name": "i", "state": {"terminated": {"exitCode": 0}}}, {"name": "s", "state": {"running": {}}, "started": true, "ready": true}]);
        pod["status"]["containerStatuses"] = json!([
            {"name": "a", "ready": true, "state": {"running": {}}},
            {"name": "b", "state": {"waiting": {"reason": "CrashLoopBackOff"}}, "restartCount": 4}]);
        assert_eq!(shown(&pod), ("2/3".to_owned(), "CrashLoopBackOff".to_owned()));
        pod["metadata"]["deletionTimestamp"] = json!("2026-01-02T00:00:00Z");
        assert_eq!(shown(&pod).1, "Terminating");
    }

    #[test]
    fn a_completed_container_does_not_hide_the_others() {
        let mut pod = json!({"spec": {"containers": [{}, {}]}, "status": {"phase": "Running", "containerStatuses": [
            {"state": {"terminated": {"reason": "Completed", "exitCode": 0}}}, {"ready": true, "state": {"running": {}}}]}});
        assert_eq!(shown(&pod).1, "NotReady");
        pod["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
        assert_eq!(shown(&pod).1, "Running");
        pod["status"]["containerStatuses"][1]["state"] = json!({"terminated": {"exitCode": 3}});
        assert_eq!(shown(&pod).1, "ExitCode:3");
    }
}
