//! Derives the `RequestInfo` from a method and path. Source: apiserver, `pkg/endpoints/request/requestinfo.go`.

use http::Method;
use percent_encoding::percent_decode_str;

use super::{
    query::Query,
    route::{method_not_allowed, not_found},
};
use crate::api::{RequestInfo, Status, Verb};

/// A parsed request path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParsedPath {
    pub info: RequestInfo,
    /// The undecoded path after the subresource, which a proxy forwards.
    pub rest: String,
    /// Whether the path is below `namespaces/NAME`. False for a Namespace itself.
    pub is_in_namespace: bool,
}

/// The subresources of a Namespace, which would otherwise parse as namespaced resources.
const NAMESPACE_SUBRESOURCES: [&str; 2] = ["status", "finalize"];

pub fn read(method: &Method, raw_path: &str, query: &Query) -> Result<ParsedPath, Status> {
    let path = percent_decode_str(raw_path).decode_utf8_lossy().into_owned();
    let mut info = RequestInfo {
        verb: non_resource_verb(method),
        is_resource: false,
        path,
        group: String::new(),
        version: String::new(),
        resource: String::new(),
        subresource: String::new(),
        namespace: String::new(),
        name: String::new(),
    };
    // Split before decoding: a name may contain an escaped slash.
    let decode = |part: &str| percent_decode_str(part).decode_utf8_lossy().into_owned();
    let raw: Vec<&str> = raw_path.trim_matches('/').split('/').collect();
    let parts: Vec<String> = raw.iter().copied().map(decode).collect();
    let mut parts = parts.as_slice();
    let group = match parts {
        [api, _, _, ..] if api == "api" => {
            parts = &parts[1..];
            ""
        }
        [apis, group, _, _, ..] if apis == "apis" => {
            parts = &parts[2..];
            group
        }
        _ => return Ok(ParsedPath { info, rest: String::new(), is_in_namespace: false }),
    };
    info.is_resource = true;
    group.clone_into(&mut info.group);
    info.version.clone_from(&parts[0]);
    parts = &parts[1..];
    // The `/watch/` prefix is the deprecated form of `?watch=1`.
    let is_watch_path = parts[0] == "watch";
    if is_watch_path {
        parts = &parts[1..];
        if parts.is_empty() {
            let why = format!("unable to determine kind and namespace from url, {raw_path}");
            return Err(Status::bad_request(why));
        }
    }
    info.verb = resource_verb(method).ok_or_else(method_not_allowed)?;
    let mut is_in_namespace = false;
    if let [namespaces, namespace, ..] = parts
        && namespaces == "namespaces"
    {
        info.namespace.clone_from(namespace);
        if parts.get(2).is_some_and(|next| !NAMESPACE_SUBRESOURCES.contains(&next.as_str())) {
            is_in_namespace = !namespace.is_empty();
            parts = &parts[2..];
        }
    }
    info.resource.clone_from(&parts[0]);
    info.name = parts.get(1).cloned().unwrap_or_default();
    info.subresource = parts.get(2).cloned().unwrap_or_default();
    let mut rest: String = raw[raw.len() - parts.len()..].iter().skip(3).map(|part| format!("/{part}")).collect();
    if raw_path.ends_with('/') && !rest.ends_with('/') {
        rest.push('/');
    }
    match info.verb {
        Verb::Get if is_watch_path => info.verb = Verb::Watch,
        // The request would be authorized as a watch and then proxied with its own method.
        _ if is_watch_path => return Err(if info.subresource.is_empty() { method_not_allowed() } else { not_found() }),
        Verb::Get if info.name.is_empty() => {
            info.verb = if query.flag("watch").unwrap_or(false) { Verb::Watch } else { Verb::List };
            // This lets a user whose permission is limited by `resourceNames` list or watch that object.
            if let Some(name) = selected_name(query.text("fieldSelector")) {
                info.name = name.to_owned();
            }
        }
        Verb::Delete if info.name.is_empty() => info.verb = Verb::DeleteCollection,
        _ => {}
    }
    Ok(ParsedPath { info, rest, is_in_namespace })
}

/// Returns the name that a field selector requires, if any. Of several, that is the first in sorted order.
fn selected_name(selector: &str) -> Option<&str> {
    let value = selector.split(',').filter_map(|term| term.strip_prefix("metadata.name=")).min()?;
    let name = value.strip_prefix('=').unwrap_or(value);
    let is_name = !name.is_empty() && !name.contains(['/', '%', '\\']) && !matches!(name, "." | "..");
    is_name.then_some(name)
}

fn resource_verb(method: &Method) -> Option<Verb> {
    Some(match *method {
        Method::GET | Method::HEAD => Verb::Get,
        Method::POST => Verb::Create,
        Method::PUT => Verb::Update,
        Method::PATCH => Verb::Patch,
        Method::DELETE => Verb::Delete,
        // Only the proxy subresources accept OPTIONS.
        Method::OPTIONS => Verb::Options,
        _ => return None,
    })
}

fn non_resource_verb(method: &Method) -> Verb {
    match *method {
        Method::POST => Verb::Post,
        Method::PUT => Verb::Put,
        Method::PATCH => Verb::Patch,
        Method::DELETE => Verb::Delete,
        Method::HEAD => Verb::Head,
        Method::OPTIONS => Verb::Options,
        _ => Verb::Get,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_get(path: &str, query: &str) -> (String, ParsedPath) {
        let target = read(&Method::GET, path, &Query::read(Some(query))).unwrap();
        let info = &target.info;
        let parts = [info.verb.as_str(), &info.group, &info.resource, &info.subresource, &info.namespace, &info.name];
        (parts.join(" "), target)
    }

    #[test]
    fn paths_are_parsed() {
        for (path, query, expected) in [
            ("/api/v1/pods", "", "list  pods   "),
            ("/api/v1/pods", "watch=true", "watch  pods   "),
            ("/api/v1/namespaces/a/pods/b/log", "", "get  pods log a b"),
            ("/api/v1/namespaces/a/status", "", "get  namespaces status a a"),
            ("/api/v1/namespaces/a", "", "get  namespaces  a a"),
            ("/apis/apps/v1/watch/namespaces/a/deployments", "", "watch apps deployments  a "),
            ("/api/v1/nodes", "fieldSelector=metadata.name%3Dn1", "list  nodes   n1"),
            (
                "/apis/rbac.authorization.k8s.io/v1/clusterroles/system%3Anode",
                "",
                "get rbac.authorization.k8s.io clusterroles   system:node",
            ),
        ] {
            assert_eq!(read_get(path, query).0, expected, "{path}?{query}");
        }
        assert_eq!(read_get("/api/v1/namespaces/a/services/b/proxy/x/a%20b/", "").1.rest, "/x/a%20b/");
        assert!(!read_get("/apis/apps/v1", "").1.info.is_resource);
    }
}
