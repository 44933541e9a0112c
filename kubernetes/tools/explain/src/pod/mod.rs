//! Why a pod is not ready. The checks follow its life: scheduling, its node, what it refers to, then its containers.
//!
//! | module | job |
//! |---|---|
//! | `group` | examines one pod for all that have the same symptoms |
//! | `scheduling` | the reasons of each node, from the scheduler's own filters |
//! | `references` | missing ConfigMaps, Secrets and claims |
//! | `container` | crashes, OOM kills and probes |
//! | `image` | failed pulls |
//! | `mistakes` | what the messages of the kubelet and the runtime do not name |
//! | `settings` | ConfigMaps and Secrets that exist, but do not give a container what was meant |
//! | `running` | hints about a ready pod: its DNS name, its claims and its log |

mod container;
pub mod group;
mod image;
mod mistakes;
mod references;
pub mod running;
pub mod scheduling;
mod settings;

use api_types::{
    ApiObject, Time,
    core::{ContainerStatus, Node, Pod, PodConditionType, PodPhase},
};

use crate::{
    Finding, ObjectRef, deletion, disk,
    events::{self, Events},
    explanation::Diagnosis,
    machine, node, overview,
    reader::Reader,
    stranded, text,
};

/// The reason of a pod that is not ready yet and shows no fault.
pub const STARTING: &str = "Starting";
/// The reasons for which a wrong setting may be to blame.
const PROGRAM_FAILS: [&str; 4] = ["CrashLoop", "ContainerFailed", "ContainerStart", "ProbeFailed"];
/// A pod that is not ready for longer than this is no longer just starting.
const START_SECONDS_MAX: i64 = 600;
/// The containers of a pod that is meant to complete may end this far apart.
const FINISH_SECONDS_MAX: i64 = 30;

pub async fn diagnose(reader: &mut Reader<'_>, pod: &Pod) -> Diagnosis {
    let state = match &pod.status.phase {
        PodPhase::Running if pod.is_ready() => format!("it is ready on the node {}", pod.spec.node_name),
        PodPhase::Running => "it is not ready".to_owned(),
        phase => format!("its phase is {phase}"),
    };
    reader.checked("its conditions and containers");
    Diagnosis { state, findings: findings(reader, pod).await }
}

/// Adds the current warnings of a pod that has no fault as hints.
pub async fn add_warnings(reader: &mut Reader<'_>, pod: &Pod) {
    if !pod.is_terminal() {
        let events = Events::among_many(reader, &pod.metadata).await;
        reader.hint(&ObjectRef::of(pod), events.current(ready_changed(pod)).into_iter().map(events::finding));
    }
}

fn ready_changed(pod: &Pod) -> Option<Time> {
    pod.status.conditions.find(PodConditionType::Ready)?.last_transition_time
}

/// Whether the status alone shows that there is nothing to find.
pub fn is_fine(pod: &Pod) -> bool {
    let is_stable = || pod.is_ready() && statuses(pod).all(|status| container::failed_run(status).is_none());
    !pod.is_deleted() && (pod.status.phase == PodPhase::Succeeded || is_stable())
}

