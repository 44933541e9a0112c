//! Pure functions of a pod's spec that the pod workers, volumes, cgroups and eviction share.

pub mod downward_api;
pub mod exclusive;
pub mod expansion;
pub mod memory_qos;
pub mod references;
pub mod resources;

use api_types::{
    ApiObject,
    core::{
        Container, ContainerPort, ContainerRestartPolicy, ContainerRestartRuleAction,
        ContainerRestartRuleOnExitCodesOperator, ObjectReference, Pod, PodPhase, RestartPolicy,
    },
};

/// The annotation that says where a pod comes from: `api`, `file` or `http`.
pub const CONFIG_SOURCE: &str = "kubernetes.io/config.source";
/// The annotation that identifies the version of a static pod's manifest.
pub const CONFIG_HASH: &str = "kubernetes.io/config.hash";
/// The annotation of a mirror pod. Its value is the [`CONFIG_HASH`] of the static pod.
pub const CONFIG_MIRROR: &str = "kubernetes.io/config.mirror";

/// The annotation of the pods that remove local-path volumes.
const EXEMPT_FROM_MAX_PODS: &str = "rudder.io/exempt-from-max-pods";
/// The annotation of such a pod that moves the volume to the trash, with the directory that holds both.
const TRASH_ROOT: &str = "rudder.io/trash-root";

const SYSTEM_CRITICAL_PRIORITY: i32 = 2_000_000_000;
const DEFAULT_GRACE_PERIOD_SECONDS: i64 = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Init,
    /// A restartable init container, which keeps running alongside the regular containers.
    Sidecar,
    Regular,
    Ephemeral,
}

/// All containers with their roles, in the order in which they start.
pub fn containers(pod: &Pod) -> impl Iterator<Item = (Role, &Container)> {
    let init_role = |container: &Container| if container.is_sidecar() { Role::Sidecar } else { Role::Init };
    let init = pod.spec.init_containers.iter().map(move |container| (init_role(container), container));
    let regular = pod.spec.containers.iter().map(|container| (Role::Regular, container));
    let ephemeral = pod.spec.ephemeral_containers.iter().map(|container| (Role::Ephemeral, container));
    init.chain(regular).chain(ephemeral)
}

pub fn container<'a>(pod: &'a Pod, name: &str) -> Option<(Role, &'a Container)> {
    containers(pod).find(|(_, container)| container.name == name)
}

/// The statuses of the regular, init and ephemeral containers.
pub fn container_statuses(pod: &Pod) -> impl Iterator<Item = &api_types::core::ContainerStatus> {
    let status = &pod.status;
    status.container_statuses.iter().chain(&status.init_container_statuses).chain(&status.ephemeral_container_statuses)
}

/// The ports that the pod holds on the node. The scheduler reserves none for an init container that is no sidecar.
pub fn host_ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    let ports = pod.spec.sidecars().chain(&pod.spec.containers).flat_map(|container| &container.ports);
    ports.filter(|port| port.host_port > 0)
}

/// The exit code by which an init container is judged. A script may exit with 0 after the OOM kill of a command in it.
pub fn init_exit_code(exit_code: i32, reason: &str) -> i32 {
    if exit_code == 0 && reason == "OOMKilled" { 137 } else { exit_code }
}

pub fn role(pod: &Pod, name: &str) -> Option<Role> {
    container(pod, name).map(|(role, _)| role)
}

/// The reference for an event about one container.
pub fn container_reference(pod: &Pod, name: &str) -> ObjectReference {
    let list = match role(pod, name) {
        Some(Role::Init | Role::Sidecar) => "initContainers",
        Some(Role::Ephemeral) => "ephemeralContainers",
        Some(Role::Regular) | None => "containers",
    };
    ObjectReference { field_path: format!("spec.{list}{{{name}}}").into(), ..pod.object_reference() }
}

/// Whether the text has the form of a pod's uid: a UUID, or a static pod's hash.
pub fn is_uid(text: &str) -> bool {
    text.len() >= 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
}

pub fn is_static(pod: &Pod) -> bool {
    pod.annotation(CONFIG_SOURCE).is_some_and(|source| source != "api")
}

pub fn is_mirror(pod: &Pod) -> bool {
    pod.annotation(CONFIG_MIRROR).is_some()
}

/// Upstream's `IsCriticalPod`. Such a pod is never evicted, and is admitted under node pressure.
pub fn is_critical(pod: &Pod) -> bool {
    is_static(pod) || is_mirror(pod) || pod.priority() >= SYSTEM_CRITICAL_PRIORITY
}

/// What the pod counts towards `maxPods`. A volume's remover counts nothing, so that it neither preempts a pod on a
/// full node nor takes a place that the scheduler has just given away.
pub fn pod_slots(pod: &Pod) -> i64 {
    i64::from(trusted_annotation(pod, EXEMPT_FROM_MAX_PODS) != Some("true"))
}

pub fn trash_root(pod: &Pod) -> Option<&str> {
    trusted_annotation(pod, TRASH_ROOT)
}

/// An annotation of a pod that no tenant can have made.
fn trusted_annotation<'a>(pod: &'a Pod, key: &str) -> Option<&'a str> {
    pod.annotation(key).filter(|_| pod.namespace() == "kube-system" && is_critical(pod))
}

pub fn is_evicted(pod: &Pod) -> bool {
    pod.status.phase == PodPhase::Failed && pod.status.reason == "Evicted"
}

/// `name_namespace(uid)`, which is how upstream's messages name a pod.
pub fn full_name(pod: &Pod) -> String {
    format!("{}_{}({})", pod.name(), pod.namespace(), pod.uid())
}

pub fn fs_group(pod: &Pod) -> Option<i64> {
    pod.spec.security_context.as_ref()?.fs_group
}

/// The seconds that the pod's containers get to stop. The deletion's grace period takes precedence over the spec's.
pub fn grace_period(pod: &Pod) -> i64 {
    let seconds = pod.metadata.deletion_grace_period_seconds.or(pod.spec.termination_grace_period_seconds);
    seconds.unwrap_or(DEFAULT_GRACE_PERIOD_SECONDS)
}

/// The action of the container's first restart rule that matches this exit code.
pub fn rule_action(container: &Container, exit_code: i32) -> Option<&ContainerRestartRuleAction> {
    use ContainerRestartRuleOnExitCodesOperator::{In, NotIn};
    let matching = container.restart_policy_rules.iter().find(|rule| {
        let Some(codes) = &rule.exit_codes else { return false };
        codes.operator == if codes.values.contains(&exit_code) { In } else { NotIn }
    });
    matching.map(|rule| &rule.action)
}

/// The container's restart policy, or else the pod's.
pub fn restart_policy(pod: &Pod, container: &Container) -> RestartPolicy {
    match &container.restart_policy {
        None => pod.spec.restart_policy.clone(),
        Some(ContainerRestartPolicy::Never) => RestartPolicy::Never,
        Some(ContainerRestartPolicy::OnFailure) => RestartPolicy::OnFailure,
        Some(_) => RestartPolicy::Always,
    }
}

/// Whether a container is restarted after this exit. Its restart rules take precedence over the policy.
pub fn should_restart(pod: &Pod, container: &Container, exit_code: i32) -> bool {
    rule_action(container, exit_code).is_some()
        || match restart_policy(pod, container) {
            RestartPolicy::Never => false,
            RestartPolicy::OnFailure => exit_code != 0,
            _ => true,
        }
}

/// Decodes a test's JSON fixture.
#[cfg(test)]
pub fn fixture<T: api_types::Json + Default>(json: serde_json::Value) -> T {
    T::from_json(&json).unwrap()
}
