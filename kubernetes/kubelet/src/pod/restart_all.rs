//! The restart rule action `RestartAllContainers`: the pod starts over from its first init container, in the same
//! sandbox.
//!
//! The container whose exit matched the rule stays in the runtime, and the time of that exit names the round. Each
//! container is annotated with the round that the kubelet knew of when it created it. Those of earlier rounds are
//! outdated, so a kubelet that restarts halfway continues correctly.

use std::collections::HashSet;

use api_types::core::{ContainerRestartRuleAction::RestartAllContainers, Pod};

use super::state::WorkerState;
use crate::{
    runtime::observed::{Observed, RuntimeContainer, RuntimeState},
    spec::{self, Role},
    time::Time,
};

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
    // A restarted kubelet has lost `has_finished`, and must not repeat work that has succeeded.
    let has_succeeded = !observed.sandboxes.iter().any(|sandbox| sandbox.ready)
        && pod.spec.containers.iter().all(|container| {
            let exited = observed.latest(&container.name).filter(|last| last.state == RuntimeState::Exited);
            exited.is_some_and(|last| last.exit_code == 0 && !state.should_restart(pod, container, last))
        });
    if !(state.has_finished || has_succeeded || state.is_terminating(pod)) {
        state.outdated = outdated(pod, observed, now);
    }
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
