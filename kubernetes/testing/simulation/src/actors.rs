//! Who acts in a simulation: the names of the actors, the author of a write, and the leader.

use schema::ObjectExt;

use crate::objects::Objects;

/// The actor that plays the scene. No request fault strikes it.
pub const USER: &str = "user";
/// The start of the name of a host that runs controllers and scheduler.
pub const HOST_PREFIX: &str = "server-";
/// The actor for the informers, the leader election, and the controller that has no service account.
pub const MANAGER: &str = "kube-controller-manager";
pub const SCHEDULER: &str = "kube-scheduler";
/// A server that reports the machines that do not answer it.
pub const WITNESS: &str = "witness";
/// Controllers and scheduler share this Lease, since they share their informers.
pub const LEASE: &str = "kube-controller-manager";

/// Who made a write. The name is `apiserver` if no request names the object, and `several` if the requests of several
/// actors do.
pub struct Author {
    pub name: String,
    pub host: String,
    pub is_eviction: bool,
}

/// The holder of the leader Lease.
pub fn leader(objects: &Objects) -> &str {
    objects.get("leases", "kube-system", LEASE).map_or("", |lease| lease.text("/spec/holderIdentity"))
}
