//! Why one container is not running, or not ready.

use api_types::{
    ApiObject, Shared,
    core::{Container, ContainerStateTerminated, ContainerStatus, Event, Pod, Probe, RestartPolicy},
};

use super::{image, mistakes, references};
use crate::{
    Finding,
    events::{self, Events},
    reader::Reader,
    text,
};

const OOM_KILLED: &str = "OOMKilled";
const PROBE_FAILED: &str = "ProbeFailed";
const KILLED: i32 = 128 + 9;
const TERMINATED: i32 = 128 + 15;
/// After a run of this length the kubelet forgets a container's crashes.
const STABLE_SECONDS: i64 = 600;
/// A rollout whose pods fail their readiness probe for longer than this is no longer taken to progress.
const USUAL_START_SECONDS: i64 = 60;

pub async fn findings(reader: &mut Reader<'_>, pod: &Pod, status: &ContainerStatus, events: &Events) -> Vec<Finding> {
    let Some(container) = pod.spec.all_containers().find(|it| it.name == status.name) else { return Vec::new() };
    let name = &container.name;
    if let Some(waiting) = &status.state.waiting {
        if let Some(finding) = image::finding(reader, pod, container, status, events).await {
            return vec![finding];
        }
        if waiting.reason == "CreateContainerConfigError" {
            // The references of all containers are checked at once, so only the first one reports them.
            let is_first =
                super::statuses(pod).find(|it| it.state.waiting.as_ref().is_some_and(|it| it.reason == waiting.reason));
            let is_first = is_first.is_some_and(|first| first.name == *name);
            let missing = references::configuration(reader, pod).await;
            if !missing.is_empty() {
                return if is_first { missing } else { Vec::new() };
            }
        }
        if let Some(finding) = references::from_message(reader, pod, &waiting.message).await {
            return vec![finding];
        }
        if waiting.reason.ends_with("Error") || waiting.reason == "NetworkNotReady" {
            return vec![cannot_start(container, &waiting.message)];
        }
    }
    if let Some(run) = failed_run(status).filter(|_| !has_completed(pod, status)) {
        return vec![crash(reader, pod, container, status, run, events).await];
    }
    if status.state.running.is_none() || status.ready {
        return Vec::new();
    }
    let kind = if status.started == Some(true) { "Readiness" } else { "Startup" };
    let failure = probe_failure(events, name, kind).map(|event| {
        if is_starting(pod, status) {
            let cause = format!("The container {name} runs, and has not passed its {} probe yet.", kind.to_lowercase());
            let next = "Wait. If the program is up, check the probe, and that the program listens on all addresses.";
            let finding = Finding::new(super::STARTING, cause, next);
            return finding.with(describe_probe(container, kind)).with([events::describe(event)]);
        }
        let cause = format!("The container {name} runs, but its {} probe fails.", kind.to_lowercase());
        let next =
            "Check that the probe's port, path or command is right, and that the program listens on all addresses.";
        Finding::new(PROBE_FAILED, cause, next).with(describe_probe(container, kind)).with([events::describe(event)])
    });
    let delay = container.readiness_probe.as_ref().map_or(0, |probe| i64::from(probe.initial_delay_seconds));
    let probed = text::seconds_since(status.state.running.as_ref().and_then(|running| running.started_at)) - delay;
    // A startup probe has a limit of its own, after which the container is restarted.
    reader.has_slow_start |= failure.is_some() && kind == "Readiness" && probed > USUAL_START_SECONDS;
    match failure {
        Some(finding) => vec![finding.with(reader.log(pod, name, false).await)],
        None => Vec::new(),
    }
}

/// Whether this is the container's first run, and its pod has not been ready in it. Startup and readiness probes are
/// meant to fail until the program is up.
fn is_starting(pod: &Pod, status: &ContainerStatus) -> bool {
    let started = status.state.running.as_ref().and_then(|running| running.started_at);
    status.restart_count == 0 && (status.started != Some(true) || super::ready_changed(pod) <= started)
}

/// The run whose end is still a problem. A container that runs again counts as crashing until it has clearly outlived
/// its last run, since without a readiness probe it is ready between two crashes.
pub fn failed_run(status: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    if let Some(run) = status.state.terminated.as_deref() {
        // Only an init container that has succeeded is terminated and ready.
        return (!status.ready || run.exit_code != 0).then_some(run);
    }
    // These reasons come from a reboot of the node.
    let last = status.last_state.terminated.as_deref();
    let last = last.filter(|last| !matches!(last.reason.as_str(), "Unknown" | "ContainerStatusUnknown"))?;
    let Some(running) = &status.state.running else { return Some(last) };
    let lasted = text::seconds_since(last.started_at) - text::seconds_since(last.finished_at);
    let is_on_probation = text::seconds_since(running.started_at) < (2 * lasted + 30).min(STABLE_SECONDS);
    (is_on_probation && (status.restart_count > 1 || last.reason == OOM_KILLED)).then_some(last)
}

