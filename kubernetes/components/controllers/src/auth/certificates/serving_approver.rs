//! Approves kubelet serving certificates for a node's own name and addresses. kube-controller-manager leaves that to
//! the administrator, so this controller is disabled by default.
//!
//! A node chooses its name and reports its addresses itself, and the signing CA is the one that pods trust for the API
//! server. So a name or address is approved only if it is not known to belong to something else. An annotation tells
//! the kubelet which ones are disputed, so that it can ask for a certificate without them.

use std::{net::IpAddr, sync::Arc};

use api_client::{Delta, Key};
use api_types::{
    ApiObject, Cidr,
    certificates::CertificateSigningRequest,
    core::{Endpoints, Node},
    networking::ServiceCIDR,
};
use ipnet::IpNet;
use time::OffsetDateTime;

use super::{
    CertificateOptions,
    approver::{approve, pending_keys, withhold},
    request::{NODE_SERVING, NODES_GROUP, is_pending, node_name, validate},
};
use crate::runner::{Controller, Plan, Planned, View, Watch, Write};

/// The names and addresses for which a request is withheld, separated by commas.
const DISPUTED: &str = "rudder.io/disputed-names";
/// Bounds the work for one request. A kubelet asks for its name and two addresses.
const DISPUTED_MAX: usize = 8;
/// The name that a kubelet asks for if all its own are disputed. No node or host can have it.
const NO_NAME: &str = "_no-name.kubelet.invalid";

pub struct ServingApprover {
    pub options: CertificateOptions,
    pub cluster_cidrs: Vec<String>,
}

/// Why a valid request is not approved.
#[derive(Debug, thiserror::Error)]
enum Withheld {
    #[error("the requester is not the node that the subject names")]
    OtherRequester,
    #[error("the service ranges or the API server's addresses are not known yet")]
    ClusterUnknown,
    #[error("the DNS name {name:?} {cause}")]
    Name { name: String, cause: &'static str },
    #[error("the address {address} {cause}")]
    Address { address: IpAddr, cause: &'static str },
}

impl Controller for ServingApprover {
    fn watches(&self) -> Vec<Watch> {
        let pending_if =
            |condition: bool, view: &View| if condition { pending_keys(view, NODE_SERVING) } else { vec![] };
        vec![
            Watch::each::<CertificateSigningRequest>(),
            // A request may come before its node has reported addresses, or while another node still has one of them.
            Watch::new(move |delta: &Delta<Node>, view: &View| {
                let [old, new] = [&delta.old, &delta.new].map(|node| node.as_ref().map(|node| &node.status.addresses));
                pending_if(old != new, view)
            }),
            Watch::new(|_: &Delta<ServiceCIDR>, view: &View| pending_keys(view, NODE_SERVING)),
            Watch::new(move |delta: &Delta<Endpoints>, view: &View| {
                pending_if((delta.object().namespace(), delta.object().name()) == ("default", "kubernetes"), view)
            }),
        ]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let csr = view.by_key::<CertificateSigningRequest>(key);
        let Some(csr) = csr.filter(|csr| is_pending(csr, NODE_SERVING)) else { return Ok(Plan::none()) };
        let request = match validate(&csr) {
            Ok(request) => request,
            Err(cause) => return Ok(withhold(&csr, &cause, view)),
        };
        let is_own = request.subject.common_name == csr.spec.username
            && csr.spec.groups.iter().any(|group| group == NODES_GROUP);
        let Some(name) = node_name(&request).filter(|_| is_own) else {
            return Ok(withhold(&csr, &Withheld::OtherRequester, view));
        };
        // The kubelet sends its request while it registers, so a missing Node is no cause for a warning.
        let Some(node) = view.get::<Node>("", name).filter(|node| !node.status.addresses.is_empty()) else {
            return Ok(Plan::none());
        };
        let cluster = match Cluster::read(self, view, node) {
            Ok(cluster) => cluster,
            Err(cause) => return Ok(withhold(&csr, &cause, view)),
        };
        let names = request.alt_names.dns_names.iter().map(|name| (name.clone(), cluster.check_name(name)));
        let addresses = request.alt_names.addresses.iter().map(|ip| (ip.to_string(), cluster.check_address(*ip)));
        let (disputed, causes): (Vec<_>, Vec<_>) = names
            .chain(addresses)
            .filter_map(|(host, checked)| Some((host, checked.err()?)))
            .take(DISPUTED_MAX)
            .unzip();
        let Some(cause) = causes.first() else {
            return Ok(approve(&csr, "Auto approving kubelet serving certificate for the node's own addresses.", now));
        };
        let mut plan = withhold(&csr, cause, view);
        let disputed = disputed.join(",");
        if csr.annotation(DISPUTED) != Some(&disputed) {
            let mut annotated = (*csr).clone();
            annotated.metadata.annotations.insert(DISPUTED, disputed);
            plan.write(Write::update_status(annotated));
        }
        Ok(plan)
    }
}

/// The requesting node, and the names and addresses that belong to other parts of the cluster.
struct Cluster<'a> {
    node: Arc<Node>,
    others: Vec<Arc<Node>>,
    domain: &'a str,
    api_server_hosts: Vec<String>,
    service_ranges: Vec<IpNet>,
    pod_ranges: Vec<IpNet>,
}

impl<'a> Cluster<'a> {
    /// Fails while the service ranges or the API server's addresses are unknown, since nothing could be excluded.
    fn read(approver: &'a ServingApprover, view: &View, node: Arc<Node>) -> Result<Self, Withheld> {
        let options = &approver.options;
        let mut nodes = view.list::<Node>("");
        let pod_ranges = ranges(&approver.cluster_cidrs, nodes.iter().flat_map(|node| &node.spec.pod_cidrs));
        let service_cidrs = view.list::<ServiceCIDR>("");
        let service_ranges = ranges(&options.service_cidrs, service_cidrs.iter().flat_map(|cidr| &cidr.spec.cidrs));
        let mut api_server_hosts = options.api_server_hosts.clone();
        let endpoints = view.get::<Endpoints>("default", "kubernetes");
        for subset in endpoints.iter().flat_map(|endpoints| &endpoints.subsets) {
            let addresses = subset.addresses.iter().chain(&subset.not_ready_addresses);
            api_server_hosts.extend(addresses.map(|address| address.ip.to_string()));
        }
        if service_ranges.is_empty() || api_server_hosts.is_empty() {
            return Err(Withheld::ClusterUnknown);
        }
        nodes.retain(|other| other.name() != node.name());
        let domain = options.cluster_domain.trim_matches('.');
        Ok(Self { node, others: nodes, domain, api_server_hosts, service_ranges, pod_ranges })
    }

