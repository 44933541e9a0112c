//! Connections to a headless Service. Its name resolves to the pods, so no proxy maps a port to its targetPort.

use api_types::{
    ApiObject,
    core::{Pod, Protocol, Service, ServicePort},
};

use super::{
    listening,
    probe::{self, Answer},
    service,
};
use crate::{Finding, ObjectRef, reader::Reader};

pub const UNMAPPED: &str = "HeadlessPort";

/// Whether the pods accept connections on the port that the client uses. The chains start below the Service.
pub async fn findings(reader: &mut Reader<'_>, service: &Service, port: &ServicePort) -> Vec<Finding> {
    if !service.spec.ports.contains(port) {
        reader.not_tried("whether programs listen on this port, which the Service does not list");
        return Vec::new();
    }
    let endpoints = service::endpoints(reader, service, Some(port)).await.unwrap_or_default();
    let Some(endpoint) = endpoints.iter().find(|endpoint| endpoint.port != port.port) else {
        return listening::findings(reader, service, Some(port)).await;
    };
    let pods = service::pods(reader, service).await.unwrap_or_default();
    let pod = pods.iter().find(|pod| endpoint.pod.as_deref() == Some(pod.name()));
    let may_try = reader.tries_ports && port.protocol == Protocol::TCP && listening::speaks_http(port, endpoint.port);
    let mut answer = None;
    if may_try && let Some(pod) = pod {
        answer = Some(probe::port(reader, pod, port.port).await);
    }
    if !matches!(answer, Some(Answer::Accepted | Answer::Refused)) {
        reader.not_tried(format!("whether programs listen on port {}", port.port));
    }
    let mut finding = pod.and_then(|pod| unmapped(port, endpoint.port, pod, answer.as_ref()));
    reader.hint(&ObjectRef::of(service), finding.take_if(|_| answer != Some(Answer::Refused)));
    Vec::from_iter(finding)
}

/// The program may listen on both ports. The pod's declared ports decide only if no connection does.
fn unmapped(port: &ServicePort, target: i32, pod: &Pod, answer: Option<&Answer>) -> Option<Finding> {
    let number = port.port;
    let name = pod.name();
    let mut declared = pod.spec.all_containers().flat_map(|container| &container.ports);
    let is_declared = declared.any(|it| it.container_port == number);
    let detail = match answer {
        Some(Answer::Accepted) => return None,
        Some(Answer::Refused) => format!("The pod {name} has refused a connection to port {number}."),
        _ if is_declared => return None,
        _ => format!("The pod {name} does not declare port {number}, so probably nothing listens there."),
    };
    let cause = format!("The Service is headless, so its port {number} does not lead to the targetPort {target}.");
    let next = format!("Connect to port {target}, or create the Service again without `clusterIP: None`.");
    Some(Finding::new(UNMAPPED, cause, next).with([detail]))
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_port_is_unmapped_unless_the_pod_accepts_or_declares_it() {
        let port = ServicePort::from_json(&json!({"port": 4001, "targetPort": 80})).unwrap();
        for (declared, answer, expected) in [
            (80, Some(Answer::Refused), true),
            (4001, Some(Answer::Refused), true),
            (80, None, true),
            (80, Some(Answer::Accepted), false),
            (4001, None, false),
        ] {
            let spec = json!({"containers": [{"ports": [{"containerPort": declared}]}]});
            let pod = Pod::from_json(&json!({"spec": spec})).unwrap();
            assert_eq!(unmapped(&port, 80, &pod, answer.as_ref()).is_some(), expected, "{declared} {answer:?}");
        }
    }
}
