//! The identity of a StatefulSet's pod: its ordinal, name, host name and labels.

use std::ops::Range;

use api_types::{ApiObject, apps::StatefulSet, core::Pod};

use crate::workloads::history::REVISION_HASH_LABEL;

const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const POD_INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// Splits a name such as `web-3`.
pub fn parent_name_and_ordinal(pod_name: &str) -> Option<(&str, i64)> {
    let (parent, digits) = pod_name.rsplit_once('-')?;
    let ordinal = digits.parse::<i32>().ok().filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()))?;
    Some((parent, ordinal.into()))
}

pub fn ordinal(pod: &Pod) -> Option<i64> {
    parent_name_and_ordinal(pod.name()).map(|(_, ordinal)| ordinal)
}

pub fn is_member_of(pod: &Pod, set: &StatefulSet) -> bool {
    parent_name_and_ordinal(pod.name()).is_some_and(|(parent, _)| parent == set.name())
}

/// The ordinals that the set should have.
pub fn ordinals(set: &StatefulSet) -> Range<i64> {
    let start = set.spec.ordinals.as_deref().map_or(0, |ordinals| ordinals.start.into());
    start..start + i64::from(set.spec.replicas.unwrap_or(1))
}

/// The name of the pod's ControllerRevision.
pub fn revision_of(pod: &Pod) -> &str {
    pod.label(REVISION_HASH_LABEL).unwrap_or("")
}

pub fn matches(pod: &Pod, set: &StatefulSet) -> bool {
    ordinal(pod).is_some_and(|ordinal| pod.name() == format!("{}-{ordinal}", set.name()))
        && pod.label(POD_NAME_LABEL) == Some(pod.name())
}

/// Sets the labels that follow from the pod's name.
pub fn update(pod: &mut Pod) {
    let index = ordinal(pod).unwrap_or(0);
    pod.metadata.labels.insert(POD_NAME_LABEL, &pod.metadata.name);
    pod.metadata.labels.insert(POD_INDEX_LABEL, index.to_string());
}

/// Gives a new pod its identity.
pub fn init(pod: &mut Pod, set: &StatefulSet, ordinal: i64, revision: &str) {
    pod.metadata.name = format!("{}-{ordinal}", set.name()).into();
    pod.spec.hostname = pod.metadata.name.clone();
    if !set.spec.service_name.is_empty() {
        pod.spec.subdomain = set.spec.service_name.clone();
    }
    update(pod);
    pod.metadata.labels.insert(REVISION_HASH_LABEL, revision);
}
