//! The status of a simulated pod, as a function of the pod and the time.
//!
//! Init containers have completed and all others run from the first status on. A pod ends when it is deleted, or after
//! its run time unless its `restartPolicy` is `Always`.

use schema::{
    Object, ObjectExt as _,
    time::{self, Time},
};
use serde_json::json;

/// Annotations of a pod.
const RUN_SECONDS: &str = "dev.rudder.io/run-seconds";
const EXIT_CODE: &str = "dev.rudder.io/exit-code";
const READY: &str = "dev.rudder.io/ready";

/// The exit code of a process that SIGTERM has ended.
const TERMINATED: i32 = 143;

pub fn is_terminal(pod: &Object) -> bool {
    matches!(pod.text("/status/phase"), "Succeeded" | "Failed")
}

/// How long a running pod goes on. `None` if it does not run yet, or runs until it is deleted.
pub fn seconds_left(pod: &Object, now: Time) -> Option<i64> {
    if pod["spec"]["restartPolicy"] == "Always" || pod["status"]["phase"] != "Running" {
        return None;
    }
    let run_time: u32 = pod.annotation(RUN_SECONDS).and_then(|text| text.parse().ok()).unwrap_or(0);
    let started = time::parse(pod.text("/status/startTime")).unwrap_or(now).min(now);
    Some(started.unix_timestamp() + i64::from(run_time) - now.unix_timestamp())
}

/// The exit code of the pod's containers, if they end now.
fn exit_code(pod: &Object, now: Time) -> Option<i32> {
    if pod.is_deleted() {
        // A server exits cleanly when it is told to. A task that is stopped has not done its work.
        return Some(if pod["spec"]["restartPolicy"] == "Always" { 0 } else { TERMINATED });
    }
    let code = pod.annotation(EXIT_CODE).and_then(|text| text.parse().ok()).unwrap_or(0);
    (seconds_left(pod, now)? <= 0).then_some(code)
}

/// The next status of a pod that is not terminal. It equals the current one if nothing is due.
pub fn next(pod: &Object, now: Time) -> Object {
    let exit = exit_code(pod, now);
    let now = time::format(now);
    let mut status = pod["status"].clone();
    for (specs, field) in [("/spec/initContainers", "initContainerStatuses"), ("/spec/containers", "containerStatuses")]
    {
        let known = pod["status"][field].as_array().map_or(&[][..], Vec::as_slice);
        let is_init = field == "initContainerStatuses";
        let of = |spec: &Object| {
            let old = known.iter().find(|old| old["name"] == spec["name"]);
            container_status(pod, spec, old.unwrap_or(&Object::Null), is_init, exit, &now)
        };
        if !pod.items(specs).is_empty() {
            status[field] = pod.items(specs).iter().map(of).collect();
        }
    }
    let containers = status.items("/containerStatuses");
    let has_failed = containers.iter().any(|one| one.int("/state/terminated/exitCode").is_some_and(|code| code != 0));
    let are_ready = containers.iter().all(|one| one.flag("/ready"));
    let is_open = |gate: &Object| pod.is_condition_true(gate.text("/conditionType"));
    let is_ready = are_ready && pod.items("/spec/readinessGates").iter().all(is_open);
    let (phase, reason) = match exit {
        None if are_ready => ("Running", "ReadinessGatesNotReady"),
        None => ("Running", "ContainersNotReady"),
        Some(_) if has_failed => ("Failed", "PodFailed"),
        Some(_) => ("Succeeded", "PodCompleted"),
    };
    let mut conditions = status.items("/conditions").to_vec();
    for (kind, is_true) in [
        ("PodReadyToStartContainers", exit.is_none()),
        ("Initialized", true),
        ("Ready", is_ready),
        ("ContainersReady", are_ready),
        ("PodScheduled", true),
    ] {
        let mut new =
            json!({"type": kind, "status": if is_true { "True" } else { "False" }, "lastTransitionTime": now});
        if !is_true {
            new["reason"] = reason.into();
        }
        match conditions.iter().position(|old| old["type"] == kind) {
            Some(index) if conditions[index]["status"] == new["status"] => {}
            Some(index) => conditions[index] = new,
            None => conditions.push(new),
        }
    }
    status["conditions"] = conditions.into();
    status["phase"] = phase.into();
    if status["startTime"].is_null() {
        status["startTime"] = now.into();
    }
    if let Some(generation) = pod.int("/metadata/generation") {
        status["observedGeneration"] = generation.into();
    }
    status
}

