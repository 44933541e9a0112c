//! Approves kubelet serving certificates for a node's own name and addresses. kube-controller-manager leaves that to the
//! administrator, so this controller runs on request only.
//!
//! A node chooses its name and writes its addresses itself, and the signing authority is the one that pods trust for the
//! API server. So a claim counts only if the name or address is not known to belong to something else.

use std::{net::IpAddr, sync::Arc};

use api_client::{
    Key,
    resource::{CERTIFICATE_SIGNING_REQUESTS, ENDPOINTS, NODES, SERVICE_CIDRS},
};
use ipnet::IpNet;
use schema::{Object, ObjectExt};
use time::OffsetDateTime;

use super::{
    CertificateOptions,
    approve::{approve, pending, withhold},
    request::{NODE_SERVING, NODES_GROUP, checked, is_pending, node_name},
};
use crate::{Controller, Plan, Planned, View, Watch};

pub struct ServingApprover {
    pub options: CertificateOptions,
    pub cluster_cidrs: Vec<String>,
}

impl Controller for ServingApprover {
    fn watches(&self) -> Vec<Watch> {
        let api_server = Key::new("default", "kubernetes");
        vec![
            Watch::each(&CERTIFICATE_SIGNING_REQUESTS),
            // A node may ask before it has reported its addresses, or while another node still has one of them.
            Watch::new(&NODES, |change, view| {
                let [old, new] = [&change.old, &change.new].map(|node| node.as_ref().map(|node| claims(node)));
                if old == new { Vec::new() } else { pending(view, NODE_SERVING) }
            }),
            Watch::new(&SERVICE_CIDRS, |_, view| pending(view, NODE_SERVING)),
            Watch::new(
                &ENDPOINTS,
                move |change, view| {
                    if change.key() == api_server { pending(view, NODE_SERVING) } else { Vec::new() }
                },
            ),
        ]
    }

    fn plan(&self, key: &Key, view: &dyn View, now: OffsetDateTime) -> Planned {
        let object = view.get(&CERTIFICATE_SIGNING_REQUESTS, "", &key.name);
        let Some(object) = object.filter(|object| is_pending(object, NODE_SERVING)) else { return Ok(Plan::none()) };
        let request = match checked(&object) {
            Ok(request) => request,
            Err(cause) => return Ok(withhold(&object, &cause, view)),
        };
        let is_own = request.subject.common_name == object.text("/spec/username")
            && object.items("/spec/groups").iter().any(|group| group == NODES_GROUP);
        let Some(name) = node_name(&request).filter(|_| is_own) else {
            return Ok(withhold(&object, "the requester is not the node that the subject names", view));
        };
        // The kubelet asks while it registers, so waiting for its Node is no cause for a warning.
        let Some(node) = view.get(&NODES, "", name).filter(|node| !claims(node).is_empty()) else {
            return Ok(Plan::none());
        };
        let judged = Cluster::read(self, view, node).and_then(|cluster| {
            request.alt_names.dns_names.iter().try_for_each(|name| cluster.check_name(name))?;
            request.alt_names.addresses.iter().try_for_each(|address| cluster.check_address(*address))
        });
        Ok(match judged {
            Ok(()) => approve(&object, "Auto approving kubelet serving certificate for the node's own addresses.", now),
            Err(cause) => withhold(&object, &cause, view),
        })
    }
}

/// Who has which names and addresses, from the point of view of the node that asks.
struct Cluster<'a> {
    node: Arc<Object>,
    others: Vec<Arc<Object>>,
    domain: &'a str,
    api_server_hosts: Vec<String>,
    service_ranges: Vec<IpNet>,
    pod_ranges: Vec<IpNet>,
}

