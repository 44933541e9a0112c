//! The allocator finds devices on one node for a set of claims (upstream's `structured` package).
//!
//! | file | job |
//! |---|---|
//! | `requests.rs` | the claims' requests, each with the devices that it could get on its own |
//! | `selectors.rs` | CEL selectors and their `device` variable |
//! | `capacity.rs` | how much of a device's capacity a request takes |
//! | `search.rs` | backtracking over those candidates, under the claims' constraints and the pools' counters |
//! | `result.rs` | the `AllocationResult` for the devices that were found |
//!
//! Devices are tried by driver, pool and slice name, and then in the slice's order. The work for one pod is bounded by
//! counting steps, so the result does not depend on the machine's load.

mod capacity;
mod requests;
mod result;
mod search;
mod selectors;

use std::cell::Cell;

use api_types::{
    ResourceList, Str,
    core::Node,
    resource::{AllocationResult, Device, ResourceClaim, ResourceSlice},
};
pub use requests::class_names;
use selectors::Selectors;

use crate::cache::{Devices, Pool, PoolState};

/// The API's limit for the devices of one claim.
const RESULTS_MAX: usize = 32;
/// The search on each node may take this many steps, and then draws on [`SPARE_STEPS`].
const STEPS_PER_NODE: usize = 10_000;
/// The steps that all nodes share in one scheduling cycle.
const SPARE_STEPS: usize = 5_000_000;

#[derive(Clone, Debug, thiserror::Error)]
pub enum AllocationError {
    #[error("cannot allocate all claims")]
    NoFit,
    #[error("invalid resource pools were encountered")]
    InvalidPool,
    #[error("claim {0} asks for all devices, but a resource pool is invalid or being updated")]
    UnusablePool(Str),
    #[error("claim {0}: number of requested devices exceeds the claim limit of {RESULTS_MAX}")]
    TooManyDevices(Str),
    #[error("timed out trying to allocate devices")]
    StepLimit,
    #[error("request {request}: device class {class} does not exist")]
    UnknownClass { request: Str, class: Str },
    /// Unlike the others, it fails the pod on all nodes: a faulty selector must not go unnoticed.
    #[error("{0}")]
    Selector(Str),
}

/// The allocator for one scheduling cycle.
pub struct Allocator<'a> {
    devices: &'a Devices,
    selectors: Selectors,
    spare_steps: Cell<usize>,
}

/// A device that the node can use.
struct NodeDevice<'a> {
    pool: &'a Pool,
    slice: &'a ResourceSlice,
    device: &'a Device,
    /// Whether any claim has the device or a share of it.
    is_in_use: bool,
    /// Whether the device can take no further claim.
    is_taken: bool,
    /// The capacity that the existing shares consume.
    consumed: ResourceList,
}

impl NodeDevice<'_> {
    fn is_shareable(&self) -> bool {
        self.device.allow_multiple_allocations == Some(true)
    }
}

impl<'a> Allocator<'a> {
    pub fn new(devices: &'a Devices) -> Self {
        Self { devices, selectors: Selectors::default(), spare_steps: Cell::new(SPARE_STEPS) }
    }

    /// Returns one allocation for each claim.
    pub fn allocate(&self, node: &Node, claims: &[&ResourceClaim]) -> Result<Vec<AllocationResult>, AllocationError> {
        if claims.is_empty() {
            return Ok(Vec::new());
        }
        let pools = self.devices.pools.of_node(node);
        let usable: Vec<_> = pools.iter().copied().filter(|pool| pool.state == PoolState::Usable).collect();
        let devices: Vec<_> = usable.iter().flat_map(|pool| self.devices_for(pool, node)).collect();
        // Each request is first compared with each device, and keeps those that match.
        let comparisons =
            claims.iter().map(|claim| requests::steps_per_device(claim)).sum::<usize>() * devices.len().max(1);
        let steps = (STEPS_PER_NODE + self.spare_steps.get()).checked_sub(comparisons);
        let mut steps = steps.ok_or(AllocationError::StepLimit)?;
        self.spare_steps.set(self.spare_steps.get().min(steps));
        let requests = requests::of_claims(self, claims, &devices, usable.len() == pools.len())?;
        let found = search::run(self.devices, claims, &requests, &devices, &mut steps);
        self.spare_steps.set(self.spare_steps.get().min(steps));
        match found? {
            Some(picks) => Ok(result::allocations(node, claims, &picks)),
            None if pools.iter().any(|pool| pool.state == PoolState::Invalid) => Err(AllocationError::InvalidPool),
            None => Err(AllocationError::NoFit),
        }
    }

    fn devices_for(&self, pool: &'a Pool, node: &Node) -> Vec<NodeDevice<'a>> {
        let with_uses = |(slice, device)| {
            let mut found =
                NodeDevice { pool, slice, device, is_in_use: false, is_taken: false, consumed: ResourceList::new() };
            for used in self.devices.uses(slice, device) {
                found.is_in_use = true;
                found.is_taken |= used.share_id.is_none() || !found.is_shareable();
                for (name, amount) in &used.consumed {
                    found.consumed.insert(name, found.consumed.amount(name) + **amount);
                }
            }
            found
        };
        pool.devices_for(node).into_iter().map(with_uses).collect()
    }
}

#[cfg(test)]
mod tests;
