//! The paths, default backend and annotations of an Ingress.

use api_client::Key;
use api_types::{
    ApiObject as _,
    networking::{HTTPIngressPath, Ingress, IngressBackend, PathType},
};

use super::{Host, Plan, backends::ServicePort, describe, owners::SHARED_WITH};
use crate::{
    config::{ANY_HOST, Match, Route},
    path,
};

const SSL_REDIRECT: &str = "rudder.io/ssl-redirect";
/// Parts of other controllers' annotations that restrict access.
const RESTRICTIONS: [&str; 8] =
    ["auth-", "source-range", "allow-list", "whitelist", "middlewares", "entrypoints", "tls.options", "snippet"];

/// Adds the Ingress's routes for one host.
pub(super) fn add<'a>(ingress: &'a Ingress, name: &str, host: &mut Host<'a>, plan: &mut Plan) {
    let rules = ingress.spec.rules.iter().filter(|rule| rule.host == name);
    let is_restricted = foreign_annotations(ingress).any(is_restriction);
    let mut wanted: Vec<(Match, &IngressBackend, &str)> = Vec::new();
    for path in rules.filter_map(|rule| rule.http.as_ref()).flat_map(|http| &http.paths) {
        match parse(path) {
            Ok(Match::Prefix(prefix)) if is_restricted => {
                wanted.push((Match::Start(prefix), &path.backend, &path.path))
            }
            Err(_) if is_restricted => wanted.push((literal_start(&path.path), &path.backend, &path.path)),
            Ok(parsed) => wanted.push((parsed, &path.backend, &path.path)),
            Err(cause) => plan.warn(ingress, "InvalidPath", format!("{name}{} is not served: {cause}", path.path)),
        }
    }
    wanted.extend(ingress.spec.default_backend.as_deref().map(|backend| (Match::Default, backend, "")));
    for (path, backend, text) in wanted {
        if let Some(first) = host.paths.get(&path) {
            // For an Ingress with hosts, the requests for unknown hosts are only a side line of its default backend.
            if path != Match::Default {
                plan.warn(ingress, "PathConflict", format!("{name}{text} is not served: {} has it", describe(first)));
            } else if name != ANY_HOST || ingress.spec.rules.is_empty() {
                plan.warn(ingress, "PathConflict", format!("the default backend of {} comes first", describe(first)));
            }
            continue;
        }
        // A route that cannot work still has its requests, which would otherwise go to a shorter prefix.
        let backend = service_port(ingress, backend, plan).filter(|_| !is_restricted);
        let redirects_to_https = ingress.annotation(SSL_REDIRECT) == Some("true");
        host.paths.insert(path.clone(), ingress);
        host.routes.push((ingress, Route { path, backend, redirects_to_https, is_plain_only: false }));
        plan.served.insert(Key::from_object(ingress));
    }
}

fn parse(path: &HTTPIngressPath) -> Result<Match, &'static str> {
    let text = path.path.non_empty().unwrap_or("/");
    if text.contains(['?', '#']) || text.contains(char::is_control) {
        return Err("the path has '?', '#' or a control character");
    }
    let mut canonical = path::canonical(text)?.into_owned();
    match path.path_type {
        Some(PathType::Exact) => return Ok(Match::Exact(canonical)),
        Some(PathType::Prefix) => {}
        _ if text.contains(['*', '(', '[', '{', '|', '$', '^']) => {
            return Err("ImplementationSpecific means Prefix, and there are no patterns");
        }
        _ => {}
    }
    canonical.pop_if(|last| *last == b'/');
    Ok(Match::Prefix(canonical))
}

/// Matches at least all paths that a pattern may stand for.
fn literal_start(pattern: &str) -> Match {
    let end = pattern.find(|it: char| !it.is_ascii_alphanumeric() && !"/-_".contains(it)).unwrap_or(pattern.len());
    // These make the character before them optional.
    let end = end.saturating_sub(usize::from(pattern[end..].starts_with(['?', '*', '{'])));
    Match::Start(path::canonical(&pattern[..end]).map(|start| start.into_owned()).unwrap_or_default())
}

fn service_port(ingress: &Ingress, backend: &IngressBackend, plan: &mut Plan) -> Option<String> {
    let Some(service) = &backend.service else {
        plan.warn(ingress, "InvalidBackend", "a backend must be a Service, not a resource".into());
        return None;
    };
    let (key, port) = (Key::new(ingress.namespace(), service.name.as_str()), &service.port);
    let name = format!("{key}:{}", port.name.non_empty().map_or_else(|| port.number.to_string(), str::to_owned));
    let new = || ServicePort { service: key, port: port.clone(), ingresses: Default::default() };
    plan.ports.entry(name.clone()).or_insert_with(new).ingresses.insert(Key::from_object(ingress));
    Some(name)
}

/// The annotations for ingress-nginx, Traefik and the like.
fn foreign_annotations(ingress: &Ingress) -> impl Iterator<Item = &str> {
    let keys = ingress.metadata.annotations.keys().map(|key| key.as_str());
    keys.filter(|key| key.split_once('/').is_some_and(|(domain, _)| domain.ends_with("ingress.kubernetes.io")))
}

fn is_restriction(annotation: &str) -> bool {
    RESTRICTIONS.iter().any(|part| annotation.contains(part))
}

pub(super) fn check_annotations(ingress: &Ingress, plan: &mut Plan) {
    for key in foreign_annotations(ingress) {
        let effect = if is_restriction(key) { "may restrict access, so all requests get 503" } else { "has no effect" };
        plan.warn(ingress, "UnsupportedAnnotation", format!("{key} is for another controller and {effect}"));
    }
    for (key, value) in &ingress.metadata.annotations {
        let cause = match (key.as_str(), value.as_str()) {
            (SHARED_WITH, _) | (SSL_REDIRECT, "true" | "false") => continue,
            (SSL_REDIRECT, _) => "must be \"true\" or \"false\"",
            (key, _) if key.starts_with("rudder.io/") => "is not an annotation of an Ingress",
            _ => continue,
        };
        plan.warn(ingress, "InvalidAnnotation", format!("{key} {cause}"));
    }
}
