//! Ingresses that no controller serves, whose backends or certificates are missing, or whose annotations
//! have no effect.

use std::net::IpAddr;

use api_types::{
    ApiObject, Json as _,
    core::{ConfigMap, Node, Pod, PodIP, Protocol, Secret, Service, ServicePort},
    networking::{Ingress, IngressClass, IngressServiceBackend, IngressTLS, NetworkPolicy, PathType},
};
use network::policies::{Direction, ingress_proxy_addresses, ingress_proxy_pod};
use serde_json::json;

use super::{
    policies::{self, Destination, Outcome},
    service,
};
use crate::{
    Finding, ObjectRef,
    events::{self, Events},
    explanation::{Diagnosis, through},
    reader::{Lookup, Reader},
    text,
};

const BACKEND: &str = "IngressBackend";
/// The number of proxy nodes, and of endpoints, between which policies are judged.
const JUDGED_MAX: usize = 10;
const CONTROLLER: &str = "rudder.io/ingress";
/// Creates the class `nginx` for Rudder's controller, or replaces it, since a class's controller cannot be changed.
const TAKE_NGINX_CLASS: &str = r#"echo '{"apiVersion":"networking.k8s.io/v1","kind":"IngressClass","metadata":{"name":"nginx"},"spec":{"controller":"rudder.io/ingress"}}' | kubectl replace --force -f -"#;

pub async fn diagnose(reader: &mut Reader<'_>, ingress: &Ingress) -> Diagnosis {
    let namespace = ingress.namespace();
    let spec = &ingress.spec;
    let mut findings = Vec::new();
    let backends = backends(ingress);
    reader.checked("its class, backends, endpoints and Secrets");
    for backend in &backends {
        let found = backend_findings(reader, ingress, backend).await;
        findings.extend(through(&ObjectRef::named::<Service>(namespace, &backend.name), found));
    }
    let mut has_read_secrets = true;
    for tls in &spec.tls {
        let Some(name) = tls.secret_name.non_empty() else { continue };
        match reader.get::<Secret>(namespace, name).await {
            Lookup::Missing if has_automatic_certificates(reader, ingress, tls).await => {}
            Lookup::Missing => {
                let cause = format!("Its certificate should be in the Secret {name}, which does not exist.");
                let next = "Create it with `kubectl create secret tls`, or ask about the Certificate that should.";
                findings
                    .push(Finding::new("MissingSecret", cause, next).at(ObjectRef::named::<Secret>(namespace, name)));
            }
            Lookup::Found(_) => {}
            Lookup::Unknown => has_read_secrets = false,
        }
    }
    let has_address = !ingress.status.load_balancer.ingress.is_empty();
    let events = Events::of(reader, &ingress.metadata).await;
    let this = ObjectRef::of(ingress);
    let mut warnings = events.standing();
    reader.hint(&this, events.current(None).into_iter().map(events::finding).chain(fixed_rewrite(ingress)));
    let is_ours =
        warnings.iter().any(|event| event.reason == "UnsupportedAnnotation") || is_ours(reader, ingress).await;
    let unhonoured = if is_ours { ::ingress::unhonoured_annotations(ingress) } else { Vec::new() };
    findings.extend(unhonoured.iter().map(|sentence| {
        let next = "Correct or remove the annotation. docs/rudder/ingress-nginx.md lists those that are honoured.";
        Finding::new("IngressAnnotation", format!("The annotation {sentence}."), next)
    }));
    // Other nodes serve an Ingress that has an address.
    reader
        .hint(&this, warnings.extract_if(.., |it| has_address && it.reason == "PortUnavailable").map(events::finding));
    // A shared host is served with the certificate of its first Ingress.
    reader.hint(&this, warnings.extract_if(.., |it| it.message.contains("is not used for")).map(events::finding));
    // The checks above have said more about these.
    let lacks_backend = findings.iter().any(|finding| finding.reason == BACKEND);
    warnings.retain(|event| match event.reason.as_str() {
        "UnsupportedAnnotation" => false,
        "InvalidAnnotation" => !unhonoured.iter().any(|sentence| event.message == sentence.as_str()),
        "InvalidBackend" => !lacks_backend,
        _ => !(has_read_secrets && event.message.starts_with("there is no Secret")),
    });
    let is_explained = warnings
        .iter()
        .any(|event| matches!(event.reason.as_str(), "HostConflict" | "LimitExceeded" | "NoNodes" | "PortUnavailable"));
    findings.extend(warnings.into_iter().map(events::finding));
    if !has_address && !is_explained && !reader.is_simulated().await {
        let finding = not_served(reader, ingress).await;
        // Another controller may serve an Ingress without publishing an address.
        match reader.get::<IngressClass>("", class_name(ingress).unwrap_or_default()).await {
            Lookup::Found(_) if !is_ours => reader.hint(&this, [finding]),
            _ => findings.push(finding),
        }
    }
    let state = format!(
        "{}, {}",
        if has_address { "it has an address" } else { "it has no address" },
        text::count(backends.len(), "backend")
    );
    Diagnosis { state, findings }
}

