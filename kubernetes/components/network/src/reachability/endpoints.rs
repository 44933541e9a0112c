//! Takes the endpoints of unreachable machines out of a Service's EndpointSlices.

use std::{collections::HashSet, sync::Arc};

use api_types::discovery::{Endpoint, EndpointSlice};

use super::Machines;
use crate::objects;

pub(super) fn is_on(endpoint: &Endpoint, machines: &Machines) -> bool {
    endpoint.node_name.as_deref().is_some_and(|node| machines.contains(node))
}

#[must_use]
pub fn has_endpoint_on(slice: &EndpointSlice, machines: &Machines) -> bool {
    !machines.is_empty() && slice.endpoints.iter().any(|endpoint| is_on(endpoint, machines))
}

/// Returns the slices of one Service without the endpoints on these machines.
///
/// A slice keeps them unless each of its ports has a ready endpoint elsewhere. The last endpoints may work after all,
/// and without them every request would fail for certain.
#[must_use]
pub fn avoid(mut slices: Vec<Arc<EndpointSlice>>, machines: &Machines) -> Vec<Arc<EndpointSlice>> {
    if !slices.iter().any(|slice| has_endpoint_on(slice, machines)) {
        return slices;
    }
    let is_usable = |endpoint: &Endpoint| objects::is_ready(endpoint) && !is_on(endpoint, machines);
    let usable = slices.iter().filter(|slice| slice.endpoints.iter().any(is_usable));
    let served: HashSet<_> = usable.flat_map(|slice| ports(slice)).collect();
    for slice in &mut slices {
        if has_endpoint_on(slice, machines) && ports(slice).all(|port| served.contains(&port)) {
            Arc::make_mut(slice).endpoints.retain(|endpoint| !is_on(endpoint, machines));
        }
    }
    slices
}

/// The address type with each port's name, and with `None` for the addresses themselves, which DNS gives out.
fn ports(slice: &EndpointSlice) -> impl Iterator<Item = (String, Option<String>)> {
    let names = slice.ports.iter().map(|port| Some(port.name.as_deref().unwrap_or_default().to_owned()));
    names.chain([None]).map(|name| (slice.address_type.as_str().to_owned(), name))
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
    use serde_json::json;

    use super::*;

    fn random_slice(random: &mut StdRng) -> Arc<EndpointSlice> {
        let ports = ["http", "admin"].into_iter().filter(|_| random.random_bool(0.7));
        let ports = Vec::from_iter(ports.map(|name| json!({"name": name})));
        let endpoints = Vec::from_iter((0..random.random_range(0..4)).map(|_| {
            let node = [None, Some("a"), Some("b"), Some("c")][random.random_range(0..4)];
            json!({"nodeName": node, "conditions": {"ready": random.random_bool(0.7)}})
        }));
        let family = if random.random_bool(0.8) { "IPv4" } else { "IPv6" };
        objects::fixture(json!({"addressType": family, "ports": ports, "endpoints": endpoints}))
    }

    #[test]
    fn no_port_loses_its_last_ready_endpoint_and_other_machines_keep_theirs() {
        let machines = Machines::from(["a".to_owned(), "b".to_owned()]);
        let mut changed = 0;
        for seed in 0..2000 {
            let mut random = StdRng::seed_from_u64(seed);
            let before = Vec::from_iter((0..random.random_range(1..4)).map(|_| random_slice(&mut random)));
            let after = avoid(before.clone(), &machines);
            let served = |slices: &[Arc<EndpointSlice>]| -> HashSet<_> {
                let ready = slices.iter().filter(|slice| slice.endpoints.iter().any(objects::is_ready));
                ready.flat_map(|slice| ports(slice)).collect()
            };
            let elsewhere = |slices: &[Arc<EndpointSlice>]| {
                slices.iter().flat_map(|slice| &slice.endpoints).filter(|it| !is_on(it, &machines)).count()
            };
            assert_eq!(served(&after), served(&before), "seed {seed}");
            assert_eq!(elsewhere(&after), elsewhere(&before), "seed {seed}");
            if let [slice] = &after[..]
                && slice.endpoints.iter().any(|it| objects::is_ready(it) && !is_on(it, &machines))
            {
                assert!(!has_endpoint_on(slice, &machines), "seed {seed}");
            }
            changed += usize::from(after != before);
        }
        assert!(changed > 500, "{changed}");
    }
}
