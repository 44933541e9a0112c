//! The restart rule action `RestartAllContainers`: the pod starts over from its first init container, in the same
//! sandbox.
//!
//! The container whose exit matched the rule stays in the runtime, and the time of that exit names the round. Each
//! container is annotated with the round that the kubelet knew of when it created it. Those of earlier rounds are
//! outdated, so a kubelet that restarts halfway continues correctly.

use std::collections::HashSet;

use api_types::core::{ContainerRestartRuleAction::RestartAllContainers, Pod};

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
        // The kubelet itself stops the sidecars of a finished pod, together with their sandbox.
        let is_live = observed.sandboxes.iter().any(|sandbox| sandbox.ready && sandbox.id == exited.sandbox);
        let container = spec::container(pod, &exited.name).filter(|(role, _)| *role != Role::Sidecar || is_live);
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

/// Ids of the containers that have to be replaced.
pub fn outdated(pod: &Pod, observed: &Observed, now: Time) -> HashSet<String> {
    let Some(trigger) = trigger(pod, observed) else { return HashSet::new() };
    let outdated = observed.containers.iter().filter(|container| {
        // Without the annotation the creation time decides, unless the clock was set back.
        let by_time = container.created <= trigger.finished && trigger.finished <= now;
        container.round.map_or(by_time, |round| round < trigger.finished)
            && spec::role(pod, &container.name).is_some_and(|role| role != Role::Ephemeral)
    });
    outdated.map(|container| container.id.clone()).collect()
}
