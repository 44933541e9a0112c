//! The Endpoints of Services that select pods (`endpoint/endpoints_controller.go`).

use std::{collections::HashSet, net::IpAddr, sync::Arc};

use api_client::{Delta, Key};
use api_types::{
    ApiObject, Json, List, Str,
    core::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, IPFamily, Pod, Service, ServicePort},
    meta::ObjectMeta,
};
use time::OffsetDateTime;

use super::{
    LEADER_ANNOTATION, TRIGGER_TIME_ANNOTATION,
    service::{
        endpoint_pods, group_by_ports, has_selector, hostname, inherited_labels, is_headless, node_name, or_tcp,
        pod_addresses, services_to_update, target_ref, trigger_time,
    },
};
use crate::runner::{Controller, Event, LIVE_OBJECT_COST, Plan, Planned, View, Watch, Write};

const MANAGED_BY_LABEL: &str = "endpoints.kubernetes.io/managed-by";
const CONTROLLER_NAME: &str = "endpoint-controller";
const OVER_CAPACITY_ANNOTATION: &str = "endpoints.kubernetes.io/over-capacity";
const ADDRESSES_MAX: usize = 1000;

pub struct EndpointsController;

impl Controller for EndpointsController {
    fn watches(&self) -> Vec<Watch> {
        // A user may create Endpoints before their Service, so only this controller's own count as leftovers.
        let endpoints = Watch::new(|delta: &Delta<Endpoints>, view: &View| {
            let key = delta.key();
            let is_managed = delta.object().label(MANAGED_BY_LABEL) == Some(CONTROLLER_NAME);
            if is_managed || view.by_key::<Service>(&key).is_some() { vec![key] } else { Vec::new() }
        });
        vec![Watch::each::<Service>(), Watch::new(services_to_update), endpoints]
    }

    fn batches_updates(&self) -> bool {
        true
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let current = view.by_key::<Endpoints>(key);
        let Some(service) = view.by_key::<Service>(key) else {
            let leftover = current.filter(|endpoints| endpoints.annotation(LEADER_ANNOTATION).is_none());
            return Ok(leftover.map_or_else(Plan::none, |endpoints| Write::delete(&*endpoints).into()));
        };
        if !has_selector(&service) {
            return Ok(Plan::none());
        }

        let mut next = current.as_deref().cloned().unwrap_or_else(|| Endpoints {
            metadata: ObjectMeta::named(&key.namespace, &key.name),
            ..Endpoints::default()
        });
        next.metadata.labels = inherited_labels(&service);
        next.metadata.labels.insert(MANAGED_BY_LABEL, CONTROLLER_NAME);
        let pods = endpoint_pods(&service, view);
        next.subsets = subsets(&service, &pods);
        if truncate(&mut next.subsets) {
            next.metadata.annotations.insert(OVER_CAPACITY_ANNOTATION, "truncated");
        } else {
            next.metadata.annotations.remove(OVER_CAPACITY_ANNOTATION);
        }
        if current.as_deref() == Some(&next) {
            return Ok(Plan::none());
        }
        let published: HashSet<_> = current.iter().flat_map(|current| targets(current)).collect();
        let changed = targets(&next).filter(|target| !published.contains(target));
        let changed: Vec<Str> = changed.map(|(uid, _)| uid.clone()).collect();
        match trigger_time(&service, &pods, &changed, current.is_none()) {
            Some(time) => next.metadata.annotations.insert(TRIGGER_TIME_ANNOTATION, time.to_string()),
            None => next.metadata.annotations.remove(TRIGGER_TIME_ANNOTATION),
        };
        Ok(match &current {
            Some(_) => {
                // Each change rewrites all addresses.
                view.add_cost(pods.len().min(ADDRESSES_MAX) * LIVE_OBJECT_COST);
                let failed =
                    Event::warning(&next, "FailedToUpdateEndpoint", format!("Failed to update endpoint {key}: "));
                Write::update(next).on_failure(failed).into()
            }
            None => {
                let message = format!("Failed to create endpoint for service {key}: ");
                let failed = Event::warning(&next, "FailedToCreateEndpoint", message);
                Write::create(next).on_failure(failed).into()
            }
        })
    }
}

/// The uid of each address's pod, and whether the address is ready.
fn targets(endpoints: &Endpoints) -> impl Iterator<Item = (&Str, bool)> {
    let lists =
        endpoints.subsets.iter().flat_map(|subset| [(&subset.addresses, true), (&subset.not_ready_addresses, false)]);
    lists.flat_map(|(list, is_ready)| {
        list.iter().filter_map(move |address| Some((&address.target_ref.as_ref()?.uid, is_ready)))
    })
}

