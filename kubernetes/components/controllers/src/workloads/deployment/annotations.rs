//! The annotations of a Deployment's ReplicaSets: their revision, and the Deployment's replicas when they were last
//! scaled.

use api_types::{
    ApiObject, Str,
    apps::{Deployment, ReplicaSet},
};

use super::limits::{max_surge, replicas};

pub const REVISION: &str = "deployment.kubernetes.io/revision";
const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";
const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";
pub const ROLLBACK_TO: &str = "deprecated.deployment.rollback.to";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// These are never copied between a Deployment and its ReplicaSets.
const NOT_COPIED: [&str; 6] = [LAST_APPLIED, REVISION, REVISION_HISTORY, DESIRED_REPLICAS, MAX_REPLICAS, ROLLBACK_TO];
const HISTORY_LENGTH_MAX: usize = 2000;

/// 0 if the annotation is absent, `None` if it is not a number.
pub fn revision(set: &ReplicaSet) -> Option<i64> {
    set.annotation(REVISION).map_or(Some(0), |text| text.parse().ok())
}

/// The Deployment's replicas when the ReplicaSet was last scaled.
pub fn desired_replicas(set: &ReplicaSet) -> Option<i64> {
    non_negative(set, DESIRED_REPLICAS)
}

/// The Deployment's replicas plus its surge when the ReplicaSet was last scaled.
pub fn max_replicas(set: &ReplicaSet) -> Option<i64> {
    non_negative(set, MAX_REPLICAS)
}

fn non_negative(set: &ReplicaSet, annotation: &str) -> Option<i64> {
    set.annotation(annotation)?.parse::<i32>().ok().filter(|number| *number >= 0).map(i64::from)
}

fn replica_annotations(deployment: &Deployment) -> [(&'static str, String); 2] {
    let desired = replicas(deployment);
    [(DESIRED_REPLICAS, desired.to_string()), (MAX_REPLICAS, (desired + max_surge(deployment)).to_string())]
}

pub fn has_replicas(set: &ReplicaSet, deployment: &Deployment) -> bool {
    replica_annotations(deployment).iter().all(|(annotation, value)| set.annotation(annotation) == Some(value))
}

pub fn set_replicas(set: &mut ReplicaSet, deployment: &Deployment) {
    set.metadata.annotations.extend(replica_annotations(deployment));
}

fn copied(object: &dyn ApiObject) -> impl Iterator<Item = (Str, Str)> {
    let annotations = object.metadata().annotations.iter();
    annotations.filter(|(key, _)| !NOT_COPIED.contains(&key.as_str())).map(|(key, value)| (key.clone(), value.clone()))
}

/// The annotations that the new ReplicaSet lacks: the Deployment's own, and `revision`. Its previous revision goes into
/// the history.
pub fn missing(set: &ReplicaSet, deployment: &Deployment, revision: i64) -> Vec<(Str, Str)> {
    let mut missing: Vec<_> = copied(deployment).filter(|(key, value)| set.annotation(key) != Some(value)).collect();
    let previous = set.annotation(REVISION).filter(|previous| !previous.is_empty());
    if previous.unwrap_or("0").parse::<i64>().is_ok_and(|previous| previous < revision) {
        missing.push((REVISION.into(), revision.to_string().into()));
        let history = previous.and_then(|previous| append(set.annotation(REVISION_HISTORY).unwrap_or(""), previous));
        missing.extend(history.map(|history| (REVISION_HISTORY.into(), history.into())));
    }
    missing
}

/// Appends to the revision history, and drops the oldest entries if it gets too long.
fn append(mut history: &str, revision: &str) -> Option<String> {
    while !history.is_empty() && history.len() + revision.len() + 1 > HISTORY_LENGTH_MAX {
        history = history.split_once(',').map_or("", |(_, rest)| rest);
    }
    let history = if history.is_empty() { revision.to_owned() } else { format!("{history},{revision}") };
    (history.len() <= HISTORY_LENGTH_MAX).then_some(history)
}

/// Gives the Deployment the annotations that it had at this ReplicaSet's revision.
pub fn restore(deployment: &mut Deployment, set: &ReplicaSet) {
    deployment.metadata.annotations.retain(|key, _| NOT_COPIED.contains(&key.as_str()));
    deployment.metadata.annotations.extend(copied(set));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_replica_set_keeps_its_revision_history() {
        let mut deployment = Deployment::default();
        let mut set = ReplicaSet::default();
        deployment.metadata.annotations = [("kubernetes.io/change-cause", "edit"), (REVISION, "3")].into();
        set.metadata.annotations = [(REVISION, "2"), (REVISION_HISTORY, "1")].into();
        let expected = [("kubernetes.io/change-cause", "edit"), (REVISION, "4"), (REVISION_HISTORY, "1,2")];
        assert_eq!(missing(&set, &deployment, 4), expected.map(|(key, value)| (Str::from(key), Str::from(value))));
        let long = vec!["100"; 600].join(",");
        let truncated = append(&long, "101").unwrap();
        assert!(truncated.len() <= HISTORY_LENGTH_MAX && truncated.ends_with(",100,101"));
    }
}
