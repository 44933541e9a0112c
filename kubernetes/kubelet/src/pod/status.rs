//! What the API shows of a pod, made anew each time from what the runtime has.

use schema::{Object, ObjectExt};
use serde_json::{Map, Value, json};

use super::{
    conditions, config, lost,
    memory::{Backoff, Memory, Verdict},
    observed::{Container, Observed, State},
    plan,
    resources::Qos,
    spec::{self, Role},
};
use crate::time::{Time, duration_text};

/// The kubelet's part of `status`, whole. Conditions of others are not in it.
pub fn of_pod(pod: &Object, observed: &Observed, memory: &Memory, node_addresses: &[String], now: Time) -> Value {
    if let Some(verdict) = memory.verdict.as_ref().filter(|verdict| verdict.refused) {
        return refused(pod, verdict, now);
    }
    let statuses = |list: &str, old: &str| -> Vec<Value> {
        let containers = pod.items(list).iter();
        let old = |name: &str| pod.items(old).iter().find(|status| status["name"] == name);
        containers
            .map(|container| container_status(pod, container, old(container.text("/name")), observed, memory, now))
            .collect()
    };
    let mut regular = statuses("/spec/containers", "/status/containerStatuses");
    let mut init = statuses("/spec/initContainers", "/status/initContainerStatuses");
    let ephemeral = statuses("/spec/ephemeralContainers", "/status/ephemeralContainerStatuses");
    regular.sort_by(|one, other| one.text("/name").cmp(other.text("/name")));

    let ended = !observed.is_alive() && (pod.is_deleted() || memory.verdict.is_some());
    if ended {
        lost::end(pod, &mut init, &mut regular);
    }
    // Ended only to begin anew with another definition.
    let replaced = |name: &str| {
        observed.latest(name).is_some_and(|one| memory.replaced.contains(&one.id) || memory.outdated.contains(&one.id))
    };
    let mut phase = phase(pod, &init, &regular, replaced, ended);
    let (mut reason, mut message) = (pod.text("/status/reason"), pod.text("/status/message"));
    // Once over, always over.
    if spec::is_finished(pod) {
        phase = pod.text("/status/phase");
    } else if let Some(verdict) = &memory.verdict {
        (phase, reason, message) = ("Failed", &verdict.reason, &verdict.message);
    }
    let sandbox = observed.usable_sandbox(spec::is_host_network(pod)).is_some();
    let mut conditions = conditions::of_pod(pod, phase, &init, &regular, sandbox, memory, now);
    let restarting = observed.containers.iter().any(|one| one.may_run() && memory.outdated.contains(&one.id));
    conditions.extend(conditions::all_restarting(pod, restarting, now));
    // Controllers replace a pod as soon as its phase is terminal, and the two must not write to one volume together. The
    // pod is already not ready. After a verdict a start may have been interrupted, which only the sandbox's stop settles.
    let stopping =
        if memory.verdict.is_some() { observed.is_alive() } else { observed.containers.iter().any(Container::may_run) };
    if stopping && spec::is_terminal(phase) && !spec::is_finished(pod) {
        phase = if pod["status"]["phase"] == "Running" { "Running" } else { "Pending" };
        (reason, message) = (pod.text("/status/reason"), pod.text("/status/message"));
        conditions.retain(|condition| condition["type"] != "DisruptionTarget");
    }
    let mut status = Map::new();
    let mut put = |key: &str, value: Value| {
        if !matches!(&value, Value::String(text) if text.is_empty()) && value != json!([]) {
            status.insert(key.to_owned(), value);
        }
    };
    put("phase", phase.into());
    put("reason", reason.into());
    put("message", message.into());
    put("qosClass", Qos::of(pod).name().into());
    put("startTime", start_time(pod, now).into());

    let ips = |ips: &[String]| Value::Array(ips.iter().map(|ip| json!({"ip": ip})).collect());
    put("hostIP", node_addresses.first().cloned().unwrap_or_default().into());
    put("hostIPs", ips(node_addresses));
    let addresses = pod_addresses(pod, observed, node_addresses);
    put("podIP", addresses.first().cloned().unwrap_or_default().into());
    put("podIPs", ips(&addresses));

    put("conditions", conditions.into());
    put("containerStatuses", regular.into());
    put("initContainerStatuses", init.into());
    put("ephemeralContainerStatuses", ephemeral.into());
    if let Some(generation) = pod.int("/metadata/generation") {
        put("observedGeneration", generation.into());
    }
    Value::Object(status)
}

/// Of a pod that never was here.
fn refused(pod: &Object, verdict: &Verdict, now: Time) -> Value {
    json!({
        "phase": "Failed",
        "reason": verdict.reason,
        "message": verdict.message,
        "qosClass": Qos::of(pod).name(),
        "startTime": start_time(pod, now),
        "observedGeneration": pod.int("/metadata/generation"),
        "conditions": [],
    })
}

