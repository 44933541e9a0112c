//! Why the kubelet fails a pod: rejection, eviction, node shutdown or `activeDeadlineSeconds`.

/// The pod fails with this reason, whatever the state of its containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Termination {
    pub reason: String,
    pub message: String,
    /// Shortens the pod's grace period, in seconds.
    pub grace_period: Option<i64>,
    /// Admission rejected the pod, so nothing of it ever ran on this node.
    pub rejected: bool,
    /// The pod gets the `DisruptionTarget` condition.
    pub disrupted: bool,
}

impl Termination {
    /// Whether this request changes anything for a pod that has the `earlier` one.
    pub(crate) fn hastens(&self, earlier: Option<&Self>) -> bool {
        let seconds = |termination: &Self| termination.grace_period.unwrap_or(i64::MAX);
        earlier.is_none_or(|earlier| seconds(self) < seconds(earlier))
    }

    /// The first reason stays, and the grace period can only shrink. Returns whether `current` has changed.
    pub(crate) fn merge_into(&self, current: &mut Option<Self>) -> bool {
        let hastens = self.hastens(current.as_ref());
        if hastens {
            current.get_or_insert_with(|| self.clone()).grace_period = self.grace_period;
        }
        hastens
    }
}

/// Asks the pod manager to terminate the pod with this uid.
pub type TerminationRequest = (String, Termination);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_request_only_shortens_the_grace_period() {
        let request =
            |reason: &str, grace_period| Termination { reason: reason.into(), grace_period, ..Default::default() };
        let requests = [("first", None), ("soft", Some(600)), ("hard", Some(1)), ("soft", Some(600)), ("last", None)];
        let mut current = None;
        let changed = requests.map(|(reason, seconds)| request(reason, seconds).merge_into(&mut current));
        assert_eq!((changed, current), ([true, true, true, false, false], Some(request("first", Some(1)))));
    }
}