/// Whether the container has done its work and is not meant to run again. A sidecar is killed when its pod ends.
pub fn has_completed(pod: &Pod, status: &ContainerStatus) -> bool {
    if pod.spec.sidecars().any(|sidecar| sidecar.name == status.name) {
        return pod.is_terminal();
    }
    let restarts = pod.spec.restart_policy == RestartPolicy::Always && !pod.is_terminal();
    !restarts && status.state.terminated.as_ref().is_some_and(|run| run.exit_code == 0)
}

fn cannot_start(container: &Container, message: &str) -> Finding {
    let name = &container.name;
    let hint = mistakes::hidden_program(container, message);
    let next = "Check the container's command, mounts and securityContext.";
    Finding::new("ContainerStart", format!("The container {name} cannot be started."), next).with([message]).with(hint)
}

async fn crash(
    reader: &mut Reader<'_>,
    pod: &Pod,
    container: &Container,
    status: &ContainerStatus,
    run: &ContainerStateTerminated,
    events: &Events,
) -> Finding {
    let name = &container.name;
    let code = run.exit_code;
    if matches!(run.reason.as_str(), "StartError" | "ContainerCannotRun") {
        return cannot_start(container, &run.message);
    }
    let previous = status.state.terminated.is_none();
    let logs =
        format!("`kubectl logs -n {} {} -c {name}{}`", pod.namespace(), pod.name(), if previous { " -p" } else { "" });
    let finding = if run.reason == OOM_KILLED {
        out_of_memory(pod, container)
    } else if let Some(event) = events.of_container(name).find(|event| is_failed_hook(event, run)) {
        let cause = format!("The kubelet stops the container {name}, because its postStart hook fails.");
        let next = format!("Correct lifecycle.postStart. The hook also fails if the program exits first: see {logs}.");
        Finding::new("ContainerStart", cause, next).with([events::describe(event)])
    } else if let Some(kind) = killing_probe(events, name, run) {
        let cause = format!("The kubelet kills the container {name}, because its {} probe fails.", kind.to_lowercase());
        let next =
            "Correct the probe. If the program is only slow, raise the probe's timeoutSeconds or failureThreshold.";
        let failure = probe_failure(events, name, kind).map(events::describe);
        Finding::new(PROBE_FAILED, cause, next).with(describe_probe(container, kind)).with(failure)
    } else if pod.is_terminal() || pod.spec.restart_policy == RestartPolicy::Never && status.restart_count == 0 {
        let cause = format!("The container {name} has exited with code {code}{}.", meaning(code));
        Finding::new("ContainerFailed", cause, format!("Correct the error in its log: {logs}."))
    } else {
        let cause = format!("The container {name} keeps exiting with code {code}{}.", meaning(code));
        let next = match code {
            0 => "Keep its program in the foreground. Work that is meant to end belongs in a Job.".to_owned(),
            _ => format!("Correct the error in its log: {logs}."),
        };
        Finding::new("CrashLoop", cause, next)
    };
    let restarts = text::count(status.restart_count, "restart");
    let history = format!("It last ended {} ago, and has had {restarts}.", text::age(run.finished_at));
    let message = run.message.non_empty().map(|message| format!("Its termination message: {message}"));
    finding.with([history]).with(message).with(reader.log(pod, name, previous).await)
}

fn out_of_memory(pod: &Pod, container: &Container) -> Finding {
    let killed = format!("The kernel has killed the container {}", container.name);
    let of_pod = || pod.spec.resources.as_ref()?.limits.get("memory");
    match container.resources.limits.get("memory").or_else(of_pod) {
        Some(limit) => Finding::new(
            OOM_KILLED,
            format!("{killed}, which ran out of memory at its limit of {limit}."),
            "Raise resources.limits.memory, or make the program use less.",
        ),
        None => Finding::new(
            OOM_KILLED,
            format!("{killed}, because its node ran out of memory."),
            "Set resources.requests.memory to what the program needs, so that it gets a node with enough.",
        ),
    }
}

fn meaning(exit_code: i32) -> &'static str {
    match exit_code {
        0 => " (success)",
        126 => " (a command is not executable)",
        127 => " (a command was not found)",
        134 => " (SIGABRT)",
        KILLED => " (SIGKILL)",
        139 => " (SIGSEGV)",
        TERMINATED => " (SIGTERM)",
        _ => "",
    }
}

