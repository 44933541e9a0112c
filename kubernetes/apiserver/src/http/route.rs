//! Whether a path leads to a resource at all.
//!
//! Authorization has judged the path as it was written. So it must mean what it says: with a namespace in the path of a
//! cluster's own objects, rights in that namespace would count for the whole cluster.

use http::Response;
use serde_json::json;

use super::{body::Body, path::Target, root::nothing};
use crate::{
    Status, Verb,
    catalog::{Catalog, Resource},
};

pub fn check(target: &Target, resource: &Resource) -> Result<(), Status> {
    let info = &target.info;
    let is_read_of_many = matches!(info.verb, Verb::List | Verb::Watch);
    let is_in_scope = target.is_in_namespace == resource.namespaced;
    let is_of_all_namespaces =
        resource.namespaced && (is_read_of_many || info.name.is_empty() && resource.custom.is_none());
    let has_more = !target.rest.trim_matches('/').is_empty() && info.subresource != "proxy";
    let has_slash = info.name.contains('/') || info.namespace.contains('/');
    // No subresource can be listed or watched, and a proxy would take the request for a GET.
    let is_read_of_parts = is_read_of_many && !info.subresource.is_empty();
    if !is_in_scope && !is_of_all_namespaces || has_more || has_slash || is_read_of_parts {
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
    let fits = is_read_of_many || is_in_scope && is_for_collections == info.name.is_empty();
    let is_passed_on = info.subresource == "proxy";
    if !fits || !is_passed_on && !verbs.iter().any(|verb| verb == info.verb.as_str()) {
        return Err(method_not_allowed());
    }
    let why = match info.name.as_str() {
        name @ ("." | "..") => format!("may not be '{name}'"),
        name if name.contains('%') => "may not contain '%'".to_owned(),
        _ => return Ok(()),
    };
    Err(Status::bad_request(format!("Name parameter invalid: {:?}: {why}", info.name)))
}

/// For what is not served: built-in groups say so by a `Status`.
pub fn unknown(catalog: &Catalog, group: &str) -> Result<Response<Body>, Status> {
    let is_built_in = catalog.resources().iter().any(|known| known.group == group && known.built_in.is_some());
    if is_built_in { Err(not_found()) } else { Ok(nothing()) }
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
