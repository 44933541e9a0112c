//! What can be asked, and its syntax on a command line.

use crate::Error;

/// An object to explain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// As kubectl takes it: `pod`, `deploy`, `deployments.apps`.
    pub kind: String,
    /// Ignored for a cluster-scoped kind.
    pub namespace: String,
    pub name: String,
}

impl Target {
    /// Parses `KIND/NAME`.
    pub fn parse(text: &str, namespace: &str) -> Result<Self, Error> {
        let parts = text.split_once('/').filter(|(kind, name)| is_name(kind) && is_name(name));
        let invalid = || Error::Invalid(format!("{text:?} is not KIND/NAME, such as deployment/web"));
        let (kind, name) = parts.ok_or_else(invalid)?;
        Ok(Self { kind: kind.into(), namespace: namespace.into(), name: name.into() })
    }
}

/// A connection from a pod to a port of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connection {
    pub pod_namespace: String,
    pub pod: String,
    pub service_namespace: String,
    pub service: String,
    /// A number or a name. `None` means the Service's only port.
    pub port: Option<String>,
    /// `TCP`, `UDP` or `SCTP`. `None` prefers TCP.
    pub protocol: Option<String>,
}

impl Connection {
    /// Parses `[NAMESPACE/]POD` and `[NAMESPACE/]SERVICE[:PORT[/PROTOCOL]]`. The Service may also be written as in DNS,
    /// `SERVICE.NAMESPACE`, and both may start with their kind, as in `pod/web`.
    pub fn parse(from: &str, to: &str, namespace: &str) -> Result<Self, Error> {
        let bad_pod = || Error::Invalid(format!("{from:?} is not [NAMESPACE/]POD"));
        let bad_service = || Error::Invalid(format!("{to:?} is not [NAMESPACE/]SERVICE:PORT"));
        let (pod_namespace, pod) = split(from, &["pod", "pods", "po"], namespace).ok_or_else(bad_pod)?;
        let (service, port) = to.split_once(':').map_or((to, None), |(service, port)| (service, Some(port)));
        let (namespace, service) =
            split(service, &["service", "services", "svc"], namespace).ok_or_else(bad_service)?;
        let mut labels = service.split('.');
        let service = labels.next().unwrap_or(service);
        let service_namespace = labels.next().unwrap_or(namespace);
        let (port, protocol) = match port.and_then(|port| port.split_once('/')) {
            Some((port, protocol)) => (Some(port), Some(protocol)),
            None => (port, None),
        };
        if ![Some(service), Some(service_namespace), port, protocol].into_iter().flatten().all(is_name) {
            return Err(bad_service());
        }
        Ok(Self {
            pod_namespace: pod_namespace.into(),
            pod: pod.into(),
            service_namespace: service_namespace.into(),
            service: service.into(),
            port: port.map(str::to_owned),
            protocol: protocol.map(str::to_uppercase),
        })
    }
}

/// Returns the namespace and the name of `[KIND/|NAMESPACE/]NAME`.
fn split<'a>(text: &'a str, kinds: &[&str], default: &'a str) -> Option<(&'a str, &'a str)> {
    let (namespace, name) = text.split_once('/').unwrap_or((default, text));
    let namespace = if text.contains('/') && kinds.contains(&namespace) { default } else { namespace };
    (is_name(namespace) && is_name(name)).then_some((namespace, name))
}

/// Whether the text can be a segment of an API path. With an empty name, a request would list all objects.
pub fn is_name(text: &str) -> bool {
    !matches!(text, "" | "." | "..") && !text.contains('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_has_several_spellings() {
        let parse = |from: &str, to: &str| {
            let it = Connection::parse(from, to, "own").ok()?;
            let port = it.port.unwrap_or_default();
            let protocol = it.protocol.unwrap_or_default();
            Some(format!("{}/{} {}/{} {port} {protocol}", it.pod_namespace, it.pod, it.service_namespace, it.service))
        };
        assert_eq!(parse("a.1", "b").unwrap(), "own/a.1 own/b  ");
        assert_eq!(parse("x/a", "y/b:53/udp").unwrap(), "x/a y/b 53 UDP");
        assert_eq!(parse("pod/a", "svc/b:http").unwrap(), "own/a own/b http ");
        assert_eq!(parse("a", "b.y.svc.cluster.local:80").unwrap(), "own/a y/b 80 ");
        for (from, to) in [("", "b"), ("a/", "b"), ("a/b/c", "b"), ("a", ":80"), ("a", "b:"), ("a", "b.:80")] {
            assert_eq!(parse(from, to), None, "{from} {to}");
        }
    }
}
