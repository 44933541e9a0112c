//! Fields of a pod's spec that this kubelet cannot honor. `tests` lists every field and who is responsible for it.
//!
//! A container that needs one waits with the reason in its status. Rejecting the pod instead would make its controller
//! create failed pods without end.

use api_types::core::{Container, LifecycleHandler, Pod};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error("resourceClaims are not supported: this node has no dynamic resource allocation")]
    ResourceClaims,
    #[error("volumeDevices are not supported: this node has no raw block volumes")]
    VolumeDevices,
    #[error("tcpSocket is not supported in lifecycle hooks")]
    TcpSocketHook,
}

pub fn check_container(pod: &Pod, container: &Container) -> Result<(), Unsupported> {
    if !pod.spec.resource_claims.is_empty() || !container.resources.claims.is_empty() {
        return Err(Unsupported::ResourceClaims);
    }
    if !container.volume_devices.is_empty() {
        return Err(Unsupported::VolumeDevices);
    }
    Ok(())
}

/// As upstream, a hook with an unsupported handler fails when it is due.
pub fn check_hook(handler: &LifecycleHandler) -> Result<(), Unsupported> {
    if handler.tcp_socket.is_some() { Err(Unsupported::TcpSocketHook) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
