//! Zone hints for Services with `service.kubernetes.io/topology-mode: Auto` (`endpointslice/topologycache`). Each zone
//! gets a share of the endpoints in proportion to its allocatable CPU.
//!
//! Upstream keeps the hints of slices that it does not write anyway. Here the hints depend only on the nodes and the
//! endpoints.

use std::{collections::BTreeMap, sync::Arc};

use api_client::{Delta, Key};
use api_types::{
    ApiObject, Str,
    core::{Node, NodeConditionType, Service},
    discovery::{AddressType, Endpoint, EndpointHints, ForZone},
};
use parking_lot::Mutex;

use crate::runner::{Event, View, Watch};

/// The deprecated annotation takes precedence.
const ANNOTATIONS: [&str; 2] = ["service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode"];
const AUTO: &str = "Auto";
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
const CONTROL_PLANE_LABELS: [&str; 2] = ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
/// The most traffic that an endpoint may get, relative to an even distribution.
const MAX_OVERLOAD: f64 = 1.2;

/// Why a Service gets no hints.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoHints {
    #[error("Insufficient Node information: allocatable CPU or zone not specified on one or more nodes")]
    NodeInformation,
    #[error("Nodes only ready in one zone")]
    OneZone,
    #[error("Insufficient number of endpoints ({endpoints} endpoints, {zones} zones)")]
    TooFewEndpoints { endpoints: usize, zones: usize },
    #[error(
        "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold \
         ({endpoints} endpoints, {zones} zones)"
    )]
    Overload { endpoints: usize, zones: usize },
    #[error("One or more endpoints do not have a zone specified")]
    EndpointWithoutZone,
}

pub fn is_auto(service: &Service) -> bool {
    matches!(ANNOTATIONS.into_iter().find_map(|name| service.annotation(name)), Some(AUTO | "auto"))
}

pub fn zone(node: &Node) -> Option<&Str> {
    node.labels().get(ZONE_LABEL).filter(|zone| !zone.is_empty())
}

/// The node's allocatable CPU in thousandths, if it counts for its zone's share.
fn weight(node: &Node) -> Option<i64> {
    let counts = node.status.conditions.is_true(NodeConditionType::Ready)
        && CONTROL_PLANE_LABELS.into_iter().all(|label| node.label(label).is_none());
    counts.then(|| node.status.allocatable.amount("cpu").milli_value())
}

/// The key whose plan queues [`services_to_rebalance`]. No Service has it, because Services have a namespace.
pub fn rebalance_key() -> Key {
    Key::new("", "zones")
}

/// The Services whose hints a change of a node may affect.
pub fn services_to_rebalance(view: &View) -> Vec<Key> {
    view.by_index::<Service>(services_by_mode, AUTO).iter().map(|service| Key::from_object(&**service)).collect()
}

#[inline(never)]
fn services_by_mode(service: &Service) -> Vec<Str> {
    if is_auto(service) { vec![AUTO.into()] } else { Vec::new() }
}

/// The allocatable CPU of each zone. It is summed when first needed, and again after a node's share has changed.
#[derive(Clone, Default)]
pub struct Topology(Arc<Mutex<Option<Result<BTreeMap<Str, f64>, NoHints>>>>);

impl Topology {
    pub fn watch(&self) -> Watch {
        let topology = self.clone();
        Watch::new(move |delta: &Delta<Node>, _: &View| {
            if let (Some(old), Some(new)) = (&delta.old, &delta.new)
                && (zone(old), weight(old)) == (zone(new), weight(new))
            {
                return Vec::new();
            }
            *topology.0.lock() = None;
            vec![rebalance_key()]
        })
    }

    /// Gives a hint to each ready endpoint, or to none. The endpoints are those of one Service and address type.
    pub fn add_hints<'a>(&self, endpoints: impl Iterator<Item = &'a mut Endpoint>, view: &View) -> Result<(), NoHints> {
        let mut ready: Vec<_> = endpoints.filter(|endpoint| endpoint.conditions.ready == Some(true)).collect();
        // In a fixed order, the same endpoints serve another zone in each sync.
        ready.sort_by(|one, other| one.addresses.cmp(&other.addresses));
        let cpu = self.0.lock().get_or_insert_with(|| cpu_by_zone(view)).clone()?;
        let wanted = wanted_by_zone(&cpu, ready.len())?;
        let zones: Option<Vec<Str>> = ready.iter().map(|endpoint| endpoint.zone.clone()).collect();
        let mut zones = zones.ok_or(NoHints::EndpointWithoutZone)?;
        rebalance(&mut zones, wanted);
        for (endpoint, name) in ready.into_iter().zip(zones) {
            let for_zones = [ForZone { name, ..ForZone::default() }].into();
            endpoint.hints = Some(EndpointHints { for_zones, ..EndpointHints::default() }.into());
        }
        Ok(())
    }
}

/// The event that reports a result of [`Topology::add_hints`].
pub fn event(service: &Service, address_type: &AddressType, result: &Result<(), NoHints>) -> Event {
    let suffix = format!("addressType: {}", address_type.as_str());
    match result {
        Ok(()) => {
            let message = format!("Topology Aware Hints has been enabled, {suffix}");
            Event::normal(service, "TopologyAwareHintsEnabled", message)
        }
        Err(cause) => Event::warning(service, "TopologyAwareHintsDisabled", format!("{cause}, {suffix}")),
    }
}

