//! Follows a new connection from a pod: the Service's port, its endpoints, the policies at both ends, and DNS.

use std::{collections::HashMap, sync::Arc};

use api_client::Client;
use api_types::{
    ApiObject, BuiltIn,
    core::{DNSPolicy, Pod, Protocol, Service, ServiceInternalTrafficPolicy, ServicePort, ServiceType},
    networking::NetworkPolicy,
};
use network::policies::{Direction, dns_server_pod};

use super::{
    elsewhere, headless, listening,
    policies::{self, Destination, Outcome},
    probe, service,
};
use crate::{
    Connection, Error, Explanation, Finding, ObjectRef,
    explanation::through,
    pod,
    reader::{Lookup, Reader},
    text,
};

/// What becomes of the connections to the endpoints of one port.
#[derive(Default)]
struct Tally {
    passed: usize,
    dropped: usize,
    unknown: usize,
    allowed_by: Vec<ObjectRef>,
    findings: Vec<Finding>,
}

pub async fn explain(client: &Client, connection: &Connection, connects: bool) -> Result<Explanation, Error> {
    let source: Pod = read(client, &connection.pod_namespace, &connection.pod).await?;
    let service = match read::<Service>(client, &connection.service_namespace, &connection.service).await {
        Err(Error::NotFound(missing)) => {
            let from = ObjectRef::of(&source);
            let explanation = elsewhere::service(client, &from, &missing).await;
            return explanation.ok_or(Error::NotFound(missing));
        }
        other => other?,
    };
    let from = ObjectRef::of(&source);
    let to = ObjectRef::of(&service);
    if service.spec.type_ == ServiceType::ExternalName {
        let name = &service.spec.external_name;
        return Err(Error::Invalid(format!("{to} is only a DNS alias of {name}, whose address is not known here")));
    }
    let reader = &mut Reader::new(client);
    reader.tries_ports = connects;
    let mut tally = Tally::default();
    let port = select_port(&service, connection)?;
    match &port {
        _ if source.status.pod_ips.is_empty() || source.is_terminal() => {
            tally.findings = pod::findings(reader, &source).await;
            tally.findings.push(Finding::new("NotRunning", "The pod is not running.", "Ask about a pod that runs."));
        }
        None => {
            let cause = format!("The Service has no port {}.", describe_port(connection));
            let finding =
                Finding::new("NoSuchPort", cause, "Connect to one of the Service's ports, not to a targetPort.");
            tally.findings.push(finding.with([service::describe_ports(&service)]).at(to.clone()));
        }
        Some(port) => {
            reader.checked("the endpoints and NetworkPolicies");
            tally = follow(reader, &source, &service, port).await;
            if tally.passed > 0 && is_headless(&service) {
                tally.findings.extend(headless::findings(reader, &service, port).await);
            } else if tally.passed > 0 && !service::is_built_in_dns(&service) {
                tally.findings.extend(listening::findings(reader, &service, Some(port)).await);
            }
            tally.findings = through(&to, tally.findings);
            if connects && tally.findings.is_empty() {
                tally.findings.extend(cut_off(reader, &source, &service).await);
            }
            if !is_cluster_dns(&service) {
                tally.findings.extend(other_resolver(reader, &source));
                tally.findings.extend(blocked_dns(reader, &source).await);
            }
        }
    }
    let port = port.map_or_else(|| describe_port(connection), |port| format!("{}/{}", port.port, port.protocol));
    let summary = tally.summary(&from, &format!("{to} on port {port}"), reader.has_connected);
    Ok(Explanation::new(to, summary, through(&from, tally.findings), reader))
}

async fn read<K: BuiltIn>(client: &Client, namespace: &str, name: &str) -> Result<K, Error> {
    let read = client.api::<K>().get(namespace, name).await;
    read.map_err(|error| Error::reading(ObjectRef::named::<K>(namespace, name), error))
}

fn describe_port(connection: &Connection) -> String {
    [&connection.port, &connection.protocol].into_iter().flatten().cloned().collect::<Vec<_>>().join("/")
}

