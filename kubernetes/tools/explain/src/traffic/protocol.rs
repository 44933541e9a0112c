//! Ports of a Service that have the default protocol TCP, while the pods declare another.

use std::{collections::BTreeMap, sync::Arc};

use api_types::{
    IntOrString,
    core::{Pod, Protocol, Service, ServicePort},
};

use super::service;
use crate::{Finding, ObjectRef, reader::Reader};

/// Checks `only` this port, or else all. The keys are the Service's TCP ports.
pub async fn mismatches(
    reader: &mut Reader<'_>,
    service: &Service,
    only: Option<&ServicePort>,
) -> BTreeMap<i32, Finding> {
    if service.spec.selector.is_empty() || service.spec.ports.is_empty() {
        return BTreeMap::new();
    }
    let pods = service::pods(reader, service).await.unwrap_or_default();
    let ports = service.spec.ports.iter().filter(|port| only.is_none_or(|only| only == *port));
    ports.filter_map(|port| Some((port.port, mismatch(service, port, &pods)?))).collect()
}

/// The reverse is no evidence: TCP is the default of a container's port too, and has no effect there.
fn mismatch(service: &Service, port: &ServicePort, pods: &[Arc<Pod>]) -> Option<Finding> {
    let IntOrString::Int(target) = port.target_port else { return None };
    let all = pods.iter().flat_map(|pod| pod.spec.all_containers()).flat_map(|container| &container.ports);
    let declared: Vec<_> = all.filter(|it| it.container_port == target).collect();
    if port.protocol != Protocol::TCP || declared.iter().any(|it| it.protocol == Protocol::TCP) {
        return None;
    }
    let first = declared.first()?;
    let protocol = &first.protocol;
    // A program that gets both protocols, such as a DNS server, may declare only one.
    let has_both =
        service.spec.ports.iter().filter(|other| other.protocol == *protocol).any(|other| match &other.target_port {
            IntOrString::Int(number) => *number == target,
            IntOrString::String(name) => first.name == *name,
        });
    if has_both {
        return None;
    }
    let cause = format!("Its port {} is TCP, but its pods declare port {target} only for {protocol}.", port.port);
    let edit = ObjectRef::of(service).kubectl("edit");
    let next = format!("Set the port's protocol to {protocol} with {edit}, or declare the TCP port in the pods.");
    Some(Finding::new("PortProtocol", cause, next))
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_tcp_alone_to_a_port_of_another_protocol_is_a_mismatch() {
        for (offered, declared, expected) in [
            (vec!["TCP"], vec!["UDP"], true),
            (vec!["TCP"], vec!["SCTP"], true),
            (vec!["TCP"], vec![], false),
            (vec!["TCP"], vec!["UDP", "TCP"], false),
            (vec!["TCP", "UDP"], vec!["UDP"], false),
            (vec!["UDP"], vec!["TCP"], false),
            (vec!["UDP"], vec!["UDP"], false),
        ] {
            let ports = Vec::from_iter(offered.iter().map(|it| json!({"port": 9, "targetPort": 53, "protocol": it})));
            let service = Service::from_json(&json!({"spec": {"ports": ports}})).unwrap();
            let ports = Vec::from_iter(declared.iter().map(|it| json!({"containerPort": 53, "protocol": it})));
            let pod = Pod::from_json(&json!({"spec": {"containers": [{"ports": ports}]}})).unwrap();
            let found = mismatch(&service, &service.spec.ports[0], &[Arc::new(pod)]);
            assert_eq!(found.is_some(), expected, "{offered:?} {declared:?}");
        }
    }
}