fn start_time(pod: &Object, now: Time) -> String {
    match pod.text("/status/startTime") {
        "" => now.rfc3339(),
        start => start.to_owned(),
    }
}

/// The last known ones stay while the pod ends.
pub fn pod_addresses(pod: &Object, observed: &Observed, node_addresses: &[String]) -> Vec<String> {
    if spec::is_host_network(pod) {
        return node_addresses.to_vec();
    }
    let current = observed.sandboxes.first().map_or(&[][..], |sandbox| &sandbox.addresses);
    if !current.is_empty() || !(pod.is_deleted() || spec::is_finished(pod)) {
        return current.to_vec();
    }
    pod.items("/status/podIPs").iter().map(|ip| ip.text("/ip").to_owned()).collect()
}

fn container_status(
    pod: &Object,
    container: &Object,
    old: Option<&Value>,
    observed: &Observed,
    memory: &Memory,
    now: Time,
) -> Value {
    let name = container.text("/name");
    let latest = observed.latest(name);
    let has_init = !pod.items("/spec/initContainers").is_empty();
    let first = if has_init { "PodInitializing" } else { "ContainerCreating" };
    let nothing = json!({});
    let old = old.unwrap_or(&nothing);
    let mut status =
        json!({"name": name, "image": container["image"], "imageID": "", "restartCount": 0, "ready": false});

    let Some(latest) = latest else {
        // It ended, and the runtime has forgotten it.
        if old["state"].get("terminated").is_some() {
            return old.clone();
        }
        status["restartCount"] = old.int("/restartCount").unwrap_or(0).into();
        status["lastState"] = old.get("lastState").cloned().unwrap_or(json!({}));
        if old["state"].get("running").is_some() {
            status["lastState"] = json!({"terminated": {
                "reason": "ContainerStatusUnknown",
                "message": "The container could not be located when the pod was deleted.  The container used to be Running",
                "exitCode": 137, "startedAt": null, "finishedAt": null,
            }});
            if !pod.is_deleted() {
                status["restartCount"] = (old.int("/restartCount").unwrap_or(0) + 1).into();
            }
        }
        status["state"] = json!({"waiting": waiting(name, memory).unwrap_or(json!({"reason": first}))});
        status["started"] = false.into();
        mounts(container, &[], &mut status);
        return status;
    };

    status["restartCount"] = latest.restarts.into();
    status["image"] = if latest.image.is_empty() { container["image"].clone() } else { latest.image.as_str().into() };
    status["imageID"] = latest.image_ref.as_str().into();
    status["containerID"] = latest.reference.as_str().into();
    status["state"] = state(latest);
    let previous = observed.previous(name).map(state).or_else(|| old.get("lastState").cloned());
    status["lastState"] = previous.unwrap_or(json!({}));

    if latest.state == State::Exited && starts_again(pod, container, latest, memory) {
        let back_off = Backoff::until(memory.restarts.get(name), latest.finished);
        let reason = waiting(name, memory).or_else(|| {
            let delay = memory.restarts.get(name)?.delay;
            (back_off > now)
                .then(|| json!({"reason": "CrashLoopBackOff", "message": crash_loop_message(pod, name, delay)}))
        });
        if let Some(reason) = reason {
            status["lastState"] = status["state"].take();
            status["state"] = json!({"waiting": reason});
        }
    } else if latest.state == State::Created {
        let reason = waiting(name, memory).unwrap_or(json!({"reason": first}));
        status["state"] = json!({"waiting": reason});
    }

    let running = latest.state == State::Running;
    let started = running && plan::is_started(container, latest, memory);
    let ready = match spec::container(pod, name) {
        Some((Role::Init, _)) => latest.state == State::Exited && latest.exit_code == 0,
        Some((Role::Ephemeral, _)) => false,
        _ => started && is_ready(container, latest, old, memory),
    };
    status["ready"] = ready.into();
    status["started"] = started.into();
    if let Some(resources) = container.get("resources").filter(|resources| **resources != json!({})) {
        status["resources"] = resources.clone();
        if let Some(requests) = resources.get("requests") {
            status["allocatedResources"] = requests.clone();
        }
    } else if !matches!(spec::container(pod, name), Some((Role::Ephemeral, _))) {
        status["resources"] = json!({});
    }
    if let Some((uid, gid, groups)) = &latest.user {
        status["user"] = json!({"linux": {"uid": uid, "gid": gid, "supplementalGroups": groups}});
    }
    mounts(container, &latest.recursive_read_only, &mut status);
    status
}

