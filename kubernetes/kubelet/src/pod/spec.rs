//! Readings of a pod's spec that several decisions share.

use schema::{Object, ObjectExt};

use super::{manifest, mirror};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Init,
    /// An init container that goes on beside the regular ones.
    Sidecar,
    Regular,
    Ephemeral,
}

/// All containers with their roles, in the order in which they start.
pub fn containers(pod: &Object) -> impl Iterator<Item = (Role, &Object)> {
    let init = pod.items("/spec/initContainers").iter().map(|container| (init_role(container), container));
    let regular = pod.items("/spec/containers").iter().map(|container| (Role::Regular, container));
    let ephemeral = pod.items("/spec/ephemeralContainers").iter().map(|container| (Role::Ephemeral, container));
    init.chain(regular).chain(ephemeral)
}

pub fn init_role(container: &Object) -> Role {
    if container["restartPolicy"] == "Always" { Role::Sidecar } else { Role::Init }
}

pub fn container<'a>(pod: &'a Object, name: &str) -> Option<(Role, &'a Object)> {
    containers(pod).find(|(_, container)| container["name"] == name)
}

pub fn is_host_network(pod: &Object) -> bool {
    pod.flag("/spec/hostNetwork")
}

/// Nothing short of a deletion ends these.
pub fn is_critical(pod: &Object) -> bool {
    const SYSTEM: i64 = 2_000_000_000;
    manifest::is_static(pod)
        || mirror::is_mirror(pod)
        || pod.int("/spec/priority").is_some_and(|priority| priority >= SYSTEM)
}

/// `name_namespace(uid)`, as messages name a pod.
pub fn full_name(pod: &Object) -> String {
    format!("{}_{}({})", pod.name(), pod.namespace(), pod.uid())
}

/// The action of the container's first restart rule that matches this exit code.
pub fn rule_action(container: &Object, exit_code: i32) -> Option<&str> {
    let matching = container.items("/restartPolicyRules").iter().find(|rule| {
        let listed = rule.items("/exitCodes/values").iter().any(|value| value.as_i64() == Some(exit_code.into()));
        rule["exitCodes"]["operator"] == if listed { "In" } else { "NotIn" }
    });
    matching.map(|rule| rule.text("/action"))
}

/// Whether a container starts again after this exit: its own rules first, then its policy, then the pod's.
pub fn restarts(pod: &Object, container: &Object, exit_code: i32) -> bool {
    if rule_action(container, exit_code).is_some() {
        return true;
    }
    match container["restartPolicy"].as_str().unwrap_or_else(|| pod.text("/spec/restartPolicy")) {
        "Never" => false,
        "OnFailure" => exit_code != 0,
        _ => true,
    }
}

/// Whether the pod is over for good as the API has it.
pub fn is_finished(pod: &Object) -> bool {
    is_terminal(pod.text("/status/phase"))
}

pub fn is_terminal(phase: &str) -> bool {
    matches!(phase, "Succeeded" | "Failed")
}

pub fn is_evicted(pod: &Object) -> bool {
    pod["status"]["phase"] == "Failed" && pod["status"]["reason"] == "Evicted"
}
