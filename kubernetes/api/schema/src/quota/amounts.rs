//! Arithmetic on resource lists, for quota and for the admission plugins.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::pod_resources::{self, JsonPod, PodResourcesOptions};
pub use crate::pod_resources::{Side, quantity};
use crate::{Object, Quantity};

/// Quantities by resource name: upstream's `ResourceList`.
pub type Amounts = BTreeMap<String, Quantity>;

pub fn parse(map: Option<&serde_json::Map<String, Value>>) -> Amounts {
    map.into_iter().flatten().map(|(name, value)| (name.clone(), quantity(value))).collect()
}

pub fn add(to: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        to.entry(name.clone()).and_modify(|sum| *sum += *amount).or_insert(*amount);
    }
}

/// Sets each resource in `to` to the maximum of both lists.
pub fn raise(to: &mut Amounts, other: &Amounts) {
    for (name, amount) in other {
        to.entry(name.clone()).and_modify(|own| *own = (*own).max(*amount)).or_insert(*amount);
    }
}

/// Formats a list as `cpu=1,memory=1Gi`.
pub fn print(amounts: &Amounts) -> String {
    let texts: Vec<String> = amounts.iter().map(|(name, amount)| format!("{name}={amount}")).collect();
    texts.join(",")
}

/// A pod's total requests or limits without its overhead. With `use_status`, the resources in the container statuses
/// also count, because they differ from the spec during an in-place resize.
pub fn of_pod(pod: &Object, side: Side, use_status: bool) -> Amounts {
    let options =
        PodResourcesOptions { use_status_resources: use_status, exclude_overhead: true, ..Default::default() };
    pod_total(pod, side, &options)
}

pub(super) fn pod_total(pod: &Object, side: Side, options: &PodResourcesOptions<'_>) -> Amounts {
    let pod = JsonPod::new(pod);
    pod_resources::total(&pod, side, options).into_iter().map(|(name, amount)| (name.to_owned(), amount)).collect()
}
