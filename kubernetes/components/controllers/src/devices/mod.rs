//! The controllers of dynamic resource allocation.
//!
//! | controller | where |
//! |---|---|
//! | resourceclaim: creates a pod's claims from templates | `pod_claims.rs` |
//! | resourceclaim: ends reservations, deallocates and deletes | `claim_release.rs` |
//! | device-taint-eviction: deletes pods | `taint_eviction.rs` |
//! | device-taint-eviction: the condition of a DeviceTaintRule | `rule_status.rs` |
//! | device-taint-eviction: which taints apply to a pod, and when | `taints.rs` |

mod claim_release;
mod pod_claims;
mod rule_status;
mod taint_eviction;
mod taints;

use api_client::{Delta, Key};
use api_types::{
    ApiObject, Str,
    core::Pod,
    resource::{ResourceClaim, ResourceClaimTemplate},
};
pub use taint_eviction::DeviceTaintEviction;
use time::OffsetDateTime;

use crate::runner::{Controller, Plan, Planned, View, Watch};

/// Pods and claims share one work queue. The name in a claim's key has this prefix, which no pod's name can have.
const CLAIM_PREFIX: &str = "claim/";

pub struct ResourceClaims;

impl Controller for ResourceClaims {
    fn watches(&self) -> Vec<Watch> {
        let templates = Watch::new(|delta: &Delta<ResourceClaimTemplate>, view: &View| {
            pod_keys(view, pods_by_template, &delta.key().to_string())
        });
        vec![Watch::new(pod_changed), Watch::new(claim_changed), templates]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let planned = match key.name.strip_prefix(CLAIM_PREFIX) {
            Some(name) => view.get(&key.namespace, name).map(|claim| claim_release::plan(&claim, view)),
            None => view.by_key::<Pod>(key).map(|pod| pod_claims::plan(&pod, view)),
        };
        planned.unwrap_or_else(|| Ok(Plan::none()))
    }

    fn workers(&self) -> usize {
        50
    }
}

fn pod_changed(delta: &Delta<Pod>, view: &View) -> Vec<Key> {
    let pod = delta.object();
    if delta.new.is_some() && !is_done(pod) {
        return if pod.spec.resource_claims.is_empty() { Vec::new() } else { vec![delta.key()] };
    }
    // A pod's status may not name all its claims yet, so they are found from the other side.
    view.by_index(claims_by_pod, pod.uid()).iter().map(|claim| claim_key(claim)).collect()
}

fn claim_changed(delta: &Delta<ResourceClaim>, view: &View) -> Vec<Key> {
    let is_allocated = |claim: &ResourceClaim| claim.status.allocation.is_some();
    let reservations = |claim: &ResourceClaim| claim.status.reserved_for.len();
    let concerns_pods = match (&delta.old, &delta.new) {
        (Some(old), Some(new)) => is_allocated(old) != is_allocated(new) || reservations(new) < reservations(old),
        _ => true,
    };
    let mut keys = vec![claim_key(delta.object())];
    if concerns_pods {
        keys.extend(pod_keys(view, pods_by_claim, &delta.key().to_string()));
        keys.extend(owning_pod(delta.object()).map(|(name, _)| Key::new(delta.object().namespace(), name)));
    }
    keys
}

fn claim_key(claim: &ResourceClaim) -> Key {
    Key::new(claim.namespace(), format!("{CLAIM_PREFIX}{}", claim.name()))
}

fn pod_keys(view: &View, index: fn(&Pod) -> Vec<Str>, value: &str) -> Vec<Key> {
    view.by_index(index, value).iter().map(|pod| Key::from_object(&**pod)).collect()
}

/// Whether the pod has stopped for good, or will never start.
fn is_done(pod: &Pod) -> bool {
    pod.is_terminal() || pod.is_deleted() && pod.spec.node_name.is_empty()
}

/// The name and uid of the pod for which the claim was generated.
fn owning_pod(claim: &ResourceClaim) -> Option<(&str, &Str)> {
    let owner = claim.controller().filter(|owner| owner.api_version == "v1" && owner.kind == "Pod")?;
    Some((&owner.name, &owner.uid))
}

/// Indexes a claim by the uids of its consumers and its owning pod.
#[inline(never)]
fn claims_by_pod(claim: &ResourceClaim) -> Vec<Str> {
    let consumers = claim.status.reserved_for.iter().map(|consumer| &consumer.uid);
    distinct(consumers.chain(owning_pod(claim).map(|(_, uid)| uid)).cloned())
}

#[inline(never)]
fn pods_by_claim(pod: &Pod) -> Vec<Str> {
    distinct(resource_claims::claims_of(pod).map(|claim| format!("{}/{}", pod.namespace(), claim.name).into()))
}

#[inline(never)]
fn pods_by_template(pod: &Pod) -> Vec<Str> {
    let templates = pod.spec.resource_claims.iter().filter_map(|entry| entry.resource_claim_template_name.as_ref());
    distinct(templates.map(|name| format!("{}/{name}", pod.namespace()).into()))
}

fn distinct(values: impl Iterator<Item = Str>) -> Vec<Str> {
    let mut values: Vec<_> = values.collect();
    values.sort();
    values.dedup();
    values
}
