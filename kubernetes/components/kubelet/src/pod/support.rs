//! Fields of a pod's spec that this kubelet cannot honor. `tests` lists every field and who is responsible for it.
//!
//! A container that needs one waits with the reason in its status. Rejecting the pod instead would make its controller
//! create failed pods without end.

mod alpha;

use api_types::{
    Str,
    core::{
        AppArmorProfileType, Container, LifecycleHandler, MountPropagationMode, Pod, RecursiveReadOnlyMode,
        SeccompProfileType, SupplementalGroupsPolicy,
    },
};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error("tcpSocket is not supported in lifecycle hooks")]
    TcpSocketHook,
    #[error("unsupported {field}: {value}")]
    Value { field: &'static str, value: Str },
    #[error("the alpha field `{field}: {value}` is not supported by this kubelet")]
    Alpha { field: &'static str, value: Str },
}

/// A newer API server may accept values that this version does not know. Falling back to a default would run the
/// container with less confinement than its spec requests.
pub fn check_container(pod: &Pod, container: &Container) -> Result<(), Unsupported> {
    let refuse = |field, value: &Str| Err(Unsupported::Value { field, value: value.clone() });
    let of_pod = pod.spec.security_context.as_deref().cloned().unwrap_or_default();
    let own = container.security_context.as_deref().cloned().unwrap_or_default();
    if let Some(profile) = own.seccomp_profile.or(of_pod.seccomp_profile)
        && let SeccompProfileType::Other(value) = &profile.type_
    {
        return refuse("seccompProfile.type", value);
    }
    if let Some(profile) = own.app_armor_profile.or(of_pod.app_armor_profile)
        && let AppArmorProfileType::Other(value) = &profile.type_
    {
        return refuse("appArmorProfile.type", value);
    }
    if let Some(SupplementalGroupsPolicy::Other(value)) = &of_pod.supplemental_groups_policy {
        return refuse("supplementalGroupsPolicy", value);
    }
    for mount in &container.volume_mounts {
        if let Some(MountPropagationMode::Other(value)) = &mount.mount_propagation {
            return refuse("mountPropagation", value);
        }
        if let Some(RecursiveReadOnlyMode::Other(value)) = &mount.recursive_read_only {
            return refuse("recursiveReadOnly", value);
        }
    }
    alpha::check(pod, container)
}

/// As upstream, a hook with an unsupported handler fails when it is due.
pub fn check_hook(handler: &LifecycleHandler) -> Result<(), Unsupported> {
    if handler.tcp_socket.is_some() { Err(Unsupported::TcpSocketHook) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