    fn check_name(&self, name: &str) -> Result<(), Withheld> {
        let labels: Vec<&str> = name.split('.').collect();
        let is_in = |domain: &str| format!(".{name}").ends_with(&format!(".{}", domain.to_ascii_lowercase()));
        let is_listed = |host: &str| match host.trim_end_matches('.').strip_prefix("*.") {
            Some(domain) => name.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
            None => host.trim_end_matches('.').eq_ignore_ascii_case(name),
        };
        let cause = match () {
            () if name == NO_NAME => return Ok(()),
            () if name != self.node.name() => "is not the node's name",
            () if labels.contains(&"localhost") => "is a loopback name",
            () if labels[0] == "kubernetes" || self.api_server_hosts.iter().any(|host| is_listed(host)) => {
                "is a name of the API server"
            }
            () if labels[1..].contains(&"svc") || is_in(self.domain) => "is a name of the cluster's DNS",
            () if self.others.iter().any(|other| reported_hosts(other).any(is_listed)) => "belongs to another node",
            // Some clients compare an address with DNS names too.
            () => return name.parse().map_or(Ok(()), |address| self.check_address(address)),
        };
        Err(Withheld::Name { name: name.to_owned(), cause })
    }

    fn check_address(&self, address: IpAddr) -> Result<(), Withheld> {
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
            () if self.others.iter().any(|other| is_same(other.name()) || reported_hosts(other).any(is_same)) => {
                "belongs to another node"
            }
            () if !reported_hosts(&self.node).any(is_same) => "is not among the node's addresses",
            () => return Ok(()),
        };
        Err(Withheld::Address { address, cause })
    }
}

fn ranges<'a>(configured: &'a [String], stored: impl Iterator<Item = &'a Cidr>) -> Vec<IpNet> {
    let all = configured.iter().map(String::as_str).chain(stored.map(Cidr::as_str));
    all.filter_map(|range| range.trim().parse().ok()).collect()
}

/// The names and addresses in a node's status.
fn reported_hosts(node: &Node) -> impl Iterator<Item = &str> {
    node.status.addresses.iter().map(|address| address.address.as_str())
}
