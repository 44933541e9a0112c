//! The node IPAM controller (`nodeipam/ipam/range_allocator.go`): allocates each node's pod CIDRs from the cluster's.

use std::{collections::BTreeSet, net::IpAddr};

use api_client::{Delta, Key, Patch};
use api_types::{
    ApiObject, Cidr, Json, List,
    core::{Node, NodeSpec},
};
use ipnet::IpNet;
use serde_json::json;
use time::OffsetDateTime;

use super::NodeOptions;
use crate::runner::{Controller, Event, Plan, Planned, Step, View, Watch, Write};

#[derive(Debug, thiserror::Error)]
#[error("no pod addresses are left for a node")]
struct RangeExhausted;

#[derive(Debug, thiserror::Error)]
pub enum CidrError {
    #[error("allocating node CIDRs needs one cluster CIDR, or one for each address family")]
    Families,
    #[error("the cluster CIDR {0:?} is not a CIDR")]
    ClusterRange(String),
    #[error("the service range {0:?} is not a CIDR")]
    ServiceRange(String),
    #[error("node CIDRs of size /{size} do not fit into the cluster CIDR {range}")]
    MaskSize { range: IpNet, size: u8 },
}

pub struct NodeIpam {
    /// The cluster's ranges, one for each address family, with the prefix length of a node's CIDR.
    ranges: Vec<(IpNet, u8)>,
    /// The service CIDRs.
    reserved: BTreeSet<IpNet>,
}

impl NodeIpam {
    pub fn new(ranges: &[String], options: &NodeOptions) -> Result<Self, CidrError> {
        let read = |text: &String| {
            let range = parse(text).ok_or_else(|| CidrError::ClusterRange(text.clone()))?;
            let size = if range.addr().is_ipv4() { options.cidr_mask_size_ipv4 } else { options.cidr_mask_size_ipv6 };
            let fits = (range.prefix_len()..=range.max_prefix_len()).contains(&size);
            if fits { Ok((range, size)) } else { Err(CidrError::MaskSize { range, size }) }
        };
        let ranges = ranges.iter().map(read).collect::<Result<Vec<_>, _>>()?;
        match ranges[..] {
            [_] => {}
            [(one, _), (other, _)] if one.addr().is_ipv4() != other.addr().is_ipv4() => {}
            _ => return Err(CidrError::Families),
        }
        let reserved =
            options.service_cidrs.iter().map(|text| parse(text).ok_or(CidrError::ServiceRange(text.clone())));
        Ok(Self { ranges, reserved: reserved.collect::<Result<_, _>>()? })
    }
}

fn parse(text: &str) -> Option<IpNet> {
    text.trim().parse::<IpNet>().ok().map(|net| net.trunc())
}

/// The first subnet of `range` that overlaps nothing in `used`, whose CIDRs may have other sizes.
fn next_free(range: IpNet, size: u8, used: &BTreeSet<IpNet>) -> Option<IpNet> {
    let mut subnet = IpNet::new(range.network(), size).ok()?;
    // One pass is enough, since the set is ordered by first address.
    for other in used {
        if other.contains(&subnet) || subnet.contains(other) {
            let next = match other.broadcast().max(subnet.broadcast()) {
                IpAddr::V4(last) => IpAddr::V4(last.to_bits().checked_add(1)?.into()),
                IpAddr::V6(last) => IpAddr::V6(last.to_bits().checked_add(1)?.into()),
            };
            subnet = IpNet::new(next, size).ok()?;
        }
    }
    range.contains(&subnet).then_some(subnet)
}

impl Controller for NodeIpam {
    /// All nodes share one key, so that no CIDR is allocated twice.
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::new(|delta: &Delta<Node>, _: &View| {
            // A deleted node frees a CIDR that another may be waiting for.
            let matters = delta.new.as_ref().is_none_or(|node| node.spec.pod_cidrs.is_empty());
            if matters { vec![Key::new("", "nodes")] } else { Vec::new() }
        })]
    }

    fn plan(&self, _key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let nodes = view.list::<Node>("");
        let mut used = self.reserved.clone();
        used.extend(nodes.iter().flat_map(|node| &node.spec.pod_cidrs).filter_map(Cidr::net).map(|net| net.trunc()));
        let mut plan = Plan::none();
        let mut patches = Vec::new();
        for node in nodes.iter().filter(|node| node.spec.pod_cidrs.is_empty() && !node.is_deleted()) {
            let free = self.ranges.iter().map(|(range, size)| next_free(*range, *size, &used));
            let Some(cidrs) = free.collect::<Option<Vec<_>>>() else {
                let message = format!("Node {} status is now: CIDRNotAvailable", node.name());
                plan.events.push(Event::normal(&**node, "CIDRNotAvailable", message));
                plan.fail(RangeExhausted);
                break;
            };
            used.extend(&cidrs);
            let pod_cidrs: List<Cidr> = cidrs.into_iter().map(Cidr::from).collect();
            let changes = NodeSpec { pod_cidr: pod_cidrs[0].clone(), pod_cidrs, ..NodeSpec::default() };
            patches.push(Write::patch(&**node, Patch::Strategic(json!({"spec": changes.to_json()}))));
        }
        plan.steps.push(Step::Parallel(patches));
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The CIDRs that are allocated next, at most four.
    fn next(range: &str, size: u8, used: &[&str]) -> Vec<String> {
        let mut used: BTreeSet<_> = used.iter().map(|subnet| parse(subnet).unwrap()).collect();
        let subnets =
            std::iter::from_fn(|| next_free(parse(range).unwrap(), size, &used).filter(|subnet| used.insert(*subnet)));
        subnets.take(4).map(|subnet| subnet.to_string()).collect()
    }

    #[test]
    fn a_cidr_is_allocated_once() {
        assert_eq!(next("10.244.0.0/22", 24, &["10.244.1.0/24"]), ["10.244.0.0/24", "10.244.2.0/24", "10.244.3.0/24"]);
        assert_eq!(next("fd00::/63", 64, &["10.0.0.0/8", "fd00::/64"]), ["fd00:0:0:1::/64"]);
        assert_eq!(next("255.255.255.7/24", 24, &[]), ["255.255.255.0/24"]);
    }

    #[test]
    fn cidrs_of_other_sizes_are_not_overlapped() {
        assert_eq!(next("10.0.0.0/23", 25, &["10.0.0.0/24"]), ["10.0.1.0/25", "10.0.1.128/25"]);
        assert_eq!(next("10.0.0.0/22", 24, &["10.0.0.64/26", "10.0.0.128/26", "10.0.2.0/23"]), ["10.0.1.0/24"]);
        assert!(next("10.0.0.0/22", 24, &["10.0.0.0/8"]).is_empty());
    }

    #[test]
    fn impossible_ranges_are_refused() {
        let new = |ranges: &str| {
            let ranges: Vec<_> = ranges.split_terminator(',').map(str::to_owned).collect();
            NodeIpam::new(&ranges, &NodeOptions::default()).map(drop)
        };
        assert!(new("10.0.0.0/16,fd00::/48").is_ok());
        assert!(matches!(new("10.0.0.0/28"), Err(CidrError::MaskSize { .. })));
        assert!(matches!(new("x/8"), Err(CidrError::ClusterRange(_))));
        assert!([new(""), new("10.0.0.0/16,10.1.0.0/16")].iter().all(|new| matches!(new, Err(CidrError::Families))));
    }
}