/// One subset for each set of ports. Subsets and ports are ordered by the ports' JSON text, and addresses by IP.
fn subsets(service: &Service, pods: &[Arc<Pod>]) -> List<EndpointSubset> {
    let publishes_not_ready = service.spec.publish_not_ready_addresses;
    let is_ipv6 = service.spec.ip_families.first() == Some(&IPFamily::IPv6);
    let needs_no_port = service.spec.ports.is_empty() && is_headless(service);
    let mut subsets = Vec::new();
    for group in group_by_ports(service, pods).into_iter().filter(|group| needs_no_port || !group.ports.is_empty()) {
        let published = group.pods.into_iter().filter(|pod| publishes_not_ready || !pod.is_deleted());
        let mut published: Vec<(IpAddr, &Pod)> =
            published.filter_map(|pod| Some((pod_addresses(pod).find(|ip| ip.is_ipv6() == is_ipv6)?, pod))).collect();
        if published.is_empty() {
            continue;
        }
        published.sort_by_key(|(ip, _)| *ip);
        let addresses = |ready: bool| {
            let pods = published.iter().filter(|(_, pod)| (publishes_not_ready || pod.is_ready()) == ready);
            // One address more than can stay is enough for `truncate` to notice the excess.
            pods.take(ADDRESSES_MAX + 1).map(|(ip, pod)| endpoint_address(service, pod, *ip)).collect()
        };
        let mut ports: List<_> = group.ports.into_iter().map(|(port, target)| endpoint_port(port, target)).collect();
        sort_by_text(&mut ports, |port| port);
        let not_ready_addresses = addresses(false);
        let addresses = addresses(true);
        subsets.push(EndpointSubset { addresses, not_ready_addresses, ports, ..EndpointSubset::default() });
    }
    sort_by_text(&mut subsets, |subset| &subset.ports);
    subsets.into()
}

/// Stored Endpoints have this order. Another one would rewrite them all after an upgrade.
fn sort_by_text<T, J: Json>(items: &mut [T], part: fn(&T) -> &J) {
    if items.len() > 1 {
        items.sort_by_cached_key(|item| part(item).to_json().to_string());
    }
}

/// Drops the addresses beyond [`ADDRESSES_MAX`], those that are not ready first. Returns whether there were any.
fn truncate(subsets: &mut Vec<EndpointSubset>) -> bool {
    let total: usize = subsets.iter().map(|subset| subset.addresses.len() + subset.not_ready_addresses.len()).sum();
    if total <= ADDRESSES_MAX {
        return false;
    }
    let mut capacity = ADDRESSES_MAX;
    let (ready, not_ready): (Vec<_>, Vec<_>) =
        subsets.iter_mut().map(|subset| (&mut subset.addresses, &mut subset.not_ready_addresses)).unzip();
    for lists in [ready, not_ready] {
        let mut left: usize = lists.iter().map(|list| list.len()).sum();
        for list in lists {
            let share = (list.len() * capacity).div_ceil(left.max(1));
            left -= list.len();
            list.truncate(share);
            capacity -= list.len();
        }
    }
    // The API server rejects a subset without addresses.
    subsets.retain(|subset| !subset.addresses.is_empty() || !subset.not_ready_addresses.is_empty());
    true
}

fn endpoint_address(service: &Service, pod: &Pod, ip: IpAddr) -> EndpointAddress {
    EndpointAddress {
        ip: ip.into(),
        hostname: hostname(service, pod).unwrap_or_default(),
        node_name: node_name(pod),
        target_ref: Some(target_ref(pod)),
        ..EndpointAddress::default()
    }
}

fn endpoint_port(port: &ServicePort, target: i32) -> EndpointPort {
    EndpointPort {
        name: port.name.clone(),
        port: target,
        protocol: or_tcp(&port.protocol),
        app_protocol: port.app_protocol.clone().filter(|protocol| !protocol.is_empty()),
        ..EndpointPort::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_prefers_ready_addresses_and_leaves_no_subset_empty() {
        let subset = |ready, not_ready| EndpointSubset {
            addresses: vec![EndpointAddress::default(); ready].into(),
            not_ready_addresses: vec![EndpointAddress::default(); not_ready].into(),
            ..EndpointSubset::default()
        };
        let truncated = |mut subsets: Vec<EndpointSubset>| truncate(&mut subsets).then_some(subsets);
        assert_eq!(truncated(vec![subset(600, 400)]), None);
        assert_eq!(truncated(vec![subset(1000, 0), subset(0, 1)]).unwrap(), [subset(1000, 0)]);
        assert_eq!(truncated(vec![subset(1000, 5), subset(250, 0)]).unwrap(), [subset(800, 0), subset(200, 0)]);
        assert_eq!(truncated(vec![subset(600, 300), subset(300, 300)]).unwrap(), [subset(600, 50), subset(300, 50)]);
    }
}
