//! The requests of the claims, each with the devices that it could get if there were no other request.

use api_types::{
    ApiObject, List, ResourceList, Str,
    resource::{
        DeviceAllocationMode, DeviceClass, DeviceRequest, DeviceSelector, DeviceSubRequest, DeviceTaintEffect,
        DeviceToleration, ResourceClaim,
    },
};
use resource_claims::tolerates;

use super::{AllocationError, Allocator, NodeDevice, RESULTS_MAX, capacity};
use crate::framework::ObjectKey;

/// A selector's cached result is found by its expression, so even that takes longer for a long one.
const SELECTOR_BYTES_PER_STEP: usize = 512;

pub struct Request<'a> {
    /// The index of its claim.
    pub claim: usize,
    /// The subrequests of `firstAvailable` in their order, or the one exact request.
    pub alternatives: Vec<Alternative<'a>>,
}

pub struct Alternative<'a> {
    /// `request` or `request/subrequest`.
    pub name: Str,
    pub class: &'a DeviceClass,
    pub tolerations: List<DeviceToleration>,
    pub has_admin_access: bool,
    pub count: usize,
    /// A selector's error for a device counts only if the search gets to that device.
    pub candidates: Vec<Result<Candidate<'a>, AllocationError>>,
}

pub struct Candidate<'a> {
    pub device: &'a NodeDevice<'a>,
    /// What the request takes of a shareable device.
    pub consumed: ResourceList,
}

impl Alternative<'_> {
    /// Whether a constraint or a configuration with these `requests` applies.
    pub(crate) fn is_among(&self, requests: &[Str]) -> bool {
        let parent = self.name.split('/').next().unwrap_or_default();
        requests.is_empty() || requests.iter().any(|name| *name == self.name || *name == parent)
    }
}

/// The full name of each request and subrequest of a claim, with the name of its class.
pub fn class_names(claim: &ResourceClaim) -> impl Iterator<Item = (Str, Str)> {
    claim.spec.devices.requests.iter().flat_map(alternatives).map(|own| (own.name, own.device_class_name))
}

/// The steps for comparing one device with a claim's exact requests and subrequests.
pub fn steps_per_device(claim: &ResourceClaim) -> usize {
    let steps = |selectors: &[DeviceSelector]| {
        let bytes = selectors.iter().flat_map(|selector| &selector.cel).map(|cel| cel.expression.len());
        1 + selectors.len() / 4 + bytes.sum::<usize>() / SELECTOR_BYTES_PER_STEP
    };
    let of_request = |request: &DeviceRequest| {
        let exact = request.exactly.iter().map(|exact| steps(&exact.selectors));
        exact.chain(request.first_available.iter().map(|own| steps(&own.selectors))).sum::<usize>()
    };
    claim.spec.devices.requests.iter().map(of_request).sum()
}

/// An exact request is treated as the only subrequest. All get their full names.
fn alternatives(request: &DeviceRequest) -> Vec<DeviceSubRequest> {
    let exact = request.exactly.iter().map(|exact| DeviceSubRequest {
        name: request.name.clone(),
        device_class_name: exact.device_class_name.clone(),
        selectors: exact.selectors.clone(),
        allocation_mode: exact.allocation_mode.clone(),
        count: exact.count,
        tolerations: exact.tolerations.clone(),
        capacity: exact.capacity.clone(),
        ..DeviceSubRequest::default()
    });
    let named = |own: &DeviceSubRequest| DeviceSubRequest {
        name: format!("{}/{}", request.name, own.name).into(),
        ..own.clone()
    };
    exact.chain(request.first_available.iter().map(named)).collect()
}

/// `knows_all_devices` is false if one of the node's pools is incomplete or invalid.
pub fn of_claims<'a>(
    allocator: &Allocator<'a>,
    claims: &[&ResourceClaim],
    devices: &'a [NodeDevice<'a>],
    knows_all_devices: bool,
) -> Result<Vec<Request<'a>>, AllocationError> {
    let mut requests = Vec::new();
    for (index, claim) in claims.iter().enumerate() {
        let name = || Str::from(ObjectKey::of(*claim).to_string());
        let mut least = 0usize;
        for request in &claim.spec.devices.requests {
            let has_admin_access = request.exactly.as_ref().is_some_and(|exact| exact.admin_access == Some(true));
            let mut prepared = Vec::new();
            for wanted in alternatives(request) {
                if wanted.allocation_mode == DeviceAllocationMode::All && !knows_all_devices {
                    return Err(AllocationError::UnusablePool(name()));
                }
                prepared.push(prepare(allocator, claim, wanted, has_admin_access, devices)?);
            }
            least = least.saturating_add(prepared.iter().map(|own| own.count).min().unwrap_or(0));
            requests.push(Request { claim: index, alternatives: prepared });
        }
        if least > RESULTS_MAX {
            return Err(AllocationError::TooManyDevices(name()));
        }
    }
    Ok(requests)
}

fn prepare<'a>(
    allocator: &Allocator<'a>,
    claim: &ResourceClaim,
    wanted: DeviceSubRequest,
    has_admin_access: bool,
    devices: &'a [NodeDevice<'a>],
) -> Result<Alternative<'a>, AllocationError> {
    let Some(class) = allocator.devices.class(&wanted.device_class_name) else {
        return Err(AllocationError::UnknownClass { request: wanted.name, class: wanted.device_class_name });
    };
    let is_selected = |found: &NodeDevice<'_>| -> Result<bool, AllocationError> {
        let matches =
            |selectors: &[DeviceSelector]| allocator.selectors.all_match(selectors, found.slice, found.device);
        let failed = |message: String| AllocationError::Selector(message.into());
        Ok(matches(&class.spec.selectors).map_err(|error| failed(format!("class {}: {error}", class.name())))?
            && matches(&wanted.selectors)
                .map_err(|error| failed(format!("claim {}: {error}", ObjectKey::of(claim))))?)
    };
    let wants_all = wanted.allocation_mode == DeviceAllocationMode::All;
    let mut candidates = Vec::new();
    let mut matching = 0;
    for found in devices {
        let is_available = has_admin_access || !found.is_taken;
        // A request for all devices fails if one of them is not available, so it has to look at those too.
        if !is_available && !wants_all {
            continue;
        }
        match is_selected(found) {
            Ok(true) => {}
            Ok(false) => continue,
            Err(error) if wants_all => return Err(error),
            Err(error) => {
                candidates.push(Err(error));
                continue;
            }
        }
        let Some(consumed) = capacity::consumed(found.device, wanted.capacity.as_deref()) else { continue };
        matching += 1;
        if is_available && is_tolerated(allocator, found, &wanted.tolerations) {
            let consumed = if found.is_shareable() { consumed } else { ResourceList::new() };
            candidates.push(Ok(Candidate { device: found, consumed }));
        }
    }
    let count = if wants_all { matching } else { usize::try_from(wanted.count).unwrap_or(usize::MAX) };
    let DeviceSubRequest { name, tolerations, .. } = wanted;
    Ok(Alternative { name, class, tolerations, has_admin_access, count: count.max(1), candidates })
}

fn is_tolerated(allocator: &Allocator<'_>, found: &NodeDevice<'_>, tolerations: &[DeviceToleration]) -> bool {
    allocator.devices.taint_rules.taints_of(found.slice, found.device).all(|taint| {
        !matches!(taint.effect, DeviceTaintEffect::NoSchedule | DeviceTaintEffect::NoExecute)
            || tolerations.iter().any(|toleration| tolerates(toleration, taint))
    })
}
