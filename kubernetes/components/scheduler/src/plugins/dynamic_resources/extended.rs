//! The claim for a pod's extended resources that a DeviceClass provides instead of a device plugin.

use api_types::{
    ApiObject, Str,
    core::{Container, ContainerExtendedResourceRequest, Pod},
    meta::{ObjectMeta, OwnerReference},
    resource::{DeviceAllocationMode, DeviceRequest, ExactDeviceRequest, ResourceClaim},
};
use resource_claims::EXTENDED_CLAIM_ANNOTATION;

use crate::framework::{NodeInfo, PodInfo};

/// A number of devices that one or more containers use.
struct Request {
    /// The position of the container that it is named after. Init containers come first.
    container: usize,
    name: Str,
    count: i64,
}

/// The claim, and which container gets the devices of which request. `None` if the node provides all resources itself.
pub fn claim_for(pod: &PodInfo, node: &NodeInfo) -> Option<(ResourceClaim, Vec<ContainerExtendedResourceRequest>)> {
    let mut requests = Vec::new();
    let mut mappings = Vec::new();
    for (resource, _) in &pod.signature.requests.scalars {
        let Some(class) = node.device_class_for(resource) else { continue };
        requests.extend(requests_for(&pod.object, resource, &mut mappings).into_iter().map(|request| {
            let exactly = ExactDeviceRequest {
                device_class_name: class.clone(),
                allocation_mode: DeviceAllocationMode::ExactCount,
                count: request.count,
                ..Default::default()
            };
            DeviceRequest { name: request.name, exactly: Some(exactly.into()), ..Default::default() }
        }));
    }
    if requests.is_empty() {
        return None;
    }
    requests.sort_by(|a, b| a.name.cmp(&b.name));
    let pod = &*pod.object;
    let metadata = ObjectMeta {
        generate_name: format!("{}-extended-resources-", pod.name()).into(),
        annotations: [(EXTENDED_CLAIM_ANNOTATION, "true")].into(),
        owner_references: [OwnerReference { controller: Some(true), ..pod.owner_reference() }].into(),
        ..ObjectMeta::named(pod.namespace(), "")
    };
    let mut claim = ResourceClaim { metadata, ..Default::default() };
    claim.spec.devices.requests = requests.into();
    Some((claim, mappings))
}

/// Each container and sidecar gets its own request. An init container borrows the devices of those that start after it,
/// and all init containers share one request for what they need beyond that.
fn requests_for(pod: &Pod, resource: &Str, mappings: &mut Vec<ContainerExtendedResourceRequest>) -> Vec<Request> {
    let containers: Vec<&Container> = pod.spec.init_containers.iter().chain(&pod.spec.containers).collect();
    let wanted = containers.iter().enumerate().filter_map(|(index, container)| {
        let requests = &container.resources.requests;
        let name = format!("container-{index}-request-{}", requests.keys().position(|name| name == resource)?);
        Some(Request { container: index, name: name.into(), count: requests.amount(resource).value() })
    });
    let is_init = |index: usize| index < pod.spec.init_containers.len() && !containers[index].is_sidecar();
    let (init, mut requests): (Vec<_>, Vec<_>) =
        wanted.filter(|request| request.count > 0).partition(|request| is_init(request.container));
    let mut map = |container: usize, request: &Request| {
        mappings.push(ContainerExtendedResourceRequest {
            container_name: containers[container].name.clone(),
            resource_name: resource.clone(),
            request_name: request.name.clone(),
            ..Default::default()
        });
    };
    requests.iter().for_each(|request| map(request.container, request));
    let mut lacking = Vec::new();
    for mut request in init {
        for later in requests.iter().filter(|later| later.container > request.container) {
            if request.count > 0 {
                map(request.container, later);
                request.count -= later.count;
            }
        }
        if request.count > 0 {
            lacking.push(request);
        }
    }
    if let Some(largest) = (0..lacking.len()).rev().max_by_key(|index| lacking[*index].count) {
        lacking.iter().for_each(|request| map(request.container, &lacking[largest]));
        requests.push(lacking.swap_remove(largest));
    }
    requests
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::framework::fixtures::decode;

    #[test]
    fn init_containers_borrow_the_devices_of_later_containers() {
        let container = |name: &str, count: &str| json!({"name": name, "resources": {"requests": {"x.io/gpu": count}}});
        let mut sidecar = container("sidecar", "1");
        sidecar["restartPolicy"] = "Always".into();
        let init = [container("first", "4"), sidecar, container("second", "4")];
        let pod = decode::<Pod>(&json!({"spec": {"initContainers": init, "containers": [container("main", "2")]}}));
        let mut mappings = Vec::new();
        let requests = requests_for(&pod, &"x.io/gpu".into(), &mut mappings);
        let counts: Vec<_> = requests.iter().map(|request| (request.name.as_str(), request.count)).collect();
        assert_eq!(counts, [("container-1-request-0", 1), ("container-3-request-0", 2), ("container-2-request-0", 2)]);
        let of = |name: &str| {
            let own = mappings.iter().filter(|mapping| mapping.container_name == name);
            own.map(|mapping| &mapping.request_name["container-".len()..][..1]).collect::<Vec<_>>()
        };
        assert_eq!([of("first"), of("second"), of("main")], [vec!["1", "3", "2"], vec!["3", "2"], vec!["3"]]);
    }
}
