//! Services without endpoints, and load balancers without an address.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use api_types::{
    ApiObject, IntOrString, Labels, Str,
    apps::{Deployment, StatefulSet},
    core::{ContainerPort, Pod, Service, ServicePort, ServiceType},
    discovery::EndpointSlice,
};

use super::{alias, elsewhere, listening, policies};
use crate::{
    Finding, ObjectRef,
    events::{self, Events},
    explanation::Diagnosis,
    machine, pod,
    reader::Reader,
    text,
};

const NO_ENDPOINTS: &str = "NoEndpoints";
pub const SCALED_TO_ZERO: &str = "ScaledToZero";

/// A ready endpoint of one port of a Service.
pub struct Endpoint {
    pub address: IpAddr,
    pub port: i32,
    pub pod: Option<Str>,
    pub node: Option<Str>,
}

pub async fn diagnose(reader: &mut Reader<'_>, service: &Service) -> Diagnosis {
    if service.spec.type_ == ServiceType::ExternalName {
        return alias::diagnose(reader, service);
    }
    if is_built_in_dns(service) {
        reader.not_tried("a DNS query, which `rudder status` sends on a node");
        return Diagnosis { state: "each node serves its address".into(), findings: Vec::new() };
    }
    // It outlives the last site, and an Ingress reports an absent proxy itself.
    if service.namespace() == "kube-system" && service.label("app.kubernetes.io/managed-by") == Some("rudder-ingress") {
        return Diagnosis { state: "it leads to the Ingress proxy while that runs".into(), findings: Vec::new() };
    }
    reader.checked("its endpoints");
    // A headless Service may have no ports.
    let mut ports: Vec<Option<&ServicePort>> = service.spec.ports.iter().map(Some).collect();
    ports.extend(ports.is_empty().then_some(None));
    let mut findings = Vec::new();
    let mut state = "its endpoints are not known".to_owned();
    let mut addresses = BTreeSet::new();
    for port in ports {
        let Some(ready) = endpoints(reader, service, port).await else { break };
        addresses.extend(ready.iter().map(|endpoint| endpoint.address));
        state = text::count(addresses.len(), "ready endpoint");
        if ready.is_empty() && findings.is_empty() {
            findings = without_endpoints(reader, service, port).await;
        }
    }
    if findings.is_empty() {
        findings = listening::findings(reader, service, None).await;
    }
    if findings.is_empty() && !service.spec.selector.is_empty() {
        let selected = pods(reader, service).await.unwrap_or_default();
        findings.extend(policies::closed_to_all(reader, &selected).await);
    }
    if findings.is_empty() {
        findings = of_pods(reader, service).await;
    }
    // Unlike a route or a connection, a Service does not show that anybody needs those pods.
    let parked = findings.pop_if(|finding| finding.reason == SCALED_TO_ZERO);
    reader.hint(&ObjectRef::of(service), parked.filter(|_| reader.surveyed.is_none()));
    // Operators keep Services for pods that may never exist, such as the replicas of a database with one instance.
    // A Service without a selector gets its endpoints from somebody else, if at all.
    let may_be_empty = service.controller().is_some() || service.spec.selector.is_empty();
    if may_be_empty && matches!(&findings[..], [only] if only.reason == NO_ENDPOINTS) {
        reader.hint(&ObjectRef::of(service), findings.pop());
    }
    if service.spec.type_ == ServiceType::LoadBalancer
        && service.status.load_balancer.ingress.is_empty()
        && !reader.is_simulated().await
    {
        state += ", no external address";
        findings.push(pending_load_balancer(reader, service).await);
    }
    Diagnosis { state, findings }
}

/// The problems of a port to which an Ingress or a route sends. The chains start below the Service.
pub async fn as_backend(reader: &mut Reader<'_>, service: &Service, port: Option<&ServicePort>) -> Vec<Finding> {
    if endpoints(reader, service, port).await.is_some_and(|ready| ready.is_empty()) {
        return without_endpoints(reader, service, port).await;
    }
    let mut findings = listening::of_backend(reader, service, port).await;
    findings.extend(of_pods(reader, service).await);
    findings
}

/// The faults of the pods behind a Service that has endpoints. A survey has them already.
async fn of_pods(reader: &mut Reader<'_>, service: &Service) -> Vec<Finding> {
    if reader.surveyed.is_some() || reader.is_late() || service.spec.selector.is_empty() {
        return Vec::new();
    }
    let mut pods = pods(reader, service).await.unwrap_or_default();
    pods.retain(|pod| !pod.is_deleted());
    pod::group::add_hints(reader, &pods).await;
    let mut findings = pod::group::findings(reader, &pods).await;
    findings.retain(|finding| finding.reason != pod::STARTING);
    findings
}

/// The Service of Rudder's DNS server has no endpoints.
pub fn is_built_in_dns(service: &Service) -> bool {
    service.label("service.kubernetes.io/service-proxy-name") == Some("rudder-dns")
}

