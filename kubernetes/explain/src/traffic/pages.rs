//! A program that accepts connections may still not work. This asks it for its first page, and reads why that fails.
//! A survey does none of this: it would send requests to every program of the cluster.

use std::sync::Arc;

use api_client::Selection;
use api_types::{
    ApiObject, IntOrString,
    core::{ContainerPort, Pod, Protocol, Service, ServicePort},
};

use super::{
    listening,
    probe::{self, Answer},
    service,
};
use crate::{
    Finding, ObjectRef,
    explanation::through,
    pod::{self, log_errors, mistakes, settings},
    reader::Reader,
    text,
};

pub const ERROR_RESPONSE: &str = "ErrorResponse";
pub const REDIRECT_TARGET: &str = "the page to which a redirect leads";
const TLS_PORTS: [i32; 3] = [443, 8443, 9443];
/// The reason for an answer is sought among this many last lines of the log, and so many are shown.
const SEARCHED_LINES: usize = 20;
const SHOWN_LINES: usize = 3;
/// What web servers log if they cannot get at their files. A 403 that asks for a login comes without these.
const FILE_ERRORS: [&str; 4] = ["directory index", "cannot serve directory", "permission denied", "\" is not found"];

/// Whether this port of a Service gets requests for pages.
fn has_pages(port: &ServicePort, target: i32) -> bool {
    let is_plain = match port.app_protocol.as_deref() {
        Some(protocol) => protocol.eq_ignore_ascii_case("http"),
        None => !port.name.contains("https") && !TLS_PORTS.contains(&port.port) && !TLS_PORTS.contains(&target),
    };
    is_plain && port.protocol == Protocol::TCP && listening::speaks_http(port, target)
}

/// One pod and its port, which stand for all endpoints, if they accept connections and may be asked for pages.
pub async fn server(reader: &mut Reader<'_>, service: &Service, port: &ServicePort) -> Option<(Arc<Pod>, i32)> {
    if !reader.tries_ports || reader.surveyed.is_some() || service.spec.selector.is_empty() {
        return None;
    }
    let endpoints = service::endpoints(reader, service, Some(port)).await?;
    let endpoint = endpoints.first()?;
    let pods = service::pods(reader, service).await?;
    let pod = pods.iter().find(|pod| endpoint.pod.as_deref() == Some(pod.name()))?.clone();
    if !has_pages(port, endpoint.port) || probe::port(reader, &pod, endpoint.port).await != Answer::Accepted {
        return None;
    }
    Some((pod, endpoint.port))
}

/// Asks for the first page of the Service's first such port. The chain starts at a pod.
pub async fn of_service(reader: &mut Reader<'_>, service: &Service) -> Option<Finding> {
    for port in &service.spec.ports {
        let Some((pod, number)) = server(reader, service, port).await else { continue };
        return match probe::page(reader, &pod, number, "/").await {
            Ok(page) if page.is_redirect() => {
                reader.unproven(REDIRECT_TARGET);
                None
            }
            Ok(page) => Some(failure(reader, &pod, number, "/", page.code).await?.at(ObjectRef::of(&*pod))),
            Err(Answer::NotTried(_)) => None,
            Err(_) => {
                reader.unproven("whether the programs answer requests");
                None
            }
        };
    }
    None
}

/// The faults of the pods behind a Service that has endpoints, and what a ready one logs. The chains start at a pod.
pub async fn behind(reader: &mut Reader<'_>, service: &Service) -> Vec<Finding> {
    if reader.surveyed.is_some() || reader.is_late() || service.spec.selector.is_empty() {
        return Vec::new();
    }
    let mut pods = service::pods(reader, service).await.unwrap_or_default();
    pods.retain(|pod| !pod.is_deleted());
    let mut findings = pod::group::findings(reader, &pods).await;
    findings.retain(|finding| finding.reason != pod::STARTING);
    if let Some(ready) = pods.iter().find(|pod| pod.is_ready()) {
        let mut found = log_errors::findings(reader, ready).await;
        found.extend(settings::stale(reader, ready).await);
        findings.extend(through(&ObjectRef::of(&**ready), found));
    }
    findings
}

/// Asks a ready pod for its first page. The chain starts below it.
pub async fn of_pod(reader: &mut Reader<'_>, pod: &Pod) -> Option<Finding> {
    if !reader.tries_ports || reader.surveyed.is_some() {
        return None;
    }
    // Services only help to find the port, so a failed read is not reported.
    let selection = Selection::all().namespace(pod.namespace());
    let services = reader.client.api::<Service>().list(&selection).await.unwrap_or_default();
    let (port, is_target) = choose_port(pod, &services)?;
    match probe::page(reader, pod, port, "/").await {
        Ok(page) => failure(reader, pod, port, "/", page.code).await,
        Err(Answer::Refused) if is_target => Some(listening::closed(port)),
        Err(_) => None,
    }
}

