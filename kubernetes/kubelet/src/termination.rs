//! Why the kubelet fails a pod: rejection, eviction, node shutdown or `activeDeadlineSeconds`.

/// The pod fails with this reason, whatever the state of its containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Termination {
    pub reason: String,
    pub message: String,
    /// Overrides the pod's grace period, in seconds.
    pub grace_period: Option<i64>,
    /// Admission rejected the pod, so nothing of it ever ran on this node.
    pub rejected: bool,
    /// The pod gets the `DisruptionTarget` condition.
    pub disrupted: bool,
}

/// Asks the pod manager to terminate the pod with this uid.
pub type TerminationRequest = (String, Termination);