/// Whether all hosts of a TLS entry have certificates from ACME, which stand in for its Secret.
async fn has_automatic_certificates(reader: &mut Reader<'_>, ingress: &Ingress, tls: &IngressTLS) -> bool {
    let mut hosts: Vec<&str> = tls.hosts.iter().map(|host| host.as_str()).collect();
    if hosts.is_empty() {
        hosts.extend(ingress.spec.rules.iter().map(|rule| rule.host.as_str()));
    }
    if hosts.is_empty() || !is_ours(reader, ingress).await {
        return false;
    }
    let Lookup::Found(settings) = reader.get::<ConfigMap>("kube-system", "rudder-ingress").await else { return false };
    let record = reader.get::<ConfigMap>("kube-system", "rudder-ingress-hosts").await;
    let owners = match &record {
        Lookup::Found(record) => record.data.get_str("owners").unwrap_or_default(),
        Lookup::Missing | Lookup::Unknown => "",
    };
    let mut as_owner = Ingress::clone(ingress);
    for host in hosts {
        // The Secret of a shared host is named after the namespace that owns the host.
        let owner = owners.lines().find_map(|line| line.strip_prefix(host)?.strip_prefix(' '));
        as_owner.metadata.namespace = owner.unwrap_or(ingress.namespace()).into();
        let Some(key) = ::ingress::automatic_certificate(&settings, &as_owner, host) else { return false };
        if !matches!(reader.get::<Secret>(&key.namespace, &key.name).await, Lookup::Found(_)) {
            return false;
        }
    }
    true
}

/// The deprecated annotation takes precedence.
fn class_name(ingress: &Ingress) -> Option<&str> {
    ingress.annotation("kubernetes.io/ingress.class").or(ingress.spec.ingress_class_name.as_deref())
}

/// Whether the Ingress is for the built-in controller.
async fn is_ours(reader: &mut Reader<'_>, ingress: &Ingress) -> bool {
    let name = class_name(ingress);
    match reader.get::<IngressClass>("", name.unwrap_or("rudder")).await {
        Lookup::Found(class) => {
            let is_default = class.annotation("ingressclass.kubernetes.io/is-default-class") == Some("true");
            class.spec.controller == CONTROLLER && (name.is_some() || is_default)
        }
        Lookup::Missing => false,
        Lookup::Unknown => name == Some("rudder"),
    }
}

/// A target without a capture group is often copied from an example, and is right only for a single page.
fn fixed_rewrite(ingress: &Ingress) -> Option<Finding> {
    let target = ingress.annotation("nginx.ingress.kubernetes.io/rewrite-target").filter(|it| !it.contains('$'))?;
    let mut paths = ingress.spec.rules.iter().filter_map(|rule| rule.http.as_deref()).flat_map(|http| &http.paths);
    let path = &paths.find(|it| it.path_type != Some(PathType::Exact) && it.path != target)?.path;
    let cause = format!("Its rewrite-target turns every path below {path} into {target}, also those of scripts.");
    let next = "Remove the annotation, or keep the rest of the path: /app(/|$)(.*) with the target /$2.";
    Some(Finding::new("FixedRewrite", cause, next))
}