/// The kind of the probe that ended this run. The kubelet drops events when there are many, so an earlier event counts
/// too if the exit code shows a signal.
fn killing_probe(events: &Events, container: &str, run: &ContainerStateTerminated) -> Option<&'static str> {
    ["Liveness", "Startup"].into_iter().find(|kind| {
        let message = format!("failed {} probe", kind.to_lowercase());
        let kill = events.of_container(container).find(|it| it.reason == "Killing" && it.message.contains(&message));
        let has_failed = kill.is_some() || *kind == "Liveness" && probe_failure(events, container, kind).is_some();
        kill.is_some_and(|event| events::last_seen(event) >= run.started_at)
            || has_failed && matches!(run.exit_code, KILLED | TERMINATED)
    })
}

/// Whether the `postStart` hook failed in this run. Its event may have been dropped, so earlier ones count too if
/// there were several and the exit code shows a signal.
fn is_failed_hook(event: &Event, run: &ContainerStateTerminated) -> bool {
    event.reason == "FailedPostStartHook"
        && (events::last_seen(event) >= run.started_at
            || event.count > 1 && matches!(run.exit_code, KILLED | TERMINATED))
}

/// `kind` is `Liveness`, `Readiness` or `Startup`.
fn probe_failure<'a>(events: &'a Events, container: &'a str, kind: &str) -> Option<&'a Event> {
    let prefix = format!("{kind} probe ");
    events.of_container(container).find(|event| event.reason == "Unhealthy" && event.message.contains(&prefix))
}

fn describe_probe(container: &Container, kind: &str) -> Option<String> {
    let probe: &Shared<Probe> = match kind {
        "Liveness" => container.liveness_probe.as_ref(),
        "Readiness" => container.readiness_probe.as_ref(),
        _ => container.startup_probe.as_ref(),
    }?;
    let action = if let Some(get) = &probe.http_get {
        format!("GET {} on port {}", get.path, get.port)
    } else if let Some(socket) = &probe.tcp_socket {
        format!("a TCP connection to port {}", socket.port)
    } else if let Some(grpc) = &probe.grpc {
        format!("a gRPC health check on port {}", grpc.port)
    } else {
        let words: Vec<String> = probe.exec.as_ref()?.command.iter().map(|word| text::shell_word(word)).collect();
        format!("the command {}", words.join(" "))
    };
    Some(format!(
        "The probe is {action}, every {}s, with a timeout of {}s.",
        probe.period_seconds, probe.timeout_seconds
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_restarted_container_is_healthy_once_it_has_outlived_its_last_run() {
        let ago = |seconds: u64| schema::time::format(schema::time::now() - Duration::from_secs(seconds));
        let is_crashing = |running: u64, lasted: u64, restarts: i32, reason: &str| {
            let last = json!({"startedAt": ago(running + lasted), "finishedAt": ago(running), "reason": reason});
            let state = json!({"running": {"startedAt": ago(running)}});
            let status = json!({"state": state, "lastState": {"terminated": last}, "restartCount": restarts});
            failed_run(&ContainerStatus::from_json(&status).unwrap()).is_some()
        };
        assert!(is_crashing(100, 120, 5, "Error") && is_crashing(100, 5000, 1, "OOMKilled"));
        assert!(!is_crashing(100, 2, 5, "Error") && !is_crashing(700, 5000, 5, "OOMKilled"));
        assert!(!is_crashing(5, 120, 1, "Error") && !is_crashing(5, 120, 5, "Unknown"));
    }

    #[test]
    fn an_earlier_failed_hook_does_not_explain_a_crash() {
        let explains = |minute: u8, count: i32, code: i32| {
            let time = format!("2026-01-01T00:0{minute}:00Z");
            let event = json!({"reason": "FailedPostStartHook", "lastTimestamp": time, "count": count});
            let run = json!({"startedAt": "2026-01-01T00:05:00Z", "exitCode": code});
            is_failed_hook(&Event::from_json(&event).unwrap(), &ContainerStateTerminated::from_json(&run).unwrap())
        };
        assert!(explains(5, 1, 0) && explains(1, 9, 137));
        assert!(!explains(1, 9, 1) && !explains(1, 1, 137));
    }

    #[test]
    fn a_readiness_probe_may_fail_until_the_pod_is_first_ready() {
        let starts = |unready_since: &str, restarts: i32| {
            let ready = json!({"type": "Ready", "status": "False", "lastTransitionTime": unready_since});
            let pod = Pod::from_json(&json!({"status": {"conditions": [ready]}})).unwrap();
            let state = json!({"running": {"startedAt": "2026-01-01T00:05:00Z"}});
            let status = json!({"state": state, "started": true, "restartCount": restarts});
            is_starting(&pod, &ContainerStatus::from_json(&status).unwrap())
        };
        assert!(starts("2026-01-01T00:04:00Z", 0) && starts("2026-01-01T00:05:00Z", 0));
        assert!(!starts("2026-01-01T00:06:00Z", 0) && !starts("2026-01-01T00:04:00Z", 1));
    }
}
