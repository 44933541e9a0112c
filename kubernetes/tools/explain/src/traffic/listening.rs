//! Whether the pods behind a Service accept connections on its target ports.

use api_types::{
    ApiObject,
    core::{Protocol, Service, ServicePort},
};

use super::{
    probe::{self, Answer},
    protocol, service,
};
use crate::{Finding, ObjectRef, reader::Reader};

/// The number of endpoints that are tried for one port.
const ENDPOINTS_MAX: usize = 3;
/// The usual ports of HTTP and HTTPS, and the beginnings of their usual names.
const HTTP_PORTS: [i32; 9] = [80, 443, 3000, 8000, 8080, 8081, 8443, 8888, 9443];
const HTTP_NAMES: [&str; 3] = ["http", "metrics", "web"];

/// Tries `only` this port, or else all. The declared ports give hints where no connection decides. The chains start
/// below the Service.
pub async fn findings(reader: &mut Reader<'_>, service: &Service, only: Option<&ServicePort>) -> Vec<Finding> {
    try_ports(reader, service, only, speaks_http).await
}

/// Like [`findings`], for a port to which a proxy sends HTTP requests, whatever its name and number.
pub async fn of_backend(reader: &mut Reader<'_>, service: &Service, port: Option<&ServicePort>) -> Vec<Finding> {
    try_ports(reader, service, port, |_, _| true).await
}

async fn try_ports(
    reader: &mut Reader<'_>,
    service: &Service,
    only: Option<&ServicePort>,
    is_http: fn(&ServicePort, i32) -> bool,
) -> Vec<Finding> {
    let suspicion = service::wrong_target_ports(reader, service).await;
    let mut mismatches = protocol::mismatches(reader, service, only).await;
    if !reader.tries_ports {
        reader.not_tried("whether the programs listen on their ports (ask with --from POD --to SERVICE:PORT)");
        reader.hint(&ObjectRef::of(service), mismatches.into_values().chain(suspicion));
        return Vec::new();
    }
    let mut findings = Vec::<Finding>::new();
    for port in &service.spec.ports {
        if only.is_some_and(|only| only.port != port.port || only.protocol != port.protocol) {
            continue;
        }
        if port.protocol != Protocol::TCP || service.spec.selector.is_empty() {
            reader.not_tried("whether programs listen on UDP or SCTP ports, or behind a Service without a selector");
            continue;
        }
        let mut endpoints = service::endpoints(reader, service, Some(port)).await.unwrap_or_default();
        endpoints.truncate(ENDPOINTS_MAX);
        let pods = service::pods(reader, service).await.unwrap_or_default();
        for endpoint in &endpoints {
            let Some(pod) = pods.iter().find(|pod| endpoint.pod.as_deref() == Some(pod.name())) else { continue };
            if !is_http(port, endpoint.port) {
                reader.not_tried("whether programs listen on ports that are not known to speak HTTP");
                let lost = probe::path(reader, pod).await;
                let lost = lost.filter(|lost| findings.iter().all(|known| known.cause != lost.cause));
                findings.extend(lost);
                continue;
            }
            let finding = match probe::port(reader, pod, endpoint.port).await {
                Answer::Accepted => {
                    mismatches.remove(&port.port);
                    reader.has_connected = true;
                    continue;
                }
                Answer::NotTried(why) => {
                    reader.not_tried(format!("connections to pods ({why})"));
                    continue;
                }
                Answer::Lost(why) => probe::unreachable(&pod.spec.node_name, pod, &why),
                Answer::Refused => {
                    let detail = format!("The pod {} has refused a connection to port {}.", pod.name(), endpoint.port);
                    suspicion.clone().unwrap_or_else(|| closed(endpoint.port).at(ObjectRef::of(&**pod))).with([detail])
                }
            };
            if findings.iter().all(|known| known.cause != finding.cause) {
                findings.push(finding);
            }
        }
    }
    let suspicion = suspicion.filter(|_| findings.is_empty() && !reader.has_connected);
    reader.hint(&ObjectRef::of(service), mismatches.into_values().chain(suspicion));
    findings
}

/// The API server's proxy always sends an HTTP request. Another program may store it as data, or block its sender.
pub fn speaks_http(port: &ServicePort, target: i32) -> bool {
    match port.app_protocol.as_deref() {
        Some(protocol) => protocol.to_lowercase().starts_with("http") || protocol.starts_with("kubernetes.io/"),
        None => {
            HTTP_NAMES.iter().any(|name| port.name.starts_with(*name))
                || HTTP_PORTS.contains(&port.port)
                || HTTP_PORTS.contains(&target)
        }
    }
}

fn closed(port: i32) -> Finding {
    let cause = format!("Nothing listens on port {port} of the pod's address, where the Service sends to.");
    let next = "If the program listens on 127.0.0.1, make it listen on 0.0.0.0. If it uses another port, correct the \
                Service's targetPort.";
    Finding::new("PortClosed", cause, next)
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_ports_of_http_get_a_request() {
        for (port, target, expected) in [
            (json!({"port": 80}), 5000, true),
            (json!({"port": 81}), 8080, true),
            (json!({"port": 9200, "name": "http-api"}), 9200, true),
            (json!({"port": 9200, "appProtocol": "https"}), 9200, true),
            (json!({"port": 3306}), 3306, false),
            (json!({"port": 443, "appProtocol": "syslog"}), 6514, false),
        ] {
            assert_eq!(speaks_http(&ServicePort::from_json(&port).unwrap(), target), expected, "{port}");
        }
    }
}
