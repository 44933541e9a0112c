//! Fields of a pod's spec that this kubelet cannot honor. `tests` lists every field and who is responsible for it.
//!
//! A container that needs one waits with the reason in its status. Rejecting the pod instead would make its controller
//! create failed pods without end.

use schema::{Object, ObjectExt};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error("resourceClaims are not supported: this node has no dynamic resource allocation")]
    ResourceClaims,
    #[error("volumeDevices are not supported: this node has no raw block volumes")]
    VolumeDevices,
    #[error("tcpSocket is not supported in lifecycle hooks")]
    TcpSocketHook,
}

pub fn check_container(pod: &Object, container: &Object) -> Result<(), Unsupported> {
    if !pod.items("/spec/resourceClaims").is_empty() || !container.items("/resources/claims").is_empty() {
        return Err(Unsupported::ResourceClaims);
    }
    if !container.items("/volumeDevices").is_empty() {
        return Err(Unsupported::VolumeDevices);
    }
    Ok(())
}

/// As upstream, such a hook fails when it is due.
pub fn check_hook(handler: &Object) -> Result<(), Unsupported> {
    if handler.get("tcpSocket").is_some() { Err(Unsupported::TcpSocketHook) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
