//! DynamicResources: a node must be able to use the pod's allocated claims, and must have devices for the others.
//! Nodes that satisfy earlier entries of a `firstAvailable` list score higher.

mod binding_conditions;
mod extended;

use std::{
    cell::RefCell,
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use api_types::{
    ApiObject, Shared,
    resource::{AllocationResult, ResourceClaim},
    rules::ParsedNodeSelector,
};
pub use binding_conditions::{DeviceBindingError, is_ready_for_binding};
use resource_claims::{FINALIZER, can_be_reserved, claim_of, claims_of, is_reserved_for};

use super::{ClusterEvent, Cycle, Filter};
use crate::{
    allocator::{AllocationError, Allocator, class_names},
    cache::{Cache, ClaimBinding},
    framework::{FitError, MAX_NODE_SCORE, NodeIndex, NodeInfo, Plugin, PodDelta, PodInfo, Profile, Rejection},
};

/// The API's limit for the length of `firstAvailable`.
const SUBREQUESTS_MAX: i64 = 8;

/// What the pod's claims call for after an attempt that found no node.
#[derive(Debug, Default)]
pub enum ClaimOutcome {
    #[default]
    Nothing,
    /// The controller is about to create a claim, which is not worth an event.
    Pending,
    /// A selector failed. It is reported as a scheduler error.
    Failed(AllocationError),
    /// These claims tie the pod to nodes where it cannot run. It is retried after they are released.
    Release(Vec<Arc<ResourceClaim>>),
}

/// Why a pod's claims rule out all nodes.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct ClaimsRejected {
    reason: String,
    pub outcome: ClaimOutcome,
}

impl ClaimsRejected {
    fn new(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), outcome: ClaimOutcome::Nothing }
    }

    pub fn fit_error(&self, cache: &Cache) -> FitError {
        let mut error = FitError::pre_filter(cache.node_count(), Plugin::DynamicResources, self);
        error.post_filter_message = Box::default();
        error
    }
}

/// The state of the plugin for one pod.
pub struct PodClaims<'a> {
    pod: &'a PodInfo,
    cache: &'a Cache,
    allocated: Vec<Allocated<'a>>,
    unallocated: Vec<&'a Arc<ResourceClaim>>,
    allocator: Allocator<'a>,
    /// The raw score or the rejection of each node that was tried.
    results: RefCell<HashMap<NodeIndex, Result<i64, Rejection>>>,
    /// The indexes of the allocated claims for which a node was rejected.
    unavailable: RefCell<BTreeSet<usize>>,
    failure: RefCell<Option<AllocationError>>,
}

/// A claim that has an allocation, or that is getting one in the binding cycle of another pod.
struct Allocated<'a> {
    claim: &'a Arc<ResourceClaim>,
    allocation: &'a Shared<AllocationResult>,
    nodes: Option<ParsedNodeSelector>,
    has_failed: bool,
}

impl<'a> PodClaims<'a> {
    /// The PreFilter step. Returns `None` for a pod that needs no devices.
    pub fn new(pod: &'a PodInfo, profile: &Profile, cache: &'a Cache) -> Result<Option<Self>, ClaimsRejected> {
        let object = &*pod.object;
        let devices = &cache.devices;
        let mut scalars = pod.signature.requests.scalars.iter();
        let has_extended = scalars.any(|(name, _)| devices.extended_resources().class_of(name).is_some());
        if (object.spec.resource_claims.is_empty() && !has_extended) || !profile.is_enabled(Plugin::DynamicResources) {
            return Ok(None);
        }
        let left_over = if has_extended { devices.extended_claims_of(object) } else { Vec::new() };
        if !left_over.is_empty() {
            let reason = "cannot schedule extended resource claim".to_owned();
            return Err(ClaimsRejected { reason, outcome: ClaimOutcome::Release(left_over) });
        }
        let mut allocated = Vec::new();
        let mut unallocated = Vec::new();
        for claim in find_claims(pod, cache)? {
            if let Some(allocation) = claim.status.allocation.as_ref().or_else(|| devices.assumed_allocation(claim)) {
                if !can_be_reserved(claim) && !is_reserved_for(claim, object) {
                    return Err(ClaimsRejected::new("resourceclaim in use"));
                }
                let nodes = allocation.node_selector.as_deref().map(ParsedNodeSelector::lazy);
                allocated.push(Allocated {
                    claim,
                    allocation,
                    nodes,
                    has_failed: is_ready_for_binding(claim, profile.device_binding_timeout).is_err(),
                });
            } else if let Some((request, class)) = class_names(claim).find(|(_, class)| devices.class(class).is_none())
            {
                return Err(ClaimsRejected::new(AllocationError::UnknownClass { request, class }));
            } else {
                unallocated.push(claim);
            }
        }
        Ok(Some(Self {
            pod,
            cache,
            allocated,
            unallocated,
            allocator: Allocator::new(devices),
            results: RefCell::default(),
            unavailable: RefCell::default(),
            failure: RefCell::default(),
        }))
    }

