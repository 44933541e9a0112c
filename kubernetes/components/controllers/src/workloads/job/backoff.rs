//! The delay before failed pods are replaced: 10 seconds, doubled for each consecutive failure, at most 10 minutes
//! (`backoff_utils.go`).

use std::collections::HashSet;

use api_types::{
    Str, Time,
    core::{Pod, PodConditionType},
    meta::ConditionStatus,
};
use time::{Duration, OffsetDateTime};

use crate::objects::status::until;

const INITIAL: std::time::Duration = std::time::Duration::from_secs(10);
const MAX: std::time::Duration = std::time::Duration::from_secs(600);

/// The failures since the last success.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct BackoffRecord {
    pub failures: i64,
    pub last_failure: Option<OffsetDateTime>,
}

/// What one sync of a Job passes to the next.
pub struct BackoffState {
    /// A Job that is created again under the same name starts without a backoff.
    pub job_uid: Str,
    pub record: BackoffRecord,
    /// The uids of the pods that are in `record` and still have their finalizer.
    pub recorded_pods: HashSet<Str>,
}

impl BackoffRecord {
    /// Adds pods that have just finished.
    #[must_use]
    pub fn with<'a>(self, succeeded: impl Iterator<Item = &'a Pod>, failed: impl Iterator<Item = &'a Pod>) -> Self {
        let success = succeeded.map(finished_at).max();
        let failed: Vec<_> = failed.map(finished_at).filter(|at| success.is_none_or(|success| *at > success)).collect();
        let before = if success.is_some() { Self::default() } else { self };
        let failures = before.failures + i64::try_from(failed.len()).unwrap_or(i64::MAX);
        Self { failures, last_failure: failed.into_iter().max().or(before.last_failure) }
    }

    /// `None` if a pod may be created now.
    pub fn remaining(&self, now: OffsetDateTime) -> Option<std::time::Duration> {
        let last_failure = self.last_failure.filter(|_| self.failures > 0)?;
        let doublings = u32::try_from(self.failures - 1).unwrap_or(u32::MAX);
        until(last_failure + host::backoff::delay(INITIAL, MAX, doublings), now)
    }
}

/// When the last container terminated. Falls back to when the pod became unready, was deleted, or was created.
pub fn finished_at(pod: &Pod) -> OffsetDateTime {
    let init = pod.status.init_container_statuses.iter();
    let sidecars = init.filter(|status| pod.spec.sidecars().any(|sidecar| sidecar.name == status.name));
    let containers = pod.status.container_statuses.iter().chain(sidecars);
    let terminated: Option<Vec<_>> =
        containers.map(|container| container.state.terminated.as_ref()?.finished_at).collect();
    let unready = || {
        let ready = pod.status.conditions.find(PodConditionType::Ready);
        ready.filter(|ready| ready.status == ConditionStatus::False)?.last_transition_time
    };
    let deleted = || {
        let grace = Duration::seconds(pod.metadata.deletion_grace_period_seconds.unwrap_or(0));
        Some(Time::from(pod.metadata.deletion_timestamp?.datetime().saturating_sub(grace)))
    };
    let finished = terminated.and_then(|times| times.into_iter().max()).or_else(unready).or_else(deleted);
    finished.or(pod.metadata.creation_timestamp).unwrap_or_default().datetime()
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use schema::time::{format, parse};
    use serde_json::json;

    use super::*;

    #[test]
    fn the_delay_doubles_and_a_success_resets_it() {
        let start = parse("2026-01-01T12:00:00Z").unwrap();
        let pod = |at: i64| {
            let state = json!({"terminated": {"finishedAt": format(start + Duration::seconds(at))}});
            Pod::from_json(&json!({"status": {"containerStatuses": [{"state": state}]}})).unwrap()
        };
        let delay =
            |record: BackoffRecord, at: i64| record.remaining(start + Duration::seconds(at)).map(|left| left.as_secs());
        let none = BackoffRecord::default();
        assert_eq!(delay(none, 0), None);
        let two = none.with([].iter(), [pod(0), pod(5)].iter());
        assert_eq!((delay(two, 10), delay(two, 25)), (Some(15), None));
        let many = (6..20).fold(two, |record, at| record.with([].iter(), [pod(at)].iter()));
        assert_eq!(delay(many, 19), Some(600));
        let reset = many.with([pod(30)].iter(), [pod(25), pod(31)].iter());
        assert_eq!((reset.failures, delay(reset, 31)), (1, Some(10)));
    }

    #[test]
    fn a_pod_finishes_with_its_last_sidecar() {
        let ended = |name: &str, at: &str| json!([{"name": name, "state": {"terminated": {"finishedAt": at}}}]);
        let first = "2026-01-01T12:00:00Z";
        let last = "2026-01-01T12:00:30Z";
        let spec = json!({"initContainers": [{"name": "proxy", "restartPolicy": "Always"}]});
        let status = json!({"containerStatuses": ended("main", first), "initContainerStatuses": ended("proxy", last)});
        assert_eq!(format(finished_at(&Pod::from_json(&json!({"spec": spec, "status": status})).unwrap())), last);
    }
}