pub async fn findings(reader: &mut Reader<'_>, pod: &Pod) -> Vec<Finding> {
    if is_fine(pod) {
        return Vec::new();
    }
    // What the containers' statuses say is as old as the node's last report.
    if let Some(finding) = node_problem(reader, pod).await {
        let mut findings = vec![finding.with(pod.is_deleted().then_some(machine::POD_STAYS))];
        let of_claims = references::claims(reader, pod).await;
        findings.extend(of_claims.into_iter().filter(|finding| finding.reason == stranded::STRANDED));
        return findings;
    }
    if pod.is_deleted() {
        return terminating(reader, pod).await;
    }
    if let Some(finding) = ended_by_kubelet(pod) {
        return vec![finding];
    }
    if pod.spec.node_name.is_empty() {
        let findings = references::claims(reader, pod).await;
        return if findings.is_empty() { scheduling::findings(reader, pod).await } else { findings };
    }
    // After a reboot the containers show how they ended, not why they do not start again.
    if pod.status.phase == PodPhase::Running && statuses(pod).all(|status| status.state.running.is_none()) {
        let mut waiting = references::claims(reader, pod).await;
        waiting.retain(|finding| finding.reason == "ClaimWaitsForData");
        if !waiting.is_empty() {
            return waiting;
        }
    }
    let events = Events::of(reader, &pod.metadata).await;
    let mut findings = Vec::new();
    for status in statuses(pod).collect::<Vec<_>>() {
        findings.extend(container::findings(reader, pod, status, &events).await);
    }
    if findings.is_empty() && pod.status.phase == PodPhase::Pending {
        findings.extend(references::claims(reader, pod).await);
        findings.extend(references::configuration(reader, pod).await);
        findings.extend(references::attached_elsewhere(reader, pod, &events).await);
    }
    // A pod is not ready once one of its containers has completed, which is normal for that of a Job.
    let is_finishing = pod.status.phase == PodPhase::Running
        && statuses(pod).any(|status| !status.ready)
        && statuses(pod).all(|status| status.ready || container::has_completed(pod, status));
    if findings.is_empty() && is_finishing {
        let hint = left_running(reader, pod).await;
        reader.hint(&ObjectRef::of(pod), hint);
    } else if findings.is_empty() && !pod.is_ready() {
        findings.push(not_started(reader, pod, &events).await);
    }
    let is_overdue = text::seconds_since(ready_changed(pod)) > START_SECONDS_MAX;
    for finding in findings.iter_mut().filter(|finding| is_overdue && finding.reason == STARTING) {
        finding.reason = "StartOverdue";
    }
    // A survey would read the ConfigMaps and Secrets of each workload that fails.
    let failed = findings.iter().position(|it| PROGRAM_FAILS.contains(&it.reason));
    if let Some(at) = failed.filter(|_| reader.surveyed.is_none()) {
        let hints = settings::hints(reader, pod).await;
        findings[at].details.extend(hints);
    }
    let mistake = mistakes::memory_unit(pod).filter(|_| !findings.is_empty());
    let hinted = findings.into_iter().map(|finding| mistakes::with_volume(pod, mistakes::with_hint(finding)));
    mistake.into_iter().chain(hinted.map(|finding| disk::with_cause(&pod.spec.node_name, finding))).collect()
}

/// Ephemeral containers do not count towards a pod's health.
fn statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.init_container_statuses.iter().chain(&pod.status.container_statuses)
}

async fn node_problem(reader: &mut Reader<'_>, pod: &Pod) -> Option<Finding> {
    let name = pod.spec.node_name.non_empty().filter(|_| !pod.is_terminal())?;
    let Some(nodes) = overview::read(reader).await else { return machine::of_pod(reader, pod).await };
    let finding = if nodes.names.contains(name) {
        node::not_ready(nodes.troubled.get(name)?)?
    } else {
        let next = "Create the pod again without this nodeName. A pod of a deleted node is removed within a minute.";
        Finding::new(overview::NOT_READY, format!("The node {name} does not exist."), next)
    };
    Some(finding.at(ObjectRef::named::<Node>("", name)))
}

async fn terminating(reader: &mut Reader<'_>, pod: &Pod) -> Vec<Finding> {
    // Finalizers hold nothing up while the containers may still run. Every pod of a Job has one.
    let is_stopping = !pod.is_terminal() && text::seconds_since(pod.metadata.deletion_timestamp) < 0;
    let mut findings = Vec::new();
    if !is_stopping {
        findings = deletion::finalizers(reader, &ObjectRef::of(pod), &pod.metadata).await;
    }
    if !findings.is_empty() {
        return findings;
    }
    // A pod's deletionTimestamp is the end of its grace period.
    let finding = match -text::seconds_since(pod.metadata.deletion_timestamp) {
        left @ 0.. => Finding::new("Terminating", "Its containers are being stopped.", "Wait, and ask again.")
            .with([format!("They are killed in {left}s at the latest.")]),
        _ => {
            let cause = "Its grace period is over, but its containers or volumes are not removed yet.";
            let next = format!("Read the kubelet's log on the node {}: `journalctl -u rudder`.", pod.spec.node_name);
            let events = Events::of(reader, &pod.metadata).await;
            Finding::new("Terminating", cause, next).with(events.warnings().into_iter().map(events::describe))
        }
    };
    vec![finding]
}

/// The pod was evicted, refused by its node, or has passed its deadline.
fn ended_by_kubelet(pod: &Pod) -> Option<Finding> {
    let reason = pod.status.reason.non_empty().filter(|_| pod.status.phase == PodPhase::Failed)?;
    let finding = match reason {
        "Evicted" if pod.status.message.contains(disk::CLAIM_STOPPED) => Finding::new(
            "Evicted",
            "The kubelet has evicted the pod, because its claim filled a disk.",
            "Free space on that disk, or raise the claim's request. This pod is not restarted: replace or delete it.",
        ),
        "Evicted" => Finding::new(
            "Evicted",
            "The kubelet has evicted the pod.",
            "Raise the pod's request or limit for the resource that the message names, or free it on the node.",
        ),
        _ => Finding::new(
            "PodFailed",
            format!("The kubelet has ended or refused the pod with the reason {reason}."),
            "It is not restarted: create it again once the cause is gone.",
        ),
    };
    Some(finding.with([&pod.status.message]))
}