fn select_port(service: &Service, connection: &Connection) -> Result<Option<ServicePort>, Error> {
    let Some(wanted) = &connection.port else {
        let [only] = &service.spec.ports[..] else {
            return Err(Error::Invalid(format!(
                "name a port, as in SERVICE:PORT. {}",
                service::describe_ports(service)
            )));
        };
        return Ok(Some(only.clone()));
    };
    let matching = service.spec.ports.iter().filter(|port| {
        (port.name == *wanted || wanted.parse() == Ok(port.port))
            && connection.protocol.as_ref().is_none_or(|protocol| protocol == port.protocol.as_str())
    });
    let found = matching.min_by_key(|port| port.protocol != Protocol::TCP).cloned();
    // No proxy is in the way to the pods of a headless Service, so they are reached on any port.
    let undeclared = wanted.parse::<u16>().ok().filter(|_| is_headless(service)).map(|number| ServicePort {
        port: number.into(),
        protocol: connection.protocol.as_deref().unwrap_or("TCP").into(),
        ..ServicePort::default()
    });
    Ok(undeclared.filter(|_| found.is_none()).or(found))
}

fn is_headless(service: &Service) -> bool {
    service.spec.cluster_ip.as_str() == "None"
}

fn is_cluster_dns(service: &Service) -> bool {
    (service.namespace(), service.name()) == ("kube-system", "kube-dns")
}

/// The chains of the findings start below the Service.
async fn follow(reader: &mut Reader<'_>, source: &Pod, service: &Service, port: &ServicePort) -> Tally {
    let mut tally = Tally::default();
    let destinations = match destinations(reader, source, service, port).await {
        Ok(destinations) => destinations,
        Err(findings) => return Tally { unknown: findings.is_empty().into(), findings, ..tally },
    };
    for destination in &destinations {
        let mut is_dropped = false;
        let mut is_unknown = false;
        for direction in [Direction::Egress, Direction::Ingress] {
            match policies::judge(reader, source, destination, direction).await {
                Outcome::Passes(Some(policy)) if !tally.allowed_by.contains(&policy) => tally.allowed_by.push(policy),
                Outcome::Passes(_) => {}
                Outcome::Unknown => is_unknown = true,
                Outcome::Dropped(finding) => {
                    is_dropped = true;
                    if tally.findings.iter().all(|known| known.cause != finding.cause) {
                        tally.findings.push(finding);
                    }
                }
            }
        }
        match (is_dropped, is_unknown) {
            (true, _) => tally.dropped += 1,
            (false, true) => tally.unknown += 1,
            (false, false) => tally.passed += 1,
        }
    }
    tally
}

/// The error says why there are none. It is empty if they cannot be read.
async fn destinations(
    reader: &mut Reader<'_>,
    source: &Pod,
    service: &Service,
    port: &ServicePort,
) -> Result<Vec<Destination>, Vec<Finding>> {
    let protocol = &port.protocol;
    if let Some(address) = service.spec.cluster_ip.addr().filter(|_| service::is_built_in_dns(service)) {
        let pod = Some(Arc::new(dns_server_pod()));
        return Ok(vec![Destination {
            address,
            protocol: protocol.clone(),
            port: port.port,
            pod,
            is_built_in_dns: true,
        }]);
    }
    let proxied = (!is_headless(service)).then_some(port);
    let mut endpoints = service::endpoints(reader, service, proxied).await.ok_or_else(Vec::new)?;
    if endpoints.is_empty() {
        return Err(service::without_endpoints(reader, service, proxied).await);
    }
    if proxied.is_some() && service.spec.internal_traffic_policy == Some(ServiceInternalTrafficPolicy::Local) {
        let node = &source.spec.node_name;
        endpoints.retain(|endpoint| endpoint.node.as_ref() == Some(node));
        if endpoints.is_empty() {
            let cause = format!("Its internalTrafficPolicy is Local, and it has no ready endpoint on the node {node}.");
            let next = "Run one of its pods on that node, or set the policy to Cluster.";
            return Err(vec![Finding::new("NoEndpoints", cause, next)]);
        }
    }
    let mut pods = Vec::new();
    if endpoints.iter().any(|endpoint| endpoint.pod.is_some()) {
        pods = service::pods(reader, service).await.ok_or_else(Vec::new)?;
    }
    let pods: HashMap<&str, &Arc<Pod>> = pods.iter().map(|pod| (pod.name(), pod)).collect();
    let destination = |endpoint: service::Endpoint| Destination {
        address: endpoint.address,
        protocol: protocol.clone(),
        port: if proxied.is_some() { endpoint.port } else { port.port },
        pod: endpoint
            .pod
            .and_then(|name| pods.get(name.as_str()).copied())
            .filter(|pod| !pod.spec.host_network)
            .cloned(),
        is_built_in_dns: false,
    };
    Ok(endpoints.into_iter().map(destination).collect())
}

