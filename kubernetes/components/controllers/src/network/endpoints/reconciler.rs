//! Distributes endpoints over slices so that as few slices as possible change (`reconcileByPortMapping` in
//! `endpointslice/reconciler.go`).

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use api_types::{
    Ip, Str,
    discovery::{Endpoint, EndpointSlice},
};

#[derive(Default)]
pub struct SliceChanges {
    pub create: Vec<EndpointSlice>,
    pub update: Vec<EndpointSlice>,
    pub delete: Vec<Arc<EndpointSlice>>,
    /// The uids of the pods whose endpoints are new or different.
    pub changed_pods: Vec<Str>,
}

impl SliceChanges {
    pub fn append(&mut self, other: Self) {
        self.create.extend(other.create);
        self.update.extend(other.update);
        self.delete.extend(other.delete);
        self.changed_pods.extend(other.changed_pods);
    }
}

/// The addresses, the hostname, and the namespace and name of the target.
type Identity<'a> = (&'a [Ip], Option<&'a str>, Option<(&'a str, &'a str)>);
/// The desired endpoints that are in no slice yet.
type Unplaced<'a> = BTreeMap<Identity<'a>, &'a Endpoint>;

struct Candidate {
    slice: EndpointSlice,
    is_changed: bool,
}

/// `template` is a slice without endpoints. It has the ports of `existing`, and the labels that all slices should have.
/// No slice is filled beyond `capacity` endpoints.
pub fn reconcile(
    existing: &[Arc<EndpointSlice>],
    desired: &[Endpoint],
    template: &EndpointSlice,
    capacity: usize,
) -> SliceChanges {
    let mut changes = SliceChanges::default();
    let mut unplaced: HashMap<_, _> = desired.iter().map(|endpoint| (identity(endpoint), endpoint)).collect();
    let mut candidates = Vec::new();
    for old in existing {
        let kept: Vec<_> =
            old.endpoints.iter().filter_map(|own| Some((own, unplaced.remove(&identity(own))?))).collect();
        let is_changed =
            kept.len() < old.endpoints.len() || kept.iter().any(|(own, desired)| !is_up_to_date(own, desired));
        if kept.is_empty() && is_changed {
            changes.delete.push(old.clone());
            continue;
        }
        let mut slice = (**old).clone();
        if is_changed {
            let updated = kept.into_iter().map(|(own, desired)| {
                if is_up_to_date(own, desired) {
                    return own.clone();
                }
                changes.changed_pods.extend(pod_uid(desired).cloned());
                Endpoint { unknown_fields: own.unknown_fields.clone(), ..desired.clone() }
            });
            slice.endpoints = updated.collect();
        }
        slice.metadata.labels = template.metadata.labels.clone();
        candidates.push(Candidate { is_changed: is_changed || slice.metadata.labels != old.metadata.labels, slice });
    }
    let mut unplaced: Unplaced<'_> = unplaced.into_iter().collect();
    changes.changed_pods.extend(unplaced.values().filter_map(|endpoint| pod_uid(endpoint).cloned()));

    // New endpoints go into the slices that are written anyway, the fullest first.
    candidates.sort_by_key(|candidate| (!candidate.is_changed, Reverse(candidate.slice.endpoints.len())));
    for candidate in candidates.iter_mut().filter(|candidate| candidate.is_changed) {
        fill(&mut candidate.slice, &mut unplaced, capacity);
    }
    // The rest goes into the fullest unchanged slice that can take all of it, or else into new slices.
    while !unplaced.is_empty() {
        let fitting = candidates
            .iter_mut()
            .filter(|candidate| !candidate.is_changed && candidate.slice.endpoints.len() + unplaced.len() <= capacity);
        if let Some(candidate) = fitting.min_by_key(|candidate| Reverse(candidate.slice.endpoints.len())) {
            fill(&mut candidate.slice, &mut unplaced, capacity);
            candidate.is_changed = true;
        } else {
            let mut slice = template.clone();
            fill(&mut slice, &mut unplaced, capacity);
            changes.create.push(slice);
        }
    }
    let changed = candidates.into_iter().filter(|candidate| candidate.is_changed);
    changes.update.extend(changed.map(|candidate| candidate.slice));
    changes
}

fn fill(slice: &mut EndpointSlice, unplaced: &mut Unplaced<'_>, capacity: usize) {
    while slice.endpoints.len() < capacity
        && let Some((_, endpoint)) = unplaced.pop_first()
    {
        slice.endpoints.push(endpoint.clone());
    }
}

fn identity(endpoint: &Endpoint) -> Identity<'_> {
    let target = endpoint.target_ref.as_ref().map(|target| (target.namespace.as_str(), target.name.as_str()));
    (&endpoint.addresses, endpoint.hostname.as_deref(), target)
}

fn pod_uid(endpoint: &Endpoint) -> Option<&Str> {
    endpoint.target_ref.as_ref().map(|target| &target.uid)
}

/// Compares two endpoints of the same identity (upstream's `EndpointsEqualBeyondHash`).
fn is_up_to_date(current: &Endpoint, desired: &Endpoint) -> bool {
    current.conditions == desired.conditions
        && current.node_name == desired.node_name
        && current.zone == desired.zone
        && current.hints == desired.hints
        && pod_uid(current) == pod_uid(desired)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use api_types::{ApiObject, Json};
    use serde_json::json;

    use super::*;

    fn endpoints(numbers: Range<usize>) -> Vec<Endpoint> {
        let endpoint = |number| {
            let target = json!({"uid": format!("uid-{number}")});
            json!({"addresses": [format!("10.0.0.{number}")], "conditions": {"ready": true}, "targetRef": target})
        };
        numbers.map(|number| Endpoint::from_json(&endpoint(number)).unwrap()).collect()
    }

    fn slice(name: &str, numbers: Range<usize>) -> Arc<EndpointSlice> {
        let slice = EndpointSlice::from_json(&json!({"metadata": {"name": name, "labels": {"a": "b"}}})).unwrap();
        Arc::new(EndpointSlice { endpoints: endpoints(numbers).into(), ..slice })
    }

    #[test]
    fn as_few_slices_as_possible_change() {
        let template = slice("", 0..0);
        let sizes = |slices: &[EndpointSlice]| slices.iter().map(|slice| slice.endpoints.len()).collect::<Vec<_>>();

        let changes = reconcile(&[], &endpoints(0..250), &template, 100);
        assert_eq!(sizes(&changes.create), [100, 100, 50]);
        assert_eq!(sizes(&reconcile(&[], &endpoints(0..250), &template, 200).create), [200, 50]);

        let existing = [slice("x", 0..100), slice("y", 100..150), slice("z", 150..170)];
        let changes = reconcile(&existing, &endpoints(0..170), &template, 100);
        assert!(changes.create.is_empty() && changes.update.is_empty() && changes.delete.is_empty());
        // New endpoints go into the fullest slice that can take them.
        let changes = reconcile(&existing, &endpoints(0..180), &template, 100);
        assert_eq!((changes.update[0].name(), sizes(&changes.update)), ("y", vec![60]));
        assert_eq!(changes.changed_pods.len(), 10);
        // A new endpoint takes the place of a removed one, since that slice is written anyway.
        let changes = reconcile(&existing, &endpoints(1..171), &template, 100);
        assert_eq!((changes.update[0].name(), sizes(&changes.update)), ("x", vec![100]));
        let changes = reconcile(&existing, &endpoints(0..150), &template, 100);
        assert_eq!((changes.update.len(), changes.delete[0].name()), (0, "z"));
    }
}