fn cpu_by_zone(view: &View) -> Result<BTreeMap<Str, f64>, NoHints> {
    let mut zones = BTreeMap::new();
    for node in view.list::<Node>("") {
        let Some(cpu) = weight(&node) else { continue };
        let zone = zone(&node).filter(|_| cpu > 0).ok_or(NoHints::NodeInformation)?;
        *zones.entry(zone.clone()).or_insert(0.0) += cpu as f64;
    }
    match zones.len() {
        0 => Err(NoHints::NodeInformation),
        1 => Err(NoHints::OneZone),
        _ => Ok(zones),
    }
}

/// How many endpoints should serve each zone: its exact share, but at least enough whole ones to avoid an overload.
fn wanted_by_zone(cpu: &BTreeMap<Str, f64>, endpoints: usize) -> Result<BTreeMap<Str, f64>, NoHints> {
    let zones = cpu.len();
    let total_cpu = cpu.values().sum::<f64>();
    if endpoints < zones {
        return Err(NoHints::TooFewEndpoints { endpoints, zones });
    }
    let share = |cpu: f64| cpu / total_cpu * endpoints as f64;
    let minimum = |cpu: f64| (share(cpu) * (1.0 / MAX_OVERLOAD)).ceil();
    if cpu.values().copied().map(minimum).sum::<f64>() > endpoints as f64 {
        return Err(NoHints::Overload { endpoints, zones });
    }
    Ok(cpu.iter().map(|(zone, cpu)| (zone.clone(), share(*cpu).max(minimum(*cpu)))).collect())
}

/// Moves hints from the zone with the largest surplus to the one with the largest shortage, while that brings both
/// closer to what they want.
fn rebalance(hints: &mut [Str], wanted: BTreeMap<Str, f64>) {
    let surplus =
        |(zone, wanted): (Str, f64)| (hints.iter().filter(|hint| **hint == zone).count() as f64 - wanted, zone);
    let mut zones: Vec<(f64, Str)> = wanted.into_iter().map(surplus).collect();
    // For each giver, how many hints are known not to be its own.
    let mut searched: BTreeMap<Str, usize> = BTreeMap::new();
    loop {
        zones.sort_by(|one, other| one.0.total_cmp(&other.0));
        let [(lowest, receiver), .., (highest, giver)] = zones.as_mut_slice() else { return };
        if highest.min(-*lowest) < 0.5 || highest.max(-*lowest) < 1.0 {
            return;
        }
        let at = searched.entry(giver.clone()).or_default();
        let Some(distance) = hints[*at..].iter().position(|hint| *hint == *giver) else { return };
        *at += distance;
        hints[*at].clone_from(receiver);
        *highest -= 1.0;
        *lowest += 1.0;
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    /// Each node is a zone with its CPUs, and each letter the zone of an endpoint. `-` is no zone.
    fn hints(nodes: &[(&str, u32)], endpoints: &str) -> Result<String, NoHints> {
        let view = nodes.iter().fold(View::fixed(), |view, (zone, cpu)| {
            let ready = json!([{"type": "Ready", "status": "True"}]);
            let status = json!({"allocatable": {"cpu": cpu.to_string()}, "conditions": ready});
            view.with(Node::from_json(&json!({"metadata": {"labels": {ZONE_LABEL: zone}}, "status": status})).unwrap())
        });
        let endpoint = |zone: char| {
            let mut endpoint = Endpoint { zone: (zone != '-').then(|| zone.to_string().into()), ..Endpoint::default() };
            endpoint.conditions.ready = Some(true);
            endpoint
        };
        let mut endpoints: Vec<Endpoint> = endpoints.chars().map(endpoint).collect();
        Topology::default().add_hints(endpoints.iter_mut(), &view)?;
        Ok(endpoints.iter().map(|endpoint| endpoint.hints.as_ref().unwrap().for_zones[0].name.as_str()).collect())
    }

    #[test]
    fn endpoints_are_shared_in_proportion_to_cpu() {
        assert_eq!(hints(&[("a", 4), ("b", 4)], "abab").unwrap(), "abab");
        assert_eq!(hints(&[("a", 4), ("b", 4)], "aaaa").unwrap(), "bbaa");
        assert_eq!(hints(&[("a", 2), ("a", 4), ("b", 2)], "aabb").unwrap(), "aaab");
        assert_eq!(hints(&[("a", 1), ("b", 1), ("c", 1)], "aaa").unwrap(), "bca");
        // Moving half an endpoint's worth would not make the load more even.
        assert_eq!(hints(&[("a", 1), ("b", 1)], "aaaabbb").unwrap(), "aaaabbb");
    }

    #[test]
    fn there_are_no_hints_where_they_could_overload_an_endpoint() {
        let two = [("a", 1), ("b", 1)];
        assert_eq!(hints(&two, "a"), Err(NoHints::TooFewEndpoints { endpoints: 1, zones: 2 }));
        assert_eq!(hints(&two, "aab"), Err(NoHints::Overload { endpoints: 3, zones: 2 }));
        assert_eq!(hints(&two, "a-"), Err(NoHints::EndpointWithoutZone));
        assert_eq!(hints(&[("a", 1), ("a", 1)], "aa"), Err(NoHints::OneZone));
        for third in [("", 1), ("c", 0)] {
            assert_eq!(hints(&[two[0], two[1], third], "abc"), Err(NoHints::NodeInformation));
        }
    }
}