/// A pod completes only when all its containers have. Other controllers than Job's run containers in turn, as steps.
async fn left_running(reader: &mut Reader<'_>, pod: &Pod) -> Option<Finding> {
    let all = &pod.status.container_statuses;
    let ended = |status: &ContainerStatus| status.state.terminated.as_ref().and_then(|run| run.finished_at);
    let (finished, done) = all.iter().filter_map(|status| Some((ended(status)?, status.name.as_str()))).max()?;
    let running: Vec<&str> = all.iter().filter(|it| it.state.running.is_some()).map(|it| it.name.as_str()).collect();
    let first = *running.first()?;
    let is_of_job = pod.controller().is_none_or(|owner| owner.kind == "Job");
    if !is_of_job || text::seconds_since(Some(finished)) <= FINISH_SECONDS_MAX {
        return None;
    }
    let cause =
        format!("The container {done} has completed, but the pod cannot complete while {} runs.", text::list(&running));
    let next = "If that container only serves the others, move it to initContainers with restartPolicy: Always, which \
                ends with them. If it has work of its own, wait.";
    let since = format!("The container {done} ended {} ago.", text::age(Some(finished)));
    Some(Finding::new("ContainerLeftRunning", cause, next).with([since]).with(reader.log(pod, first, false).await))
}

/// Explains a pod that is not ready although none of its containers has failed.
async fn not_started(reader: &mut Reader<'_>, pod: &Pod, events: &Events) -> Finding {
    let has_started = statuses(pod).any(|status| status.state.waiting.is_none());
    for event in events.warnings().into_iter().filter(|_| !has_started).collect::<Vec<_>>() {
        if let Some(finding) = references::from_message(reader, pod, &event.message).await {
            return finding;
        }
        if let Some(finding) = disk::stopped_claim(&pod.spec.node_name, &event.message) {
            return finding;
        }
        let (reason, cause, next) = match event.reason.as_str() {
            "FailedMount" | "FailedMapVolume" | "FailedAttachVolume" => {
                ("VolumeMount", "A volume cannot be mounted.", "")
            }
            "FailedCreatePodSandBox" | "NetworkNotReady" | "FailedPrepareDynamicResources" => (
                "Sandbox",
                "The node cannot set up the pod's sandbox.",
                "`rudder doctor` on the node checks its runtime and network.",
            ),
            _ => continue,
        };
        return Finding::new(reason, cause, next).with([events::describe(event)]);
    }
    let mut init = pod.status.init_container_statuses.iter().filter(|_| pod.status.phase == PodPhase::Pending);
    let last_started = init.rfind(|status| status.state.running.is_some());
    if let Some(status) = last_started {
        let cause = format!("The init container {} is still running, and the others wait for it.", status.name);
        let log = reader.log(pod, &status.name, false).await;
        return Finding::new(STARTING, cause, "If it should have finished, find out what it waits for.").with(log);
    }
    let gate = pod.spec.readiness_gates.iter().find(|gate| !pod.status.conditions.is_true(&gate.condition_type));
    if let Some(gate) = gate.filter(|_| has_started) {
        let cause = format!("Its readiness gate {} is not True.", gate.condition_type);
        return Finding::new("ReadinessGate", cause, "Check the controller that sets this condition.");
    }
    if pod.status.phase == PodPhase::Failed {
        return Finding::new("PodFailed", "The pod has failed.", "Create it again.").with([&pod.status.message]);
    }
    let age = format!("It is {} old.", text::age(pod.metadata.creation_timestamp));
    let warnings = events.current(None);
    if !warnings.is_empty() {
        let next = "Wait, and ask again. If the warnings repeat, remove their cause.";
        let finding = Finding::new(STARTING, "The pod is not ready, and gets warnings.", next);
        return finding.with([age]).with(warnings.into_iter().map(events::describe));
    }
    let finding = Finding::new(STARTING, "The pod is starting, and no fault has shown so far.", "Wait, and ask again.");
    finding.with([age]).with(events.iter().next().map(events::describe))
}