/// Each backend once.
fn backends(ingress: &Ingress) -> Vec<&IngressServiceBackend> {
    let paths = ingress.spec.rules.iter().filter_map(|rule| rule.http.as_deref()).flat_map(|http| &http.paths);
    let all = paths.map(|path| &path.backend).chain(ingress.spec.default_backend.as_deref());
    let mut backends = Vec::new();
    for backend in all.filter_map(|backend| backend.service.as_deref()) {
        if !backends.contains(&backend) {
            backends.push(backend);
        }
    }
    backends
}

async fn backend_findings(reader: &mut Reader<'_>, ingress: &Ingress, backend: &IngressServiceBackend) -> Vec<Finding> {
    let namespace = ingress.namespace();
    let name = &backend.name;
    let wanted = &backend.port;
    let service = match reader.get::<Service>(namespace, name).await {
        Lookup::Found(service) if service.spec.external_name.is_empty() => service,
        Lookup::Missing => {
            let cause = format!("Its backend, the Service {name}, does not exist.");
            return vec![Finding::new(
                BACKEND,
                cause,
                "Create the Service in the Ingress's namespace, or correct the name.",
            )];
        }
        Lookup::Found(alias) => {
            reader.not_tried("a connection to the name that an ExternalName Service stands for");
            return Vec::from_iter(denied_behind(reader, ingress, backend, &alias).await);
        }
        Lookup::Unknown => return Vec::new(),
    };
    let ports = &service.spec.ports;
    let port =
        ports.iter().find(|it| if wanted.name.is_empty() { it.port == wanted.number } else { it.name == wanted.name });
    let port = port.or_else(|| ::ingress::backend_port(ingress, wanted, &service));
    if port.is_none() {
        let wanted = wanted.name.non_empty().map_or_else(|| wanted.number.to_string(), str::to_owned);
        let finding =
            Finding::new(BACKEND, format!("The Service {name} has no port {wanted}."), "Correct the backend's port.");
        return vec![finding.with([service::describe_ports(&service)])];
    }
    let mut findings = service::as_backend(reader, &service, port).await;
    findings.extend(denied(reader, ingress, &service, port).await);
    findings
}

/// Like [`denied`], for the Service that an ExternalName Service names.
async fn denied_behind(
    reader: &mut Reader<'_>,
    ingress: &Ingress,
    backend: &IngressServiceBackend,
    alias: &Service,
) -> Option<Finding> {
    let [name, namespace, "svc", ..] = alias.spec.external_name.split('.').collect::<Vec<_>>()[..] else { return None };
    let Lookup::Found(service) = reader.get::<Service>(namespace, name).await else { return None };
    let number = ::ingress::backend_port(ingress, &backend.port, alias).map_or(backend.port.number, |it| it.port);
    let port = service.spec.ports.iter().find(|it| it.port == number)?;
    denied(reader, ingress, &service, Some(port)).await
}

