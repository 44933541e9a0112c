//! The restart rule action `RestartAllContainers`: the pod starts over from its first init container, in the same
//! sandbox.
//!
//! The container whose exit matched the rule stays in the runtime. Every container created before that exit is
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
        let container = spec::container(pod, &exited.name);
        let action = container.and_then(|(_, container)| spec::rule_action(container, exited.exit_code));
        exited.state == RuntimeState::Exited && action == Some(&RestartAllContainers)
    };
    observed.containers.iter().filter(matches).max_by_key(|exited| exited.finished)
}

/// Ids of the containers that have to be replaced.
pub fn outdated(pod: &Pod, observed: &Observed, now: Time) -> HashSet<String> {
    // After the clock was set back, new containers would look older than the trigger and be killed at once.
    let Some(trigger) = trigger(pod, observed).filter(|trigger| trigger.finished <= now) else { return HashSet::new() };
    let outdated = observed.containers.iter().filter(|container| {
        container.created <= trigger.finished
            && spec::role(pod, &container.name).is_some_and(|role| role != Role::Ephemeral)
    });
    outdated.map(|container| container.id.clone()).collect()
}
