//! Checks that a path and verb are valid for a resource.
//!
//! Authorization used the path as written, so it must match the resource's scope. If the path of a cluster-scoped
//! object could include a namespace, permissions in that namespace would apply to the whole cluster.

use http::Response;
use serde_json::json;

use super::{body::Body, path::ParsedPath, root::page_not_found};
use crate::{
    api::{Status, Verb},
    catalog::{Catalog, Resource},
};

pub fn check(target: &ParsedPath, resource: &Resource) -> Result<(), Status> {
    let info = &target.info;
    let is_list_or_watch = matches!(info.verb, Verb::List | Verb::Watch);
    let is_in_scope = target.is_in_namespace == resource.namespaced;
    let is_of_all_namespaces =
        resource.namespaced && (is_list_or_watch || info.name.is_empty() && resource.custom.is_none());
    let has_extra_path = !target.rest.trim_matches('/').is_empty() && info.subresource != "proxy";
    let has_slash = info.name.contains('/') || info.namespace.contains('/');
    // No subresource can be listed or watched, and a proxy would treat the request as a GET.
    let is_subresource_list = is_list_or_watch && !info.subresource.is_empty();
    if !is_in_scope && !is_of_all_namespaces || has_extra_path || has_slash || is_subresource_list {
        return Err(not_found());
    }
    let unknown = || match resource.custom {
        Some(_) => Status::not_found(&resource.group, &resource.plural, &info.name),
        None => not_found(),
    };
    let verbs = match info.subresource.as_str() {
        "" => &resource.verbs,
        name => &resource.subresource(name).ok_or_else(unknown)?.verbs,
    };
    let is_for_collections = info.subresource.is_empty() && matches!(info.verb, Verb::Create | Verb::DeleteCollection);
    let fits = is_list_or_watch || is_in_scope && is_for_collections == info.name.is_empty();
    let is_proxy = info.subresource == "proxy";
    if !fits || !is_proxy && !verbs.iter().any(|verb| verb == info.verb.as_str()) {
        return Err(method_not_allowed());
    }
    let why = match info.name.as_str() {
        name @ ("." | "..") => format!("may not be '{name}'"),
        name if name.contains('%') => "may not contain '%'".to_owned(),
        _ => return Ok(()),
    };
    Err(Status::bad_request(format!("Name parameter invalid: {:?}: {why}", info.name)))
}

/// The response for an unknown path: a `Status` in built-in groups, and a plain-text 404 elsewhere.
pub fn unknown(catalog: &Catalog, group: &str) -> Result<Response<Body>, Status> {
    let is_built_in = catalog.resources().iter().any(|known| known.group == group && known.built_in.is_some());
    if is_built_in { Err(not_found()) } else { Ok(page_not_found()) }
}

pub fn not_found() -> Status {
    without_details(Status::new(404, "NotFound", "the server could not find the requested resource"))
}

pub fn method_not_allowed() -> Status {
    let why = "the server does not allow this method on the requested resource";
    without_details(Status::new(405, "MethodNotAllowed", why))
}

fn without_details(mut status: Status) -> Status {
    status.details = json!({});
    status
}
