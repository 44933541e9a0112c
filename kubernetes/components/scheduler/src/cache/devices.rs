//! DeviceClasses, ResourceClaims, and the devices that are in use: those that claims have, and those that were assumed
//! for pods whose binding cycle has not ended.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Arc,
};

use api_client::Delta;
use api_types::{
    ApiObject, ResourceList, Shared, Str,
    core::{ContainerExtendedResourceRequest, Pod},
    resource::{AllocationResult, Device, DeviceClass, ResourceClaim, ResourceSlice},
};
use resource_claims::{ExtendedResources, extended_claim_owner};

use super::{device_pools::Pools, taint_rules::TaintRules};
use crate::framework::ObjectKey;

/// Driver, pool and name.
type DeviceId = (Str, Str, Str);

#[derive(Default)]
pub struct Devices {
    pub pools: Pools,
    pub taint_rules: TaintRules,
    classes: HashMap<Str, Arc<DeviceClass>>,
    extended_resources: Arc<ExtendedResources>,
    claims: HashMap<ObjectKey, Arc<ResourceClaim>>,
    /// The assumed allocation of a claim by its uid, and the number of pods that hold it.
    assumed: HashMap<Str, (Shared<AllocationResult>, usize)>,
    /// A use that is both assumed and reported by the informer is listed twice.
    uses: HashMap<DeviceId, Vec<DeviceUse>>,
}

#[derive(Clone, PartialEq, Eq)]
pub struct DeviceUse {
    /// `None` if the claim has the device to itself.
    pub share_id: Option<Str>,
    pub consumed: ResourceList,
}

/// A claim that is to be reserved for a pod.
pub struct ClaimBinding {
    /// The claim for extended resources has no name and no uid yet.
    pub claim: Arc<ResourceClaim>,
    pub allocation: Shared<AllocationResult>,
    /// Whether the allocation still has to be written.
    pub is_new: bool,
    /// For extended resources: which container gets the devices of which request.
    pub mappings: Vec<ContainerExtendedResourceRequest>,
}

impl Devices {
    pub fn class(&self, name: &str) -> Option<&DeviceClass> {
        self.classes.get(name).map(|class| &**class)
    }

    pub(crate) fn extended_resources(&self) -> &Arc<ExtendedResources> {
        &self.extended_resources
    }

    pub fn claim(&self, namespace: &Str, name: &Str) -> Option<&Arc<ResourceClaim>> {
        self.claims.get(&ObjectKey { namespace: namespace.clone(), name: name.clone() })
    }

    /// The claims that earlier attempts created for the pod's extended resources.
    pub(crate) fn extended_claims_of(&self, pod: &Pod) -> Vec<Arc<ResourceClaim>> {
        let is_own = |claim: &ResourceClaim| {
            claim.namespace() == pod.namespace()
                && !claim.is_deleted()
                && extended_claim_owner(claim).is_some_and(|owner| owner.uid == pod.uid())
        };
        self.claims.values().filter(|claim| is_own(claim)).cloned().collect()
    }

    pub(crate) fn assumed_allocation(&self, claim: &ResourceClaim) -> Option<&Shared<AllocationResult>> {
        self.assumed.get(claim.uid()).map(|(allocation, _)| allocation)
    }

    /// Each use of a device, once. Admin access is not a use.
    pub fn uses(&self, slice: &ResourceSlice, device: &Device) -> impl Iterator<Item = &DeviceUse> + use<'_> {
        let id = (slice.spec.driver.clone(), slice.spec.pool.name.clone(), device.name.clone());
        let uses = self.uses.get(&id).map_or(&[][..], Vec::as_slice);
        uses.chunk_by(|a, b| a == b).map(|same| &same[0])
    }

    /// Returns whether the extended resources have changed.
    pub(super) fn update_class(&mut self, delta: &Delta<DeviceClass>) -> bool {
        match &delta.new {
            Some(class) => self.classes.insert(class.metadata.name.clone(), class.clone()),
            None => self.classes.remove(delta.object().name()),
        };
        let resources = ExtendedResources::new(self.classes.values().map(|class| &**class));
        let has_changed = resources != *self.extended_resources;
        if has_changed {
            self.extended_resources = Arc::new(resources);
        }
        has_changed
    }

    /// Returns whether a device was freed.
    pub(crate) fn update_claim(&mut self, delta: &Delta<ResourceClaim>) -> bool {
        let key = ObjectKey::of(&**delta.object());
        let old = match &delta.new {
            Some(claim) => {
                claim.status.allocation.iter().for_each(|allocation| self.add_uses(allocation));
                self.claims.insert(key, claim.clone())
            }
            None => self.claims.remove(&key),
        };
        old.is_some_and(|old| old.status.allocation.as_ref().is_some_and(|allocation| self.remove_uses(allocation)))
    }

    pub(crate) fn assume(&mut self, bindings: &[ClaimBinding]) {
        for ClaimBinding { claim, allocation, .. } in bindings.iter().filter(|binding| binding.is_new) {
            self.add_uses(allocation);
            if !claim.uid().is_empty() {
                self.assumed.entry(claim.metadata.uid.clone()).or_insert_with(|| (allocation.clone(), 0)).1 += 1;
            }
        }
    }

    /// Undoes [`Devices::assume`], and returns whether a device was freed. The informer must show what was written.
    pub fn forget(&mut self, bindings: &[ClaimBinding]) -> bool {
        let mut has_freed = false;
        for ClaimBinding { claim, allocation, .. } in bindings.iter().filter(|binding| binding.is_new) {
            has_freed |= self.remove_uses(allocation);
            if let Entry::Occupied(mut assumed) = self.assumed.entry(claim.metadata.uid.clone()) {
                assumed.get_mut().1 -= 1;
                if assumed.get().1 == 0 {
                    assumed.remove();
                }
            }
        }
        has_freed
    }

    /// Equal uses are kept next to each other.
    fn add_uses(&mut self, allocation: &AllocationResult) {
        for (id, new) in uses_of(allocation) {
            let uses = self.uses.entry(id).or_default();
            uses.insert(uses.iter().position(|known| *known == new).unwrap_or(uses.len()), new);
        }
    }

    fn remove_uses(&mut self, allocation: &AllocationResult) -> bool {
        let mut has_freed = false;
        for (id, old) in uses_of(allocation) {
            let Entry::Occupied(mut uses) = self.uses.entry(id) else { continue };
            if let Some(at) = uses.get().iter().position(|known| *known == old) {
                uses.get_mut().remove(at);
            }
            has_freed |= !uses.get().contains(&old);
            if uses.get().is_empty() {
                uses.remove();
            }
        }
        has_freed
    }
}

fn uses_of(allocation: &AllocationResult) -> impl Iterator<Item = (DeviceId, DeviceUse)> {
    allocation.devices.results.iter().filter(|result| result.admin_access != Some(true)).map(|result| {
        let id = (result.driver.clone(), result.pool.clone(), result.device.clone());
        (id, DeviceUse { share_id: result.share_id.clone(), consumed: result.consumed_capacity.clone() })
    })
}