/// Finds a NetworkPolicy that keeps the built-in proxy from an endpoint.
async fn denied(
    reader: &mut Reader<'_>,
    ingress: &Ingress,
    service: &Service,
    port: Option<&ServicePort>,
) -> Option<Finding> {
    let has_policies = !reader.list::<NetworkPolicy>(service.namespace()).await?.is_empty();
    if has_policies && (!is_ours(reader, ingress).await || policies::are_disabled(reader).await) {
        reader.not_tried("whether NetworkPolicies let its controller in");
        return None;
    }
    reader.checked("NetworkPolicies");
    if !has_policies {
        return None;
    }
    let mut proxies = reader.list::<Node>("").await?;
    proxies.retain(|node| node.annotation("rudder.io/ingress") == Some("serving"));
    proxies.truncate(JUDGED_MAX);
    let pods = service::pods(reader, service).await?;
    let mut endpoints = service::endpoints(reader, service, port).await?;
    endpoints.truncate(JUDGED_MAX);
    for endpoint in &endpoints {
        let pod =
            pods.iter().find(|pod| endpoint.pod.as_deref() == Some(pod.name()) && !pod.spec.host_network).cloned();
        let address = endpoint.address;
        let protocol = Protocol::TCP;
        let to = Destination { address, protocol, port: endpoint.port, pod, is_built_in_dns: false };
        // A proxy always reaches its own node's pods for the Ingresses of their namespace.
        let exempt = to.pod.as_ref().filter(|pod| pod.namespace() == ingress.namespace());
        for node in proxies.iter().filter(|node| exempt.is_none_or(|pod| pod.spec.node_name != node.name())) {
            // Which address the node uses depends on its route, so only a policy that allows none is a finding.
            let mut outcomes = Vec::new();
            for source in sources(node, address) {
                outcomes.push(policies::judge(reader, &source, &to, Direction::Ingress).await);
            }
            if outcomes.iter().all(|outcome| matches!(outcome, Outcome::Dropped(_)))
                && let Some(Outcome::Dropped(finding)) = outcomes.into_iter().next()
            {
                let name = node.name();
                return Some(finding.with([format!("The proxy on the node {name} counts as such a pod.")]));
            }
        }
    }
    None
}

/// The node's proxy as a source of packets to `to`: with its own addresses, and with that of its tunnel.
fn sources(node: &Node, to: IpAddr) -> Vec<Pod> {
    let source = |address: IpAddr| {
        let mut pod = ingress_proxy_pod();
        pod.status.pod_ips.push(PodIP::from_json(&json!({"ip": address.to_string()})).ok()?);
        Some(pod)
    };
    ingress_proxy_addresses(node)
        .into_iter()
        .filter(|address| address.is_ipv4() == to.is_ipv4())
        .filter_map(source)
        .collect()
}

async fn not_served(reader: &mut Reader<'_>, ingress: &Ingress) -> Finding {
    const NOT_SERVED: &str = "IngressNotServed";
    const CHOOSE: &str = "Set spec.ingressClassName to a class that `kubectl get ingressclass` lists.";
    let Some(name) = class_name(ingress) else {
        return Finding::new(NOT_SERVED, "It has no class, and no controller has taken it.", CHOOSE);
    };
    let finding = match reader.get::<IngressClass>("", name).await {
        Lookup::Missing if name == "nginx" => {
            let next = format!("Let Rudder serve that class: `{TAKE_NGINX_CLASS}`.");
            Finding::new(NOT_SERVED, "Its class nginx does not exist.", next)
        }
        Lookup::Found(class) if name == "nginx" && class.spec.controller != CONTROLLER => {
            let cause = format!("Its class nginx is for {}, which has not given it an address.", class.spec.controller);
            let next = format!("If that controller is gone, let Rudder serve the class: `{TAKE_NGINX_CLASS}`.");
            Finding::new(NOT_SERVED, cause, next)
        }
        Lookup::Missing => Finding::new(NOT_SERVED, format!("Its class {name} does not exist."), CHOOSE),
        _ => {
            let cause = format!("The controller of the class {name} has not given it an address.");
            Finding::new(NOT_SERVED, cause, "If it is new, ask again. Otherwise check that the controller runs.")
        }
    };
    finding.at(ObjectRef::named::<IngressClass>("", name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rewrite_that_drops_the_rest_of_the_path_gets_a_hint() {
        for (path, type_, target, expected) in [
            ("/*", "ImplementationSpecific", "/", true),
            ("/a", "Exact", "/", false),
            ("/a/(.*)", "Prefix", "/$1", false),
        ] {
            let metadata = json!({"annotations": {"nginx.ingress.kubernetes.io/rewrite-target": target}});
            let spec = json!({"rules": [{"http": {"paths": [{"path": path, "pathType": type_}]}}]});
            let ingress = Ingress::from_json(&json!({"metadata": metadata, "spec": spec})).unwrap();
            assert_eq!(fixed_rewrite(&ingress).is_some(), expected, "{path}");
        }
    }
}
