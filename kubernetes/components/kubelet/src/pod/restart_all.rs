//! The restart rule action `RestartAllContainers`: the pod starts over from its first init container, in the same
//! sandbox.
//!
//! The container whose exit matched the rule stays in the runtime, and the time of that exit names the round. Each
//! container is annotated with the round that the kubelet knew of when it created it. Those of earlier rounds are
//! outdated, so a kubelet that restarts halfway continues correctly.
//!
//! The runtime does not tell a sidecar that failed from one that was stopped because its pod had finished. So the kubelet
//! records that stop in the pod's directory before it sends a signal.

#![allow(clippy::disallowed_methods, reason = "the node's own files, never a volume")]

use std::{collections::HashSet, fs, io};

use api_types::{
    ApiObject,
    core::{ContainerRestartRuleAction::RestartAllContainers, Pod},
};

use super::state::WorkerState;
use crate::{
    blocking,
    options::Options,
    paths::pod_directory,
    runtime::observed::{Observed, RuntimeContainer, RuntimeState},
    spec::{self, Role},
    time::Time,
};

/// Has the id of the sandbox in which the pod finished. A static pod that is created again has the same directory.
const FINISHED_FILE: &str = "finished-sandbox";

pub fn has_rule(pod: &Pod) -> bool {
    let mut rules = pod.spec.all_containers().flat_map(|container| &container.restart_policy_rules);
    rules.any(|rule| rule.action == RestartAllContainers)
}

/// The container whose exit caused the latest restart of all containers.
pub fn trigger<'a>(pod: &Pod, observed: &'a Observed) -> Option<&'a RuntimeContainer> {
    let matches = |exited: &&RuntimeContainer| {
        let container = spec::container(pod, &exited.name);
        let action = container.and_then(|(_, container)| spec::rule_action(container, exited.exit_code));
        exited.state == RuntimeState::Exited && action == Some(&RestartAllContainers)
    };
    observed.containers.iter().filter(matches).max_by_key(|exited| exited.finished)
}

/// The round of a container that is created now, if the pod has such a rule.
pub fn round(pod: &Pod, observed: &Observed) -> Option<Time> {
    has_rule(pod).then(|| trigger(pod, observed).map_or(Time(0), |trigger| trigger.finished))
}

/// The containers that start in one step with `first`. As upstream, a regular container that exits at once does not keep
/// the others from their first start.
pub fn start_group(pod: &Pod, observed: &Observed, first: &str) -> Vec<String> {
    let mut group = vec![first.to_owned()];
    if has_rule(pod) && observed.latest(first).is_none() {
        let later =
            pod.spec.containers.iter().map(|container| &container.name).skip_while(|name| *name != first).skip(1);
        group.extend(later.filter(|name| observed.latest(name).is_none()).map(ToString::to_string));
    }
    group
}

/// Updates `state.outdated`, unless the pod has ended: then the kubelet's own signal causes its sidecars' exits.
pub fn mark_outdated(pod: &Pod, observed: &Observed, state: &mut WorkerState, now: Time) {
    if !(state.has_finished(observed) || state.is_terminating(pod)) {
        state.outdated = outdated(pod, observed, now);
    }
}

/// Stores `state.finished_sandbox` for the next kubelet.
pub async fn save_finished(options: &Options, pod: &Pod, state: &WorkerState) -> io::Result<()> {
    let Some(sandbox) = state.finished_sandbox.clone().filter(|_| has_rule(pod)) else { return Ok(()) };
    let path = pod_directory(options, pod.uid()).join(FINISHED_FILE);
    blocking::on_path(&path.clone(), move || atomic_file::replace(&path, sandbox.as_bytes(), 0o644)).await
}

/// Sets `state.finished_sandbox` to what an earlier kubelet has stored.
pub async fn load_finished(options: &Options, pod: &Pod, state: &mut WorkerState) -> io::Result<()> {
    if has_rule(pod) && !state.is_terminating(pod) {
        let path = pod_directory(options, pod.uid()).join(FINISHED_FILE);
        state.finished_sandbox = match blocking::on_path(&path.clone(), move || fs::read_to_string(&path)).await {
            Ok(sandbox) => Some(sandbox),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
    }
    Ok(())
}

/// Ids of the containers that have to be replaced.
fn outdated(pod: &Pod, observed: &Observed, now: Time) -> HashSet<String> {
    let Some(trigger) = trigger(pod, observed) else { return HashSet::new() };
    let outdated = observed.containers.iter().filter(|container| {
        // Without the annotation the creation time decides, unless the clock was set back.
        let by_time = container.created <= trigger.finished && trigger.finished <= now;
        container.round.map_or(by_time, |round| round < trigger.finished)
            && spec::role(pod, &container.name).is_some_and(|role| role != Role::Ephemeral)
    });
    outdated.map(|container| container.id.clone()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn the_next_kubelet_learns_that_a_pod_has_finished() {
        let root = tempfile::tempdir().unwrap();
        let options = Options { root_dir: root.path().to_owned(), ..Options::default() };
        let init = json!([{"name": "s", "restartPolicyRules": [{"action": "RestartAllContainers"}]}]);
        let pod: Pod = spec::fixture(json!({"metadata": {"uid": "u"}, "spec": {"initContainers": init}}));
        let mut next = WorkerState::default();
        load_finished(&options, &pod, &mut next).await.unwrap();
        assert_eq!(next.finished_sandbox, None);

        fs::create_dir_all(pod_directory(&options, "u")).unwrap();
        let first = WorkerState { finished_sandbox: Some("s0".to_owned()), ..WorkerState::default() };
        save_finished(&options, &pod, &first).await.unwrap();
        load_finished(&options, &pod, &mut next).await.unwrap();
        assert_eq!(next.finished_sandbox, first.finished_sandbox);
    }
}