    /// The claims with their allocations for the node.
    pub fn bindings(&self, node: &NodeInfo) -> Result<Vec<ClaimBinding>, AllocationError> {
        let object = node.object.as_deref().ok_or(AllocationError::NoFit)?;
        let mut new: Vec<_> = self.unallocated.iter().map(|claim| (Arc::clone(claim), Vec::new())).collect();
        new.extend(extended::claim_for(self.pod, node).map(|(claim, mappings)| (Arc::new(claim), mappings)));
        let allocations =
            self.allocator.allocate(object, &new.iter().map(|(claim, _)| &**claim).collect::<Vec<_>>())?;
        let known = self.allocated.iter().map(|Allocated { claim, allocation, .. }| ClaimBinding {
            claim: Arc::clone(claim),
            allocation: Shared::clone(allocation),
            is_new: claim.status.allocation.is_none(),
            mappings: Vec::new(),
        });
        let new = new.into_iter().zip(allocations).map(|((claim, mappings), allocation)| ClaimBinding {
            claim,
            allocation: allocation.into(),
            is_new: true,
            mappings,
        });
        Ok(known.chain(new).collect())
    }

    /// The failure of a selector on any node that was tried.
    pub fn failure(&self) -> Option<ClaimsRejected> {
        let error = self.failure.take()?;
        Some(ClaimsRejected { reason: error.to_string(), outcome: ClaimOutcome::Failed(error) })
    }

    /// The PostFilter step: the claims that ruled out a node, and that may be allocated anew.
    pub fn to_release(&self) -> Vec<Arc<ResourceClaim>> {
        let unavailable = self.unavailable.borrow();
        let claims = unavailable.iter().map(|index| self.allocated[*index].claim);
        claims.filter(|claim| is_releasable(claim, self.pod)).cloned().collect()
    }

    fn evaluate(&self, node: &NodeInfo) -> Result<i64, Rejection> {
        let is_usable = |own: &Allocated<'_>| {
            let matches = |nodes: &ParsedNodeSelector| node.object.as_deref().is_some_and(|node| nodes.matches(node));
            !own.has_failed && own.nodes.as_ref().is_none_or(matches)
        };
        let mut unavailable = (0..self.allocated.len()).filter(|index| !is_usable(&self.allocated[*index])).peekable();
        if unavailable.peek().is_some() {
            self.unavailable.borrow_mut().extend(unavailable);
            return Err(Rejection::unresolvable(Plugin::DynamicResources, "resourceclaim not available on the node"));
        }
        self.bindings(node).map(|bindings| bindings.iter().map(preference).sum()).map_err(|error| {
            let reasons = vec![error.to_string().into()];
            if matches!(error, AllocationError::Selector(_)) {
                self.failure.borrow_mut().get_or_insert(error);
            }
            Rejection { plugin: Plugin::DynamicResources, is_unresolvable: true, reasons }
        })
    }
}

