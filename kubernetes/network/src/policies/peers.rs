//! Resolves the `from` or `to` of a policy's rule to pods and address ranges.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use api_types::{
    ApiObject, Str,
    core::{Namespace, Pod},
    meta,
    networking::NetworkPolicyPeer,
};
use ipnet::IpNet;
use schema::LabelSelector;

use crate::kernel::Family;

/// A pod with its address in one family.
#[derive(Clone, Copy)]
pub struct AddressedPod<'a> {
    pub pod: &'a Pod,
    pub address: IpAddr,
}

/// What a list of peers selects.
pub struct Selected<'a> {
    pub pods: Vec<AddressedPod<'a>>,
    /// The addresses of `pods` and the IP blocks, merged so that none overlap.
    pub ranges: Vec<IpNet>,
}

/// Converts a selector. An invalid one, which no API server accepts, selects nothing.
pub fn selector(selector: &meta::LabelSelector) -> LabelSelector {
    selector.to_selector().unwrap_or_else(|_| LabelSelector::nothing())
}

/// Resolves the peers of a policy in `policy_namespace`.
pub fn select<'a>(
    peers: &[NetworkPolicyPeer],
    policy_namespace: &str,
    pods: &[AddressedPod<'a>],
    namespaces: &BTreeMap<Str, Arc<Namespace>>,
    family: Family,
) -> Selected<'a> {
    let mut matching: BTreeMap<IpAddr, AddressedPod<'a>> = BTreeMap::new();
    let mut ranges = Vec::new();
    for peer in peers {
        if let Some(block) = peer.ip_block.as_deref()
            && let Some(range) = block.cidr.net()
        {
            if Family::of(range.addr()) == family {
                let except: Vec<IpNet> = block.except.iter().filter_map(|range| range.net()).collect();
                subtract(range.trunc(), &except, &mut ranges);
            }
            continue;
        }
        let namespace_selector = peer.namespace_selector.as_deref().map(selector);
        let pod_selector = peer.pod_selector.as_deref().map(selector);
        if namespace_selector.is_none() && pod_selector.is_none() {
            continue;
        }
        let is_selected = |AddressedPod { pod, .. }: &&AddressedPod<'a>| {
            let namespace_matches = match &namespace_selector {
                None => pod.namespace() == policy_namespace,
                Some(selector) => {
                    namespaces.get(pod.namespace()).is_some_and(|namespace| namespace.labels().matches(selector))
                }
            };
            namespace_matches && pod_selector.as_ref().is_none_or(|selector| pod.labels().matches(selector))
        };
        matching.extend(pods.iter().filter(is_selected).map(|pod| (pod.address, *pod)));
    }
    ranges.extend(matching.keys().map(|address| IpNet::from(*address)));
    Selected { pods: matching.into_values().collect(), ranges: IpNet::aggregate(&ranges) }
}

/// Appends the parts of `range` that are outside `except` to `remainder`.
fn subtract(range: IpNet, except: &[IpNet], remainder: &mut Vec<IpNet>) {
    if except.iter().any(|except| except.contains(&range)) {
        return;
    }
    if !except.iter().any(|except| range.contains(except)) {
        remainder.push(range);
        return;
    }
    // The range is not a single address, since it contains a smaller range.
    for half in range.subnets(range.prefix_len() + 1).into_iter().flatten() {
        subtract(half, except, remainder);
    }
}
