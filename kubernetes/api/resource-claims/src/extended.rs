//! Extended resources that a DeviceClass provides. The scheduler creates a claim for a pod that requests them.

use std::{cmp::Reverse, collections::BTreeMap};

use api_types::{
    ApiObject, Str,
    meta::OwnerReference,
    resource::{DeviceClass, ResourceClaim},
};
use schema::{Quantity, quota::Amounts};

/// Marks the claim that the scheduler created for a pod's extended resources.
pub const EXTENDED_CLAIM_ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";
/// Every class provides the resource with this prefix and its own name.
const IMPLICIT_PREFIX: &str = "deviceclass.resource.kubernetes.io/";
/// The end of the quota resource that counts the devices of a class.
const DEVICES_SUFFIX: &str = ".deviceclass.resource.k8s.io/devices";

/// The pod for whose extended resources the claim was created.
pub fn extended_claim_owner(claim: &ResourceClaim) -> Option<&OwnerReference> {
    let owner = claim.controller().filter(|owner| owner.kind == "Pod" && owner.api_version == "v1");
    owner.filter(|_| claim.annotation(EXTENDED_CLAIM_ANNOTATION) == Some("true"))
}

/// The name of the DeviceClass for each extended resource.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ExtendedResources(BTreeMap<Str, Str>);

impl ExtendedResources {
    /// Of the classes with one `extendedResourceName`, the newest provides it, and then the first by name.
    pub fn new<'a>(classes: impl IntoIterator<Item = &'a DeviceClass>) -> Self {
        let mut classes: Vec<_> = classes.into_iter().collect();
        classes.sort_by_key(|class| (class.metadata.creation_timestamp, Reverse(class.metadata.name.clone())));
        let mut resources = BTreeMap::new();
        for class in classes {
            let implicit = format!("{IMPLICIT_PREFIX}{}", class.name()).into();
            for resource in class.spec.extended_resource_name.iter().cloned().chain([implicit]) {
                resources.insert(resource, class.metadata.name.clone());
            }
        }
        Self(resources)
    }

    pub fn class_of(&self, resource: &str) -> Option<&Str> {
        self.0.get(resource)
    }

    /// Adds a claim's devices to its quota `usage` once more, as requests for the extended resources of their classes.
    /// Otherwise a claim would bypass a quota on such a resource. `charged` is what the claim's pod has been charged for
    /// the same devices.
    pub fn add_quota_usage(&self, usage: &mut Amounts, charged: &Amounts) {
        for (resource, class) in &self.0 {
            let Some(devices) = usage.get(&format!("{class}{DEVICES_SUFFIX}")) else { continue };
            let name = format!("requests.{resource}");
            let rest = *devices - charged.get(&name).copied().unwrap_or_default();
            if rest > Quantity::ZERO {
                usage.insert(name, rest);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use schema::quota::amounts;
    use serde_json::json;

    use super::*;

    fn class(name: &str, year: u32) -> DeviceClass {
        let metadata = json!({"name": name, "creationTimestamp": format!("{year}-01-01T00:00:00Z")});
        DeviceClass::from_json(&json!({"metadata": metadata, "spec": {"extendedResourceName": "x.io/gpu"}})).unwrap()
    }

    #[test]
    fn the_newest_class_provides_a_resource() {
        let resources = ExtendedResources::new(&[class("c", 2026), class("b", 2026), class("a", 2025)]);
        assert_eq!(resources.class_of("x.io/gpu").unwrap(), "b");
        assert_eq!(resources.class_of("deviceclass.resource.kubernetes.io/a").unwrap(), "a");
        assert_eq!(resources.class_of("x.io/other"), None);
    }

    #[test]
    fn devices_count_as_extended_resources_unless_the_pod_was_charged() {
        let mut usage = amounts::parse(json!({"a.deviceclass.resource.k8s.io/devices": "3"}).as_object());
        let charged = amounts::parse(json!({"requests.x.io/gpu": "2"}).as_object());
        ExtendedResources::new(&[class("a", 2026)]).add_quota_usage(&mut usage, &charged);
        assert_eq!(
            amounts::print(&usage),
            "a.deviceclass.resource.k8s.io/devices=3,requests.deviceclass.resource.kubernetes.io/a=3,requests.x.io/gpu=1"
        );
    }
}