/// The pod's port for pages, and whether a Service sends there. One that is also declared is the surest.
fn choose_port(pod: &Pod, services: &[Service]) -> Option<(i32, bool)> {
    let declared: Vec<&ContainerPort> = pod.spec.containers.iter().flat_map(|container| &container.ports).collect();
    let mut targets: Vec<i32> = Vec::new();
    for service in services {
        if service.spec.selector.is_empty() || !pod.labels().contains_all(&service.spec.selector) {
            continue;
        }
        for port in &service.spec.ports {
            let target = match &port.target_port {
                IntOrString::Int(number) => Some(*number),
                IntOrString::String(name) => declared.iter().find(|it| it.name == *name).map(|it| it.container_port),
            };
            targets.extend(target.filter(|target| has_pages(port, *target)));
        }
    }
    targets.sort_by_key(|target| declared.iter().all(|it| it.container_port != *target));
    if let Some(target) = targets.first() {
        return Some((*target, true));
    }
    declared.iter().find_map(|it| {
        let (name, port, protocol) = (it.name.clone(), it.container_port, it.protocol.clone());
        has_pages(&ServicePort { name, port, protocol, ..ServicePort::default() }, port).then_some((port, false))
    })
}

/// Judges the status with which the pod has just answered. The chain starts below it.
pub async fn failure(reader: &mut Reader<'_>, pod: &Pod, port: i32, path: &str, code: u16) -> Option<Finding> {
    if !matches!((code, path), (500 | 502..=504, _) | (403 | 404, "/")) {
        return None;
    }
    let all = &pod.spec.containers;
    let container = all.iter().find(|it| it.ports.iter().any(|own| own.container_port == port)).or(all.first())?;
    let log = reader.recent_log(pod, &container.name).await.unwrap_or_default();
    Some(mistakes::with_volume(pod, judge(port, path, code, &log)?))
}

/// A server error speaks for itself. Many working programs refuse the first page or have none, so that needs the log.
fn judge(port: i32, path: &str, code: u16, log: &str) -> Option<Finding> {
    let all = log_errors::messages(log);
    let lines = &all[all.len().saturating_sub(SEARCHED_LINES)..];
    let answers = format!("The program on port {port} answers a request for {path} with the status {code}");
    if code < 500 {
        let quoted = text::quote_last(lines, 1, is_file_error);
        let cause = format!("{answers}, and logs that it finds no file there that it can serve.");
        let next =
            "Check that the directory has an index file that the server's user may read, unless it should have none.";
        return (!quoted.is_empty()).then(|| Finding::new(ERROR_RESPONSE, cause, next).with(quoted));
    }
    let mut quoted = text::quote_last(lines, SHOWN_LINES, text::is_error);
    if quoted.is_empty() {
        quoted = text::quote_last(lines, SHOWN_LINES, |_| true);
    }
    let next = match code {
        502 | 504 => "It does not reach what it passes requests to. Check that address in its configuration.",
        _ => "Correct the error in its log.",
    };
    Some(Finding::new(ERROR_RESPONSE, format!("{answers}."), next).with(quoted))
}

fn is_file_error(line: &str) -> bool {
    let lowercase = line.to_lowercase();
    FILE_ERRORS.iter().any(|phrase| lowercase.contains(*phrase))
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_refused_page_is_a_fault_only_if_the_log_blames_the_files() {
        let empty = "T [error] directory index of \"/www/\" is forbidden\nT \"GET / HTTP/1.1\" 403\n";
        assert_eq!(
            judge(80, "/", 403, empty).unwrap().details,
            ["| [error] directory index of \"/www/\" is forbidden"]
        );
        for log in ["", "T [error] access forbidden by rule", "T open() \"/www/rudder-why\": Permission denied"] {
            assert!(judge(80, "/", 403, log).is_none(), "{log}");
        }
    }

    #[test]
    fn a_server_error_is_shown_with_the_errors_of_the_log_or_else_its_end() {
        let details = |log: &str| judge(80, "/", 502, log).unwrap().details;
        assert_eq!(details("T connect() failed\nT GET / 502\n"), ["| connect() failed"]);
        assert_eq!(details("T GET / 502\n"), ["| GET / 502"]);
        assert!(details("").is_empty());
    }

    #[test]
    fn only_a_port_of_plain_http_is_asked_for_a_page() {
        let chosen = |declared: serde_json::Value, app: &str, ports: serde_json::Value| {
            let pod = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"ports": declared}]}});
            let service = Service::from_json(&json!({"spec": {"selector": {"app": app}, "ports": ports}})).unwrap();
            choose_port(&Pod::from_json(&pod).unwrap(), &[service])
        };
        let own = |port: i32| json!([{"name": "main", "containerPort": port, "protocol": "TCP"}]);
        let to = |target: serde_json::Value| json!({"port": 80, "targetPort": target, "protocol": "TCP"});
        assert_eq!(chosen(own(5000), "web", json!([to(json!(81)), to(json!("main"))])), Some((5000, true)));
        assert_eq!(chosen(own(8080), "web", json!([to(json!(81))])), Some((81, true)));
        assert_eq!(chosen(own(8080), "other", json!([to(json!(81))])), Some((8080, false)));
        assert_eq!(chosen(own(5432), "other", json!([])), None);
        assert_eq!(chosen(own(8443), "web", json!([to(json!(8443))])), None);
    }
}
