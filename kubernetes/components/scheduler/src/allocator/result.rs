//! Turns the devices that the search found into the claims' allocations.

use api_types::{
    List, Shared,
    core::{Node, NodeSelector, NodeSelectorOperator, NodeSelectorRequirement, NodeSelectorTerm},
    resource::{
        AllocationConfigSource, AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult,
        DeviceRequestAllocationResult, ResourceClaim,
    },
};

use super::{NodeDevice, requests::Alternative, search::Pick};

pub fn allocations(node: &Node, claims: &[&ResourceClaim], picks: &[Pick<'_>]) -> Vec<AllocationResult> {
    let allocation = |(index, claim): (usize, &&ResourceClaim)| {
        let picks: Vec<_> = picks.iter().filter(|pick| pick.claim == index).collect();
        let mut requests: Vec<_> = picks.iter().map(|pick| pick.request).collect();
        requests.dedup_by_key(|request| request.name.clone());
        let results = picks.iter().map(|pick| device_result(pick)).collect();
        AllocationResult {
            devices: DeviceAllocationResult { results, config: configuration(claim, &requests), ..Default::default() },
            node_selector: node_selector(node, picks.iter().map(|pick| pick.candidate.device)),
            ..Default::default()
        }
    };
    claims.iter().enumerate().map(allocation).collect()
}

fn device_result(pick: &Pick<'_>) -> DeviceRequestAllocationResult {
    let found = pick.candidate.device;
    DeviceRequestAllocationResult {
        request: pick.request.name.clone(),
        driver: found.slice.spec.driver.clone(),
        pool: found.slice.spec.pool.name.clone(),
        device: found.device.name.clone(),
        admin_access: pick.request.has_admin_access.then_some(true),
        tolerations: pick.request.tolerations.clone(),
        binding_conditions: found.device.binding_conditions.clone(),
        binding_failure_conditions: found.device.binding_failure_conditions.clone(),
        share_id: found.is_shareable().then(|| uuid::Uuid::new_v4().to_string().into()),
        consumed_capacity: pick.candidate.consumed.clone(),
        ..Default::default()
    }
}

/// The classes' configuration, and then the claim's own for the requests and subrequests that were satisfied.
fn configuration(claim: &ResourceClaim, requests: &[&Alternative<'_>]) -> List<DeviceAllocationConfiguration> {
    let mut all = Vec::new();
    for (index, request) in requests.iter().enumerate() {
        let has_class = |other: &&&Alternative<'_>| other.class.metadata.name == request.class.metadata.name;
        if !requests[..index].iter().any(|other| has_class(&other)) {
            all.extend(request.class.spec.config.iter().map(|config| DeviceAllocationConfiguration {
                source: AllocationConfigSource::FromClass,
                requests: requests.iter().filter(has_class).map(|other| other.name.clone()).collect(),
                opaque: config.opaque.clone(),
                ..Default::default()
            }));
        }
    }
    for config in &claim.spec.devices.config {
        if config.requests.is_empty() || requests.iter().any(|request| request.is_among(&config.requests)) {
            all.push(DeviceAllocationConfiguration {
                source: AllocationConfigSource::FromClaim,
                requests: config.requests.clone(),
                opaque: config.opaque.clone(),
                ..Default::default()
            });
        }
    }
    // An empty list stands for all requests.
    for config in &mut all {
        if requests.iter().all(|request| request.is_among(&config.requests)) {
            config.requests = List::new();
        }
    }
    all.into()
}

/// The nodes that can use all of the devices. `None` stands for every node.
fn node_selector<'a>(node: &Node, devices: impl Iterator<Item = &'a NodeDevice<'a>>) -> Option<Shared<NodeSelector>> {
    let mut all = NodeSelectorTerm::default();
    for NodeDevice { slice, device, .. } in devices {
        if slice.spec.node_name.is_some() || device.node_name.is_some() || device.binds_to_node == Some(true) {
            let name = NodeSelectorRequirement {
                key: "metadata.name".into(),
                operator: NodeSelectorOperator::In,
                values: [node.metadata.name.clone()].into(),
                ..Default::default()
            };
            all = NodeSelectorTerm { match_fields: [name].into(), ..Default::default() };
            break;
        }
        // The API server allows only one term in each.
        let selectors = slice.spec.node_selector.iter().chain(&device.node_selector);
        for term in selectors.flat_map(|selector| &selector.node_selector_terms) {
            add_new(&mut all.match_fields, &term.match_fields);
            add_new(&mut all.match_expressions, &term.match_expressions);
        }
    }
    (all != NodeSelectorTerm::default())
        .then(|| NodeSelector { node_selector_terms: [all].into(), ..Default::default() }.into())
}

fn add_new(to: &mut List<NodeSelectorRequirement>, requirements: &[NodeSelectorRequirement]) {
    for requirement in requirements {
        if !to.contains(requirement) {
            to.push(requirement.clone());
        }
    }
}
