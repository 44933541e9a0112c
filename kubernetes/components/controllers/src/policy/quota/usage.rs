//! Sums the usage of one quota. The evaluators are those of the admission plugin, so they take objects as JSON.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use api_client::Resource;
use api_types::{
    ApiObject, BuiltIn, Json, Str,
    core::{Pod, ResourceQuota, ResourceQuotaSpec},
    resource::{DeviceClass, ResourceClaim},
};
use resource_claims::{ExtendedResources, extended_claim_owner};
use schema::{
    Quantity,
    quota::{Amounts, Kind as Evaluator, amounts},
};
use serde_json::Value;
use time::OffsetDateTime;

use super::{charge, evaluator, limits_extended_resources};
use crate::{
    objects::discovery::{Discovery, ListErrors},
    runner::{LIVE_OBJECT_COST, Read, Stop, View},
};

/// What each object was charged, which one sync passes to the next. Evaluating an object costs about a hundred times as
/// much as adding its charge.
pub struct Charges {
    spec: ResourceQuotaSpec,
    /// With the object's resource version.
    by_uid: HashMap<Str, (Str, Arc<Amounts>)>,
}

/// The usage of one quota, summed over the resources that have been added.
pub struct Usage<'a> {
    quota: &'a ResourceQuota,
    quota_json: Value,
    now: OffsetDateTime,
    pub used: Amounts,
    pub charges: Charges,
}

impl<'a> Usage<'a> {
    pub fn new(quota: &'a ResourceQuota, now: OffsetDateTime) -> Self {
        let charges = Charges { spec: quota.spec.clone(), by_uid: HashMap::new() };
        Self { quota, quota_json: quota.to_json(), now, used: Amounts::new(), charges }
    }

    /// The names in the quota that no added resource has.
    pub fn uncounted(&self) -> impl Iterator<Item = &Str> {
        self.quota.spec.hard.keys().filter(|name| !self.used.contains_key(name.as_str()))
    }

    /// Starts the evaluator's resources at zero. Returns whether the quota limits any.
    fn start(&mut self, evaluator: &Evaluator) -> bool {
        let limited: Vec<&Str> = self.quota.spec.hard.keys().filter(|name| evaluator.has(name)).collect();
        for name in &limited {
            self.used.entry(name.to_string()).or_insert(Quantity::ZERO);
        }
        !limited.is_empty()
    }

    /// Calls `objects` only if the quota limits this resource.
    pub fn add<I: Iterator<Item = Value>>(&mut self, resource: &Resource, objects: impl FnOnce() -> I) {
        let evaluator = evaluator(resource);
        if !self.start(&evaluator) {
            return;
        }
        for usage in objects().map(|object| evaluator.usage(&object, self.now)) {
            if usage.is_of(&self.quota_json) {
                amounts::add(&mut self.used, &usage.amounts);
            }
        }
    }

    /// Evaluates only the objects that have changed since the last sync.
    pub fn add_cached<K: BuiltIn>(&mut self, view: &View) {
        let evaluator = evaluator(&Resource::of::<K>());
        if !self.start(&evaluator) {
            return;
        }
        let last = view.state::<Charges>().filter(|last| last.spec == self.quota.spec);
        let mut previous = Arc::<Amounts>::default();
        for object in view.list::<K>(self.quota.namespace()) {
            let uid = &object.metadata().uid;
            let version = &object.metadata().resource_version;
            // A terminating pod stops counting when its grace period ends, without a change.
            let known =
                last.and_then(|last| last.by_uid.get(uid)).filter(|(own, _)| own == version && !object.is_deleted());
            let amounts = known.map(|(_, amounts)| amounts.clone()).unwrap_or_else(|| {
                view.add_cost(LIVE_OBJECT_COST);
                let amounts = charge(&evaluator.usage(&object.to_json(), self.now), self.quota, &self.quota_json);
                // Replicas follow each other, and share one allocation.
                if amounts == *previous { previous.clone() } else { Arc::new(amounts) }
            });
            for (name, amount) in amounts.iter() {
                if let Some(sum) = self.used.get_mut(name) {
                    *sum += *amount;
                } else {
                    self.used.insert(name.clone(), *amount);
                }
            }
            self.charges.by_uid.insert(uid.clone(), (version.clone(), amounts.clone()));
            previous = amounts;
        }
    }

    /// A pod is already charged for the devices of the oldest claim for its extended resources.
    pub fn add_devices_as_extended_resources(&mut self, view: &View) {
        if !limits_extended_resources(self.quota) {
            return;
        }
        let resources = ExtendedResources::new(view.list::<DeviceClass>("").iter().map(|class| &**class));
        let mut claims = view.list::<ResourceClaim>(self.quota.namespace());
        claims.sort_by_key(|claim| claim.metadata.creation_timestamp);
        let mut credited = HashSet::new();
        for claim in &claims {
            let owner = extended_claim_owner(claim).filter(|owner| credited.insert(owner.uid.clone()));
            let pod = owner
                .and_then(|owner| view.get::<Pod>(claim.namespace(), &owner.name).filter(|pod| owner.uid == pod.uid()));
            let charged = pod.map(|pod| Evaluator::Pods.usage(&pod.to_json(), self.now).amounts);
            let mut usage = Evaluator::ResourceClaims.usage(&claim.to_json(), self.now);
            resources.add_quota_usage(&mut usage.amounts, &charged.unwrap_or_default());
            usage.amounts.retain(|name, _| !Evaluator::ResourceClaims.has(name));
            if usage.is_of(&self.quota_json) {
                amounts::add(&mut self.used, &usage.amounts);
            }
        }
    }

    /// Lists the resources without an informer, such as custom ones, from the API server.
    pub fn add_unwatched(&mut self, view: &View) -> Result<ListErrors, Stop> {
        let discovery = Discovery::read(view)?;
        let is_limited = |resource: &&Resource| self.uncounted().any(|name| evaluator(resource).has(name));
        let listable = discovery.preferred().filter(|served| served.resource.namespaced && served.supports(&["list"]));
        let limited = listable.map(|served| &served.resource).filter(is_limited);
        let (counted, evaluated): (Vec<&Resource>, Vec<&Resource>) =
            limited.partition(|resource| matches!(evaluator(resource), Evaluator::Others { .. }));
        let mut errors = ListErrors::default();
        // A count needs no whole objects, which together may not fit into memory.
        let reads = counted.iter().map(|resource| Read::metadata_list(resource, self.quota.namespace())).collect();
        for (resource, response) in counted.into_iter().zip(view.read_all(reads)?) {
            match response {
                Ok(objects) => self.add(resource, || objects.iter().map(|_| Value::Null)),
                Err(error) => errors.lists.push(error),
            }
        }
        let reads = evaluated.iter().map(|resource| Read::json_list(resource, self.quota.namespace())).collect();
        for (resource, response) in evaluated.into_iter().zip(view.read_all(reads)?) {
            match response {
                Ok(objects) => self.add(resource, || objects.iter().cloned()),
                Err(error) => errors.lists.push(error),
            }
        }
        if self.uncounted().next().is_some() {
            errors.discovery = discovery.failures;
        }
        Ok(errors)
    }
}