/// The ready endpoints in the Service's primary IP family. Returns `None` if they cannot be read.
pub async fn endpoints(
    reader: &mut Reader<'_>,
    service: &Service,
    port: Option<&ServicePort>,
) -> Option<Vec<Endpoint>> {
    let labels = format!("kubernetes.io/service-name={}", service.name());
    let slices = reader.select::<EndpointSlice>(service.namespace(), &labels, "").await?;
    let family = service.spec.ip_families.first().filter(|_| !service.spec.selector.is_empty());
    let mut endpoints = Vec::new();
    for slice in slices.iter().filter(|it| family.is_none_or(|family| family.as_str() == it.address_type.as_str())) {
        let number = match port {
            Some(port) => {
                slice.ports.iter().find(|it| it.name.as_deref().unwrap_or("") == port.name).and_then(|it| it.port)
            }
            None => Some(0),
        };
        let ready = slice.endpoints.iter().filter(|endpoint| endpoint.conditions.ready != Some(false));
        endpoints.extend(ready.filter_map(|endpoint| {
            let pod = endpoint.target_ref.as_ref().filter(|it| it.kind == "Pod").map(|it| it.name.clone());
            Some(Endpoint {
                address: endpoint.addresses.first()?.addr()?,
                port: number?,
                pod,
                node: endpoint.node_name.clone(),
            })
        }));
    }
    Some(endpoints)
}

/// The pods that the Service selects and that have not ended. Without a selector, those of its whole namespace.
pub async fn pods(reader: &mut Reader<'_>, service: &Service) -> Option<Vec<Arc<Pod>>> {
    let mut pods = reader.select::<Pod>(service.namespace(), &text::labels(&service.spec.selector), "").await?;
    pods.retain(|pod| !pod.is_terminal());
    Some(pods)
}

/// Says why a port has no ready endpoint. The result is not empty.
pub async fn without_endpoints(reader: &mut Reader<'_>, service: &Service, port: Option<&ServicePort>) -> Vec<Finding> {
    let this = ObjectRef::of(service);
    let selector = text::labels(&service.spec.selector);
    if selector.is_empty() {
        let cause = "It has no selector, and no EndpointSlice lists a ready address under its port's name.";
        let next =
            format!("Add a selector, or an EndpointSlice with the label kubernetes.io/service-name={}.", this.name);
        return vec![Finding::new(NO_ENDPOINTS, cause, next)];
    }
    let Some(pods) = pods(reader, service).await else {
        let cause = format!("No pod with the labels {selector} is a ready endpoint.");
        return vec![Finding::new(NO_ENDPOINTS, cause, "Ask about these pods as a user who may read them.")];
    };
    if pods.iter().all(|pod| pod.is_deleted())
        && let Some(finding) = workload_without_pods(reader, service).await
        && (finding.reason == SCALED_TO_ZERO || machine::of_pods(reader, &pods).await.is_empty())
    {
        return vec![finding];
    }
    if pods.is_empty() {
        let cause =
            format!("Its selector matches no pod: none that runs in {} has the labels {selector}.", this.namespace);
        let next = format!(
            "Correct the selector with {}, or ask about the workload that should have such pods.",
            this.kubectl("edit")
        );
        let mut finding = Finding::new(NO_ENDPOINTS, cause, next).with(similar_pods(reader, service).await);
        // A survey would list the cluster's pods for each such Service.
        if reader.surveyed.is_none() && !reader.has_given_up {
            finding.details.extend(elsewhere::pods(reader.client, &selector).await);
        }
        return vec![finding];
    }
    if let Some(ServicePort { target_port: IntOrString::String(name), protocol, .. }) = port
        && !declared_ports(&pods).any(|it| it.name == *name && it.protocol == *protocol)
    {
        let cause = format!("Its targetPort is {name}, but its pods have no {protocol} port of this name.");
        return vec![target_port_finding(service, &pods, cause)];
    }
    let mut findings = pod::group::findings(reader, &pods).await;
    let cause = format!("It selects {}, but has no ready endpoint.", text::count(pods.len(), "pod"));
    let next =
        if findings.is_empty() { "The pods have just become ready: ask again." } else { "Remove the cause above." };
    findings.push(Finding::new(NO_ENDPOINTS, cause, next));
    findings
}

/// A selector that matches a workload's template is right, though it matches no pod. The chain is that workload.
async fn workload_without_pods(reader: &mut Reader<'_>, service: &Service) -> Option<Finding> {
    let deployments = reader.list::<Deployment>(service.namespace()).await.unwrap_or_default();
    let sets = reader.list::<StatefulSet>(service.namespace()).await.unwrap_or_default();
    let mut all: Vec<(&dyn ApiObject, &Labels, Option<i32>)> = Vec::new();
    all.extend(deployments.iter().map(|it| (&**it as _, &it.spec.template.metadata.labels, it.spec.replicas)));
    all.extend(sets.iter().map(|it| (&**it as _, &it.spec.template.metadata.labels, it.spec.replicas)));
    all.retain(|(_, labels, _)| labels.contains_all(&service.spec.selector));
    let (workload, _, replicas) = all.into_iter().max_by_key(|(.., replicas)| *replicas)?;
    let this = ObjectRef::of(workload);
    let name = service.name();
    let finding = if replicas == Some(0) {
        let cause = format!("The Service {name} has no endpoints, because the {this} is scaled to 0 replicas.");
        Finding::new(SCALED_TO_ZERO, cause, format!("To start it, run {}.", this.kubectl("scale --replicas=1")))
    } else {
        let cause = format!("The Service {name} has no endpoints, because the {this} has no pods.");
        Finding::new(NO_ENDPOINTS, cause, format!("Ask about that {}.", this.kind))
    };
    Some(finding.at(this))
}

