//! The conditions that the kubelet sets on a pod.

use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::{
    memory::Memory,
    restart_all,
    spec::{self, Role},
};
use crate::time::Time;

/// Those that go when the kubelet does not set them any more.
pub const OWN: [&str; 8] = [
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodScheduled",
    "PodResizePending",
    "PodResizeInProgress",
    "AllContainersRestarting",
];

/// Status, reason, message.
type Verdict = (bool, &'static str, String);

const YES: Verdict = (true, "", String::new());

pub fn of_pod(
    pod: &Object,
    phase: &str,
    init: &[Value],
    regular: &[Value],
    sandbox: bool,
    memory: &Memory,
    now: Time,
) -> Vec<Value> {
    let containers = containers_ready(pod, phase, init, regular);
    let all = [
        ("PodReadyToStartContainers", (sandbox, "", String::new())),
        ("Initialized", initialized(pod, phase, init, regular)),
        ("Ready", ready(pod, &containers)),
        ("ContainersReady", containers),
        ("PodScheduled", YES),
    ];
    let disruption = memory.verdict.as_ref().filter(|verdict| verdict.disrupted);
    let disruption =
        disruption.map(|verdict| ("DisruptionTarget", (true, "TerminationByKubelet", verdict.message.clone())));
    let resize = memory.resize.iter().map(|(kind, reason, message)| (*kind, (true, *reason, message.clone())));
    all.into_iter().chain(disruption).chain(resize).map(|(kind, verdict)| condition(pod, kind, verdict, now)).collect()
}

/// Only pods with a `RestartAllContainers` rule have this condition.
pub fn all_restarting(pod: &Object, restarting: bool, now: Time) -> Option<Value> {
    let (reason, message) = if restarting {
        ("RestartAllContainersStarted", "a container's exit matched a restart rule")
    } else {
        ("", "")
    };
    restart_all::has_rule(pod)
        .then(|| condition(pod, "AllContainersRestarting", (restarting, reason, message.into()), now))
}

fn condition(pod: &Object, kind: &str, (is, reason, message): Verdict, now: Time) -> Value {
    let status = if is { "True" } else { "False" };
    let old = pod.condition(kind).filter(|old| old["status"] == status);
    let since = old.map(|old| old["lastTransitionTime"].clone()).filter(Value::is_string);
    let mut condition = json!({
        "type": kind,
        "status": status,
        "lastProbeTime": null,
        "lastTransitionTime": since.unwrap_or_else(|| now.rfc3339().into()),
    });
    if !reason.is_empty() {
        condition["reason"] = reason.into();
    }
    if !message.is_empty() {
        condition["message"] = message.into();
    }
    if let Some(generation) = pod.int("/metadata/generation") {
        condition["observedGeneration"] = generation.into();
    }
    condition
}

fn names(prefix: &str, names: &[&str]) -> String {
    format!("{prefix}: [{}]", names.join(" "))
}

fn initialized(pod: &Object, phase: &str, init: &[Value], regular: &[Value]) -> Verdict {
    if phase == "Succeeded" {
        return (true, "PodCompleted", String::new());
    }
    let begun = |status: &Value| ["running", "terminated"].iter().any(|state| status["state"].get(*state).is_some());
    if regular.iter().any(begun) {
        return YES;
    }
    let pairs = pod.items("/spec/initContainers").iter().zip(init);
    let incomplete = pairs.filter(|(container, status)| {
        let done = if spec::init_role(container) == Role::Sidecar { "/started" } else { "/ready" };
        !status.flag(done)
    });
    let incomplete: Vec<&str> = incomplete.map(|(container, _)| container.text("/name")).collect();
    if incomplete.is_empty() {
        return YES;
    }
    (false, "ContainersNotInitialized", names("containers with incomplete status", &incomplete))
}

fn containers_ready(pod: &Object, phase: &str, init: &[Value], regular: &[Value]) -> Verdict {
    match phase {
        "Succeeded" => return (false, "PodCompleted", String::new()),
        "Failed" => return (false, "PodFailed", String::new()),
        _ => {}
    }
    let sidecars =
        pod.items("/spec/initContainers").iter().filter(|container| spec::init_role(container) == Role::Sidecar);
    let all = sidecars.chain(pod.items("/spec/containers"));
    let ready = |name: &str| init.iter().chain(regular).any(|status| status["name"] == name && status.flag("/ready"));
    let unready: Vec<&str> = all.map(|container| container.text("/name")).filter(|name| !ready(name)).collect();
    if unready.is_empty() {
        return YES;
    }
    (false, "ContainersNotReady", names("containers with unready status", &unready))
}

fn ready(pod: &Object, containers: &Verdict) -> Verdict {
    if !containers.0 {
        return containers.clone();
    }
    let gates = pod.items("/spec/readinessGates").iter().map(|gate| gate.text("/conditionType"));
    let closed = gates.filter_map(|gate| match pod.condition(gate) {
        None => Some(format!("corresponding condition of pod readiness gate \"{gate}\" does not exist.")),
        Some(condition) if condition["status"] != "True" => {
            let status = condition.text("/status");
            Some(format!("the status of pod readiness gate \"{gate}\" is not \"True\", but {status}"))
        }
        Some(_) => None,
    });
    let closed: Vec<String> = closed.collect();
    if closed.is_empty() { YES } else { (false, "ReadinessGatesNotReady", closed.join(", ")) }
}