/// Finds that the source's node is cut off from the pod network or from an endpoint, if one is on another node.
async fn cut_off(reader: &mut Reader<'_>, source: &Pod, service: &Service) -> Option<Finding> {
    let own = &source.spec.node_name;
    let endpoints = service::endpoints(reader, service, None).await?;
    if endpoints.iter().all(|endpoint| endpoint.node.as_ref().is_none_or(|node| node == own)) {
        return None;
    }
    if let Some(finding) = probe::path(reader, source).await {
        return Some(finding);
    }
    if service.spec.selector.is_empty() {
        return None;
    }
    let pods = service::pods(reader, service).await?;
    probe::from_node(reader, own, &pods).await.pop()
}

/// Only the cluster's DNS server knows the names of Services, and not every pod asks it.
fn other_resolver(reader: &mut Reader<'_>, source: &Pod) -> Option<Finding> {
    let setting = match source.spec.dns_policy {
        DNSPolicy::ClusterFirst if source.spec.host_network => "hostNetwork with the dnsPolicy ClusterFirst",
        DNSPolicy::Default => "the dnsPolicy Default",
        DNSPolicy::None => {
            reader.not_tried("whether the name servers of the pod's dnsConfig know the Service");
            return None;
        }
        _ => return None,
    };
    let cause = format!("The pod has {setting}, so it asks its node's name servers, which do not know Services.");
    let wanted = if source.spec.host_network { "ClusterFirstWithHostNet" } else { "ClusterFirst" };
    let next = format!("Set its dnsPolicy to {wanted}, unless it connects to the Service's address.");
    Some(Finding::new("NoClusterDNS", cause, next))
}

/// An egress policy that lacks a rule for DNS stops every connection by name.
pub async fn blocked_dns(reader: &mut Reader<'_>, source: &Pod) -> Option<Finding> {
    if source.spec.host_network || matches!(source.spec.dns_policy, DNSPolicy::Default | DNSPolicy::None) {
        return None;
    }
    let policies = reader.list::<NetworkPolicy>(source.namespace()).await?;
    if !policies.iter().any(|policy| Direction::Egress.isolates(policy, source)) {
        return None;
    }
    let Lookup::Found(dns) = reader.get::<Service>("kube-system", "kube-dns").await else { return None };
    let port = dns.spec.ports.iter().find(|port| port.protocol == Protocol::UDP)?;
    let mut finding = follow(reader, source, &dns, port).await.findings.into_iter().next()?;
    finding.details.insert(0, finding.cause);
    finding.cause = "The pod cannot reach the cluster's DNS server, so it cannot look up names.".into();
    Some(Finding { reason: "DNSBlocked", ..finding }.at(ObjectRef::of(&*dns)))
}

impl Tally {
    /// `has_connected` says that an endpoint has accepted a real connection.
    fn summary(&self, from: &ObjectRef, to: &str, has_connected: bool) -> String {
        let Self { passed, dropped, unknown, allowed_by, findings } = self;
        let endpoints = text::count(passed + dropped + unknown, "endpoint");
        let (reaches, but) = match (findings.is_empty(), has_connected) {
            (true, true) => ("reaches", ""),
            (true, false) => ("may connect to", ""),
            (false, _) => ("reaches", " Yet a connection may fail:"),
        };
        let has_failed = findings.iter().any(|finding| matches!(finding.reason, "PortClosed" | "PodNetwork"));
        let is_unmapped = findings.iter().any(|finding| finding.reason == headless::UNMAPPED);
        match (passed, dropped, unknown) {
            (1.., 0, _) if is_unmapped => format!("{from} may connect to {to}, but the pods use another port."),
            (1.., 0, _) if has_failed => format!("{from} may connect to {to}, but a real connection has failed."),
            (0, _, 0) => format!("{from} does not reach {to}."),
            (_, 0, 0) if allowed_by.is_empty() => {
                format!("{from} {reaches} {to}: {endpoints}, and no policy applies.{but}")
            }
            (_, 0, 0) => format!("{from} {reaches} {to}: {endpoints}, allowed by {}.{but}", text::list(allowed_by)),
            (_, 0, _) => format!("Whether {from} reaches {to} cannot be told from what could be read."),
            _ => format!("{from} reaches {to} only in part: packets to {dropped} of its {endpoints} are dropped."),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_real_connection_shows_that_a_pod_reaches_a_service() {
        let tally = Tally { passed: 1, ..Tally::default() };
        let from = ObjectRef::new("Pod", "a", "b");
        assert!(tally.summary(&from, "db", true).starts_with("Pod a/b reaches db"));
        let untried = tally.summary(&from, "db", false);
        assert!(untried.starts_with("Pod a/b may connect to db"), "{untried}");
    }
}