/// Shows the labels of pods that share a key or a value with the selector, the most similar first, which makes a typo
/// visible.
async fn similar_pods(reader: &mut Reader<'_>, service: &Service) -> Option<String> {
    let selector = &service.spec.selector;
    let wanted = text::labels(selector);
    let mut seen = BTreeSet::new();
    for pod in reader.list::<Pod>(service.namespace()).await?.iter().filter(|pod| !pod.is_terminal()) {
        let mut labels = pod.labels().clone();
        labels.retain(|key, value| selector.contains_key(key) || selector.values().any(|wanted| wanted == value));
        if !labels.is_empty() {
            let labels = text::labels(&labels);
            seen.insert((strsim::levenshtein(&labels, &wanted), labels));
        }
    }
    (!seen.is_empty()).then(|| format!("Pods there have: {}", text::list(seen.iter().map(|(_, it)| format!("[{it}]")))))
}

/// A container need not declare its ports. But if the pods declare some and the Service uses none of them, the Service
/// is almost always wrong.
pub async fn wrong_target_ports(reader: &mut Reader<'_>, service: &Service) -> Option<Finding> {
    if service.spec.selector.is_empty() || service.spec.ports.is_empty() {
        return None;
    }
    let pods = pods(reader, service).await?;
    let is_declared = |port: &ServicePort| match port.target_port {
        IntOrString::Int(number) => declared_ports(&pods).any(|it| it.container_port == number),
        IntOrString::String(_) => true,
    };
    if declared_ports(&pods).next().is_none() || service.spec.ports.iter().any(is_declared) {
        return None;
    }
    let targets = text::list(service.spec.ports.iter().map(|port| &port.target_port));
    let cause =
        format!("It sends to port {targets}, but its pods declare other ports, so probably nothing listens there.");
    Some(target_port_finding(service, &pods, cause))
}

fn declared_ports(pods: &[Arc<Pod>]) -> impl Iterator<Item = &ContainerPort> {
    pods.iter().flat_map(|pod| pod.spec.all_containers()).flat_map(|container| &container.ports)
}

fn target_port_finding(service: &Service, pods: &[Arc<Pod>], cause: String) -> Finding {
    let describe = |it: &ContainerPort| format!("{} {}/{}", it.name, it.container_port, it.protocol).trim().to_owned();
    let declared: BTreeSet<String> = declared_ports(pods).map(describe).collect();
    let detail = (!declared.is_empty()).then(|| format!("The pods' ports: {}", text::list(&declared)));
    let next =
        format!("Correct targetPort with {}, or declare the port in the pods.", ObjectRef::of(service).kubectl("edit"));
    Finding::new("TargetPort", cause, next).with(detail)
}

async fn pending_load_balancer(reader: &mut Reader<'_>, service: &Service) -> Finding {
    const POOL: &str = "the ConfigMap kube-system/rudder-load-balancer";
    let events = Events::of(reader, &service.metadata).await;
    let warning = events.iter().find(|event| event.type_ == "Warning");
    let (cause, next) = match (warning.map(|event| event.reason.as_str()), &service.spec.load_balancer_class) {
        (Some("PortUnavailable"), _) => (
            "It would get the nodes' addresses, but one of its ports is taken there.".to_owned(),
            format!("Use another port, or give each Service an address of its own with a pool in {POOL}."),
        ),
        (Some("AddressPoolExhausted"), _) => {
            ("The address pool has no free address.".to_owned(), format!("Add addresses to {POOL}."))
        }
        (Some("AddressUnavailable"), _) => (
            "The address that it requests is not available.".to_owned(),
            format!("Request a free address of the pool in {POOL}, or none."),
        ),
        (Some(_), _) => ("Its load balancer reports an error.".to_owned(), String::new()),
        (None, Some(class)) => (
            format!("It has the loadBalancerClass {class}, and no controller of this class has given it an address."),
            "Install that controller, or create the Service again without the class.".to_owned(),
        ),
        (None, None) => (
            "No load balancer has given it an address or an event.".to_owned(),
            "Check that a node is Ready, and has a ready pod if externalTrafficPolicy is Local. If the built-in load \
             balancer is disabled, check the one that replaces it."
                .to_owned(),
        ),
    };
    Finding::new("LoadBalancerPending", cause, next).with(warning.map(events::describe))
}

pub fn describe_ports(service: &Service) -> String {
    let describe = |it: &ServicePort| format!("{} {}/{}", it.name, it.port, it.protocol).trim().to_owned();
    match service.spec.ports.is_empty() {
        true => "It has no ports.".to_owned(),
        false => format!("Its ports: {}", text::list(service.spec.ports.iter().map(describe))),
    }
}