fn container_status(pod: &Object, spec: &Object, old: &Object, is_init: bool, exit: Option<i32>, now: &str) -> Object {
    let is_sidecar = is_init && spec["restartPolicy"] == "Always";
    let runs_once = is_init && !is_sidecar;
    // In a copy, a container may have ended for good already. The API server does not let it run again.
    if let Some(code) = old.int("/state/terminated/exitCode") {
        let is_final = match pod.text("/spec/restartPolicy") {
            "Never" => true,
            "OnFailure" => code == 0,
            _ => code == 0 && runs_once,
        };
        if is_final && !is_sidecar {
            return old.clone();
        }
    }
    let started = old["state"]["running"]["startedAt"].as_str().unwrap_or(now);
    let exit = if runs_once { Some(0) } else { exit.map(|code| if is_sidecar { 0 } else { code }) };
    let id = format!("simulated://{}-{}", pod.uid(), spec.text("/name"));
    let mut status = match old {
        Object::Null => json!({"name": spec["name"], "imageID": "", "restartCount": 0, "containerID": id}),
        old => old.clone(),
    };
    status["state"] = match exit {
        None => json!({"running": {"startedAt": started}}),
        Some(code) => {
            let reason = if code == 0 { "Completed" } else { "Error" };
            json!({"terminated": {"exitCode": code, "reason": reason, "startedAt": started, "finishedAt": now}})
        }
    };
    status["image"] = spec["image"].clone();
    status["started"] = exit.is_none().into();
    status["ready"] = (runs_once || (exit.is_none() && pod.annotation(READY) != Some("false"))).into();
    if spec["resources"].is_object() {
        status["resources"] = spec["resources"].clone();
    }
    if spec["resources"]["requests"].is_object() {
        status["allocatedResources"] = spec["resources"]["requests"].clone();
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(policy: &str, annotations: &Object) -> Object {
        let init =
            json!([{"name": "init", "image": "a"}, {"name": "sidecar", "image": "a", "restartPolicy": "Always"}]);
        let spec =
            json!({"restartPolicy": policy, "initContainers": init, "containers": [{"name": "c", "image": "a"}]});
        json!({"metadata": {"annotations": annotations}, "spec": spec, "status": {"phase": "Pending"}})
    }

    /// Writes the next status at that second, and returns whether it differs.
    fn step(pod: &mut Object, second: u8) -> bool {
        let status = next(pod, time::parse(&format!("2026-01-01T00:00:{second:02}Z")).unwrap());
        std::mem::replace(&mut pod["status"], status.clone()) != status
    }

    #[test]
    fn a_server_is_ready_when_its_gates_are_and_ends_when_deleted() {
        let mut pod = pod("Always", &json!({}));
        pod["spec"]["readinessGates"] = json!([{"conditionType": "gate"}]);
        assert!(step(&mut pod, 0) && !step(&mut pod, 9));
        assert!(pod.is_condition_true("ContainersReady") && !pod.is_condition_true("Ready"));
        assert_eq!(pod.int("/status/initContainerStatuses/0/state/terminated/exitCode"), Some(0));
        assert!(pod.flag("/status/initContainerStatuses/1/started"));
        pod["status"]["conditions"].as_array_mut().unwrap().push(json!({"type": "gate", "status": "True"}));
        assert!(step(&mut pod, 10) && pod.is_condition_true("Ready"));
        pod["metadata"]["annotations"][READY] = "false".into();
        assert!(step(&mut pod, 11) && !pod.is_condition_true("Ready"));
        pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:42Z".into();
        assert!(step(&mut pod, 12) && is_terminal(&pod));
    }

    #[test]
    fn a_task_ends_after_its_run_time_with_its_exit_code() {
        for (code, phase) in [("0", "Succeeded"), ("3", "Failed")] {
            let mut pod = pod("Never", &json!({RUN_SECONDS: "5", EXIT_CODE: code}));
            assert!(step(&mut pod, 0) && !step(&mut pod, 4) && pod.is_condition_true("Ready"));
            assert!(step(&mut pod, 5) && !pod.is_condition_true("Ready"));
            assert_eq!(pod["status"]["phase"], phase);
            assert_eq!(pod.int("/status/initContainerStatuses/1/state/terminated/exitCode"), Some(0));
        }
    }
}