/// The claims of `spec.resourceClaims`, each once.
fn find_claims<'a>(pod: &PodInfo, cache: &'a Cache) -> Result<Vec<&'a Arc<ResourceClaim>>, ClaimsRejected> {
    let pending = |reason: String| ClaimsRejected { reason, outcome: ClaimOutcome::Pending };
    let mut claims: Vec<&Arc<ResourceClaim>> = Vec::new();
    for entry in &pod.object.spec.resource_claims {
        let Some(reference) = claim_of(&pod.object, entry).map_err(|error| pending(error.to_string()))? else {
            continue;
        };
        let Some(claim) = cache.devices.claim(pod.namespace(), reference.name) else {
            let reason = format!("resourceclaim {:?} not found", reference.name);
            return Err(if reference.is_generated { pending(reason) } else { ClaimsRejected::new(reason) });
        };
        if claim.is_deleted() {
            return Err(ClaimsRejected::new(format!("resourceclaim {:?} is being deleted", reference.name)));
        }
        reference.check_owner(&pod.object, claim).map_err(ClaimsRejected::new)?;
        if !claims.iter().any(|known| Arc::ptr_eq(known, claim)) {
            claims.push(claim);
        }
    }
    Ok(claims)
}

/// Whether a scheduler allocated the claim, and no other pod uses it.
fn is_releasable(claim: &ResourceClaim, pod: &PodInfo) -> bool {
    claim.status.allocation.is_some()
        && claim.has_finalizer(FINALIZER)
        && claim.status.reserved_for.iter().all(|consumer| consumer.uid == *pod.uid())
}

/// The claims whose devices an interrupted binding cycle has left with the pod.
pub fn held_claims(pod: &PodInfo, cache: &Cache) -> Vec<Arc<ResourceClaim>> {
    let claims = claims_of(&pod.object).filter_map(|reference| cache.devices.claim(pod.namespace(), reference.name));
    claims.filter(|claim| is_reserved_for(claim, &pod.object) && is_releasable(claim, pod)).cloned().collect()
}

/// How early the allocated subrequests come in their lists.
fn preference(binding: &ClaimBinding) -> i64 {
    let chosen: Vec<_> =
        binding.allocation.devices.results.iter().filter_map(|own| own.request.split_once('/')).collect();
    let ranks = binding.claim.spec.devices.requests.iter().filter_map(|request| {
        let mut ranked = request.first_available.iter().zip(0..);
        ranked.find(|(own, _)| chosen.contains(&(request.name.as_str(), own.name.as_str())))
    });
    ranks.map(|(_, rank): (_, i64)| SUBREQUESTS_MAX - rank).sum()
}

pub(super) fn pre_filter(cycle: Cycle<'_>) -> Option<Box<dyn Filter + '_>> {
    Some(Box::new(cycle.claims?))
}

impl Filter for &PodClaims<'_> {
    /// Preemption frees no devices here, so the delta does not matter.
    fn filter(&self, node: NodeIndex, _: PodDelta<'_>) -> Option<Rejection> {
        let mut results = self.results.borrow_mut();
        results.entry(node).or_insert_with(|| self.evaluate(&self.cache.nodes()[node])).clone().err()
    }
}

pub(super) fn score(cycle: Cycle<'_>, feasible: &[NodeIndex]) -> Option<Vec<i64>> {
    let results = cycle.claims?.results.borrow();
    let raw = |node: &NodeIndex| results.get(node).and_then(|result| result.as_ref().ok()).copied().unwrap_or(0);
    let highest = feasible.iter().map(raw).max().filter(|highest| *highest > 0)?;
    Some(feasible.iter().map(|node| MAX_NODE_SCORE * raw(node) / highest).collect())
}

pub(super) fn queueing_hint(event: &ClusterEvent<'_>, pod: &PodInfo, _: &Cache) -> bool {
    match event {
        ClusterEvent::NodeChanged { .. } | ClusterEvent::DevicesChanged => true,
        ClusterEvent::ResourceClaimChanged(key) => {
            key.namespace == *pod.namespace() && claims_of(&pod.object).any(|reference| *reference.name == key.name)
        }
        _ => false,
    }
}
