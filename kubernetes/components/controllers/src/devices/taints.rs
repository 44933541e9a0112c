//! The taints of allocated devices, from ResourceSlices and DeviceTaintRules, and how long their claims tolerate them.

use std::{sync::Arc, time::Duration};

use api_client::Key;
use api_types::{
    ApiObject, Str,
    core::Pod,
    resource::{
        DeviceRequestAllocationResult, DeviceTaint, DeviceTaintEffect, DeviceTaintRule, ResourceClaim, ResourceSlice,
    },
};
use resource_claims::{claims_of, is_reserved_for, rule_selects, tolerates};
use time::OffsetDateTime;

use super::distinct;
use crate::runner::View;

/// The devices that are reserved for a pod which has a node and is not being deleted.
pub fn devices_in_use(pod: &Pod, view: &View) -> Vec<DeviceRequestAllocationResult> {
    if pod.spec.node_name.is_empty() || pod.is_deleted() {
        return Vec::new();
    }
    let claims = claims_of(pod).filter_map(|reference| view.get::<ResourceClaim>(pod.namespace(), reference.name));
    let reserved: Vec<_> = claims.filter(|claim| is_reserved_for(claim, pod)).collect();
    reserved.iter().flat_map(|claim| results(claim)).cloned().collect()
}

/// How long the device may still be used with a `NoExecute` taint, or `None` if forever.
pub fn time_left(device: &DeviceRequestAllocationResult, taint: &DeviceTaint, now: OffsetDateTime) -> Option<Duration> {
    let added = taint.time_added.map_or(now, |added| added.datetime());
    let passed = Duration::try_from(now - added).unwrap_or_default();
    Some(tolerated_for(device, taint)?.saturating_sub(passed))
}

/// `None` stands for forever. A toleration without an effect counts, as it did for the scheduler.
pub fn tolerated_for(device: &DeviceRequestAllocationResult, taint: &DeviceTaint) -> Option<Duration> {
    let tolerations = device.tolerations.iter().filter(|toleration| tolerates(toleration, taint));
    let seconds: Vec<i64> = tolerations.map(|toleration| toleration.toleration_seconds).collect::<Option<_>>()?;
    Some(Duration::from_secs(seconds.into_iter().min().unwrap_or(0).try_into().unwrap_or(0)))
}

/// The `NoExecute` taints that the driver has published for the device.
pub fn published_taints(device: &DeviceRequestAllocationResult, view: &View) -> Vec<DeviceTaint> {
    let slices = current_slices(&device.driver, &device.pool, view);
    let devices = slices.iter().flat_map(|slice| &slice.spec.devices);
    let taints = devices.filter(|published| published.name == device.device).flat_map(|published| &published.taints);
    taints.filter(|taint| taint.effect == DeviceTaintEffect::NoExecute).cloned().collect()
}

/// The slices of a pool's newest generation.
pub fn current_slices(driver: &str, pool: &str, view: &View) -> Vec<Arc<ResourceSlice>> {
    let mut slices = view.by_index(slices_by_pool, &pool_id(driver, pool));
    let newest = slices.iter().map(|slice| slice.spec.pool.generation).max();
    slices.retain(|slice| Some(slice.spec.pool.generation) == newest);
    slices
}

/// The rules with the effect `NoExecute` that select the device. It need not be published any more.
pub fn evicting_rules(device: &DeviceRequestAllocationResult, view: &View) -> Vec<Arc<DeviceTaintRule>> {
    let rules = [device.pool.as_str(), ""].into_iter().flat_map(|pool| view.by_index(evicting_rules_by_pool, pool));
    rules.filter(|rule| selects(rule, device)).collect()
}

pub fn evicts(rule: &DeviceTaintRule) -> bool {
    rule.spec.taint.effect == DeviceTaintEffect::NoExecute
}

pub fn selects(rule: &DeviceTaintRule, device: &DeviceRequestAllocationResult) -> bool {
    rule_selects(rule, &device.driver, &device.pool, &device.device)
}

/// The claims with a device that the rule selects.
pub fn selected_claims(rule: &DeviceTaintRule, view: &View) -> Vec<Arc<ResourceClaim>> {
    let Some(selector) = &rule.spec.device_selector else { return Vec::new() };
    let mut claims = match (&selector.driver, &selector.pool) {
        (Some(driver), Some(pool)) => claims_of_pool(driver, pool, view),
        _ => view.list::<ResourceClaim>(""),
    };
    claims.retain(|claim| results(claim).any(|device| selects(rule, device)));
    claims
}

pub fn claims_of_pool(driver: &str, pool: &str, view: &View) -> Vec<Arc<ResourceClaim>> {
    view.by_index(claims_by_pool, &pool_id(driver, pool))
}

pub fn consumers(claim: &ResourceClaim) -> Vec<Key> {
    let pods = claim.status.reserved_for.iter().filter(|consumer| consumer.resource == "pods");
    pods.map(|pod| Key::new(claim.namespace(), pod.name.as_str())).collect()
}

pub fn results(claim: &ResourceClaim) -> impl Iterator<Item = &DeviceRequestAllocationResult> {
    claim.status.allocation.iter().flat_map(|allocation| &allocation.devices.results)
}

fn pool_id(driver: &str, pool: &str) -> Str {
    format!("{driver}/{pool}").into()
}

#[inline(never)]
fn claims_by_pool(claim: &ResourceClaim) -> Vec<Str> {
    distinct(results(claim).map(|device| pool_id(&device.driver, &device.pool)))
}

#[inline(never)]
fn slices_by_pool(slice: &ResourceSlice) -> Vec<Str> {
    vec![pool_id(&slice.spec.driver, &slice.spec.pool.name)]
}

/// The empty name stands for all pools.
#[inline(never)]
fn evicting_rules_by_pool(rule: &DeviceTaintRule) -> Vec<Str> {
    let selector = rule.spec.device_selector.as_ref().filter(|_| evicts(rule));
    selector.map(|selector| selector.pool.clone().unwrap_or_default()).into_iter().collect()
}
