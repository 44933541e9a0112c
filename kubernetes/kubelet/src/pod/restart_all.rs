//! The restart rule action `RestartAllContainers`: the pod starts over from its first init container, in the same sandbox.
//!
//! The container whose exit matched the rule stays in the runtime. Every container created before that exit is outdated,
//! so a kubelet that restarts halfway continues correctly.

use std::collections::HashSet;

use schema::{Object, ObjectExt};

use super::{
    observed::{Container, Observed, State},
    spec::{self, Role},
};
use crate::time::Time;

const ACTION: &str = "RestartAllContainers";

pub fn has_rule(pod: &Object) -> bool {
    let mut rules = spec::containers(pod).flat_map(|(_, container)| container.items("/restartPolicyRules"));
    rules.any(|rule| rule["action"] == ACTION)
}

/// The container whose exit caused the latest restart of all containers.
pub fn trigger<'a>(pod: &Object, observed: &'a Observed) -> Option<&'a Container> {
    let matches = |exited: &&Container| {
        let container = spec::container(pod, &exited.name);
        exited.state == State::Exited
            && container.is_some_and(|(_, container)| spec::rule_action(container, exited.exit_code) == Some(ACTION))
    };
    observed.containers.iter().filter(matches).max_by_key(|exited| exited.finished)
}

/// Ids of the containers that have to be replaced.
pub fn outdated(pod: &Object, observed: &Observed, now: Time) -> HashSet<String> {
    // After the clock was set back, new containers would look older than the trigger and be killed at once.
    let Some(trigger) = trigger(pod, observed).filter(|trigger| trigger.finished <= now) else { return HashSet::new() };
    let outdated = observed.containers.iter().filter(|container| {
        container.created <= trigger.finished
            && spec::container(pod, &container.name).is_some_and(|(role, _)| role != Role::Ephemeral)
    });
    outdated.map(|container| container.id.clone()).collect()
}
