//! Each node gets a part of the cluster's pod addresses (`nodeipam/ipam/range_allocator.go`).

use std::{collections::BTreeSet, net::IpAddr};

use api_client::{Key, Patch, resource::NODES};
use ipnet::IpNet;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::NodeOptions;
use crate::{Controller, Event, Plan, Planned, Step, View, Watch, Write};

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

pub struct PodCidrs {
    /// The cluster's ranges, one for each address family, with the prefix length of a node's part.
    ranges: Vec<(IpNet, u8)>,
    reserved: BTreeSet<IpNet>,
}

impl PodCidrs {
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

/// The first part of `range` that overlaps nothing in `taken`, whose parts may have been given out with other sizes.
fn free(range: IpNet, size: u8, taken: &BTreeSet<IpNet>) -> Option<IpNet> {
    let mut part = IpNet::new(range.network(), size).ok()?;
    // One pass is enough, since the set is ordered by first address.
    for other in taken {
        if other.contains(&part) || part.contains(other) {
            let next = match other.broadcast().max(part.broadcast()) {
                IpAddr::V4(last) => IpAddr::V4(last.to_bits().checked_add(1)?.into()),
                IpAddr::V6(last) => IpAddr::V6(last.to_bits().checked_add(1)?.into()),
            };
            part = IpNet::new(next, size).ok()?;
        }
    }
    range.contains(&part).then_some(part)
}

impl Controller for PodCidrs {
    /// One plan for all nodes, so that no two get the same part.
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::new(&NODES, |change, _| {
            // A deleted node frees a part that another may be waiting for.
            let matters = change.new.as_ref().is_none_or(|node| parts(node).is_empty());
            if matters { vec![Key::new("", "nodes")] } else { Vec::new() }
        })]
    }

    fn plan(&self, _key: &Key, view: &dyn View, _now: OffsetDateTime) -> Planned {
        let nodes = view.list(&NODES, "");
        let mut taken = self.reserved.clone();
        taken.extend(nodes.iter().flat_map(|node| parts(node)).filter_map(|part| parse(part.as_str()?)));
        let mut plan = Plan::none();
        let mut writes = Vec::new();
        for node in nodes.iter().filter(|node| parts(node).is_empty() && !node.is_deleted()) {
            let own: Option<Vec<_>> = self.ranges.iter().map(|(range, size)| free(*range, *size, &taken)).collect();
            let Some(own) = own else {
                let text = format!("Node {} status is now: CIDRNotAvailable", node.name());
                plan.events.push(Event::normal(node, "CIDRNotAvailable", text));
                plan.error = Some("no pod addresses are left for a node".into());
                break;
            };
            taken.extend(&own);
            let own: Vec<String> = own.iter().map(IpNet::to_string).collect();
            let patch = Patch::Strategic(json!({"spec": {"podCIDR": own[0], "podCIDRs": own}}));
            writes.push(Write::patch(&NODES, node, patch));
        }
        plan.steps.push(Step::Together(writes));
        Ok(plan)
    }
}

fn parts(node: &Object) -> &[Value] {
    node.items("/spec/podCIDRs")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The parts that are given out next, at most four.
    fn next(range: &str, size: u8, taken: &[&str]) -> Vec<String> {
        let mut taken: BTreeSet<_> = taken.iter().map(|part| parse(part).unwrap()).collect();
        let parts = std::iter::from_fn(|| free(parse(range).unwrap(), size, &taken).filter(|part| taken.insert(*part)));
        parts.take(4).map(|part| part.to_string()).collect()
    }

    #[test]
    fn parts_are_given_out_once() {
        assert_eq!(next("10.244.0.0/22", 24, &["10.244.1.0/24"]), ["10.244.0.0/24", "10.244.2.0/24", "10.244.3.0/24"]);
        assert_eq!(next("fd00::/63", 64, &["10.0.0.0/8", "fd00::/64"]), ["fd00:0:0:1::/64"]);
        assert_eq!(next("255.255.255.7/24", 24, &[]), ["255.255.255.0/24"]);
    }

    #[test]
    fn parts_of_other_sizes_are_not_overlapped() {
        assert_eq!(next("10.0.0.0/23", 25, &["10.0.0.0/24"]), ["10.0.1.0/25", "10.0.1.128/25"]);
        assert_eq!(next("10.0.0.0/22", 24, &["10.0.0.64/26", "10.0.0.128/26", "10.0.2.0/23"]), ["10.0.1.0/24"]);
        assert!(next("10.0.0.0/22", 24, &["10.0.0.0/8"]).is_empty());
    }

    #[test]
    fn impossible_ranges_are_refused() {
        let new = |ranges: &str| {
            let ranges: Vec<_> = ranges.split_terminator(',').map(str::to_owned).collect();
            PodCidrs::new(&ranges, &NodeOptions::default()).map(drop)
        };
        assert!(new("10.0.0.0/16,fd00::/48").is_ok());
        assert!(matches!(new("10.0.0.0/28"), Err(CidrError::MaskSize { .. })));
        assert!(matches!(new("x/8"), Err(CidrError::ClusterRange(_))));
        assert!([new(""), new("10.0.0.0/16,10.1.0.0/16")].iter().all(|new| matches!(new, Err(CidrError::Families))));
    }
}