fn starts_again(pod: &Object, container: &Object, latest: &Container, memory: &Memory) -> bool {
    let over = pod.is_deleted() || memory.verdict.is_some() || spec::is_finished(pod);
    let init_done = matches!(spec::container(pod, &latest.name), Some((Role::Init, _))) && latest.exit_code == 0;
    !over && !init_done && plan::starts_again(pod, container, latest, memory)
}

/// A container that ran before the kubelet started keeps its readiness until its probe says otherwise.
fn is_ready(container: &Object, running: &Container, old: &Value, memory: &Memory) -> bool {
    if container.get("readinessProbe").is_none() {
        return true;
    }
    match memory.health.get(&running.id).and_then(|health| health.ready) {
        Some(ready) => ready,
        // Nobody keeps the status of static pods.
        None if old.is_null() || old == &json!({}) => running.started < memory.since,
        None => old.flag("/ready") && old["containerID"] == running.reference.as_str(),
    }
}

pub fn crash_loop_message(pod: &Object, container: &str, delay: std::time::Duration) -> String {
    let delay = duration_text(delay);
    format!("back-off {delay} restarting failed container={container} pod={}", spec::full_name(pod))
}

fn waiting(name: &str, memory: &Memory) -> Option<Value> {
    let trouble = memory.trouble.get(name)?;
    let mut waiting = json!({"reason": trouble.reason});
    if !trouble.message.is_empty() {
        waiting["message"] = trouble.message.as_str().into();
    }
    Some(waiting)
}

fn state(container: &Container) -> Value {
    match container.state {
        State::Running => json!({"running": {"startedAt": container.started.rfc3339()}}),
        State::Exited => {
            let mut terminated = json!({
                "exitCode": container.exit_code,
                "reason": container.reason,
                "startedAt": container.started.rfc3339(),
                "finishedAt": container.finished.rfc3339(),
                "containerID": container.reference,
            });
            if !container.message.is_empty() {
                terminated["message"] = container.message.as_str().into();
            }
            json!({"terminated": terminated})
        }
        State::Created | State::Unknown => json!({"waiting": {}}),
    }
}

fn mounts(container: &Object, recursive_read_only: &[String], status: &mut Value) {
    let mounts = container.items("/volumeMounts").iter().map(|mount| {
        let mut shown = json!({"name": mount["name"], "mountPath": mount["mountPath"]});
        if mount.flag("/readOnly") {
            shown["readOnly"] = true.into();
            let recursive = recursive_read_only.contains(&config::mount_path(mount));
            shown["recursiveReadOnly"] = if recursive { "Enabled" } else { "Disabled" }.into();
        }
        shown
    });
    let mounts: Vec<Value> = mounts.collect();
    if !mounts.is_empty() {
        status["volumeMounts"] = mounts.into();
    }
}

/// Which of the five words stands for all containers together.
fn phase(
    pod: &Object,
    init: &[Value],
    regular: &[Value],
    replaced: impl Fn(&str) -> bool,
    ended: bool,
) -> &'static str {
    let terminated = |status: &Value| {
        let last = if status["state"].get("waiting").is_some() { "/lastState/terminated" } else { "/state/terminated" };
        status.pointer(last).map(|terminated| terminated.int("/exitCode").unwrap_or(0) as i32)
    };
    let is = |status: &Value, state: &str| status["state"].get(state).is_some();
    let begun = regular.iter().any(|status| is(status, "running") || terminated(status).is_some());
    let (mut initializing, mut running) = (false, 0);
    for (container, status) in pod.items("/spec/initContainers").iter().zip(init) {
        let sidecar = spec::init_role(container) == Role::Sidecar;
        match terminated(status) {
            _ if sidecar && is(status, "running") => {
                running += 1;
                initializing |= !begun && !status.flag("/started");
            }
            Some(_) if sidecar => {}
            Some(0) => {}
            Some(code) if !spec::restarts(pod, container, code) && !replaced(container.text("/name")) => {
                return "Failed";
            }
            Some(_) => {}
            None => initializing |= !(sidecar && begun),
        }
    }
    let (mut waiting, mut stopped, mut succeeded, mut for_good) = (0, 0, 0, 0);
    for (container, status) in pod
        .items("/spec/containers")
        .iter()
        .filter_map(|container| Some((container, regular.iter().find(|status| status["name"] == container["name"])?)))
    {
        match terminated(status) {
            _ if is(status, "running") => running += 1,
            Some(code) => {
                stopped += 1;
                succeeded += u32::from(code == 0);
                let again = spec::restarts(pod, container, code) || replaced(container.text("/name"));
                for_good += u32::from(!again);
            }
            None => waiting += 1,
        }
    }
    if initializing || waiting > 0 {
        "Pending"
    } else if running > 0 || (stopped != for_good && !ended) {
        "Running"
    } else if stopped == 0 {
        "Pending"
    } else if stopped == succeeded {
        "Succeeded"
    } else {
        "Failed"
    }
}