impl<'a> Cluster<'a> {
    /// Fails while the service ranges or the API server's addresses are unknown, since nothing could be excluded.
    fn read(approver: &'a ServingApprover, view: &dyn View, node: Arc<Object>) -> Result<Self, String> {
        let options = &approver.options;
        let ranges = |given: &[String], objects: &[Arc<Object>], pointer: &str| -> Vec<IpNet> {
            let stored = objects.iter().flat_map(|object| object.items(pointer)).filter_map(|range| range.as_str());
            given.iter().map(String::as_str).chain(stored).filter_map(|range| range.trim().parse().ok()).collect()
        };
        let mut nodes = view.list(&NODES, "");
        let pod_ranges = ranges(&approver.cluster_cidrs, &nodes, "/spec/podCIDRs");
        let service_ranges = ranges(&options.service_cidrs, &view.list(&SERVICE_CIDRS, ""), "/spec/cidrs");
        let mut api_server_hosts = options.api_server_hosts.clone();
        let endpoints = view.get(&ENDPOINTS, "default", "kubernetes");
        for subset in endpoints.iter().flat_map(|endpoints| endpoints.items("/subsets")) {
            let addresses = subset.items("/addresses").iter().chain(subset.items("/notReadyAddresses"));
            api_server_hosts.extend(addresses.map(|address| address.text("/ip").to_owned()));
        }
        if service_ranges.is_empty() || api_server_hosts.is_empty() {
            return Err("the service ranges or the API server's addresses are not known yet".into());
        }
        nodes.retain(|other| other.name() != node.name());
        let domain = options.cluster_domain.trim_matches('.');
        Ok(Self { node, others: nodes, domain, api_server_hosts, service_ranges, pod_ranges })
    }

    fn check_name(&self, name: &str) -> Result<(), String> {
        let labels: Vec<&str> = name.split('.').collect();
        let is_in = |domain: &str| format!(".{name}").ends_with(&format!(".{}", domain.to_ascii_lowercase()));
        let is_listed = |host: &str| match host.trim_end_matches('.').strip_prefix("*.") {
            Some(domain) => name.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
            None => host.trim_end_matches('.').eq_ignore_ascii_case(name),
        };
        let cause = match () {
            () if name != self.node.name() => "is not the node's name",
            () if labels.contains(&"localhost") => "is a loopback name",
            () if labels[0] == "kubernetes" || self.api_server_hosts.iter().any(|host| is_listed(host)) => {
                "is a name of the API server"
            }
            () if labels[1..].contains(&"svc") || is_in(self.domain) => "is a name of the cluster's DNS",
            () if self.others.iter().any(|other| claims(other).into_iter().any(is_listed)) => "belongs to another node",
            // Some clients compare an address with DNS names too.
            () => return name.parse().map_or(Ok(()), |address| self.check_address(address)),
        };
        Err(format!("the DNS name {name:?} {cause}"))
    }

    fn check_address(&self, address: IpAddr) -> Result<(), String> {
        let is_same = |text: &str| text.parse().is_ok_and(|other: IpAddr| other.to_canonical() == address);
        let is_in = |ranges: &[IpNet]| ranges.iter().any(|range| range.contains(&address));
        let is_local = match address {
            IpAddr::V4(address) => address.is_link_local() || address.is_broadcast() || address.octets()[0] == 0,
            IpAddr::V6(address) => address.is_unicast_link_local() || address.is_unspecified(),
        };
        let cause = match () {
            () if is_local || address.is_loopback() || address.is_multicast() => "is not a global unicast address",
            () if is_in(&self.service_ranges) => "is in a service range",
            () if is_in(&self.pod_ranges) => "is in a pod range",
            () if self.api_server_hosts.iter().any(|host| is_same(host)) => "belongs to the API server",
            () if self.others.iter().any(|other| is_same(other.name()) || claims(other).into_iter().any(is_same)) => {
                "belongs to another node"
            }
            () if !claims(&self.node).into_iter().any(is_same) => "is not among the node's addresses",
            () => return Ok(()),
        };
        Err(format!("the address {address} {cause}"))
    }
}

/// The names and addresses in a node's status.
fn claims(node: &Object) -> Vec<&str> {
    node.items("/status/addresses").iter().map(|address| address.text("/address")).collect()
}
