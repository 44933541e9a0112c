//! What this server has: groups, versions, resources. Clients read it before anything else.

use std::sync::Arc;

use http::{HeaderValue, Response, header};
use schema::ObjectExt;
use serde_json::{Value, json};
use sha2::{Digest, Sha512};

use super::{
    Asked,
    body::{self, Body},
    document::document,
    negotiate::Offer,
    route,
};
use crate::{
    Status,
    aggregation::{
        Remote,
        served::{Group, Version, groups},
        unavailable,
    },
    catalog::{Catalog, Resource, Subresource, api_version},
    server::Server,
};

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

pub fn serve(server: &Arc<Server>, asked: &Asked, parts: &[&str]) -> Result<Response<Body>, Status> {
    let (catalog, remotes) = (server.registry.catalog(), server.registry.remotes());
    let is_root = parts.len() == 1;
    if is_root && wants_aggregated(asked) {
        return Ok(aggregated(asked, &catalog, &remotes, parts[0] == "api"));
    }
    let found = match parts {
        ["api"] => Some(versions(asked)),
        ["apis"] => {
            let groups = groups(&catalog, &remotes);
            let named: Vec<Value> = groups.iter().filter(|group| !group.name.is_empty()).map(describe).collect();
            Some(json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": named}))
        }
        ["apis", name] => {
            let found = groups(&catalog, &remotes).iter().find(|group| group.name == *name).map(describe);
            found.map(|mut object| {
                object["kind"] = "APIGroup".into();
                object["apiVersion"] = "v1".into();
                object
            })
        }
        ["api", version] => resources(&catalog, "", version),
        ["apis", group, version] => match server.registry.remote(group, version) {
            Some(remote) if remote.resources.is_none() => return Ok(unavailable()),
            Some(remote) => remote.resources.clone(),
            None => resources(&catalog, group, version),
        },
        _ => None,
    };
    let Some(found) = found else { return route::unknown(&catalog, if parts[0] == "api" { "" } else { parts[1] }) };
    let accepted = asked.accepted(Offer { protobuf: false, ..Offer::PLAIN })?;
    Ok(body::packed(&asked.parts.headers, 200, &accepted.content_type(false), document(&accepted, &found)?))
}

/// Clients that ask in several forms name the newest first.
fn wants_aggregated(asked: &Asked) -> bool {
    let clauses =
        asked.header(header::ACCEPT).split(',').map(|clause| clause.split(';').map(str::trim).collect::<Vec<_>>());
    for clause in clauses {
        let has = |parameter: &str| clause.contains(&parameter);
        if has("as=APIGroupDiscoveryList") && has("g=apidiscovery.k8s.io") && has("v=v2") && has("application/json") {
            return true;
        }
        if clause.len() == 1 {
            return false;
        }
    }
    false
}

fn versions(asked: &Asked) -> Value {
    let host = asked.parts.uri.authority().map_or_else(|| asked.header(header::HOST), |authority| authority.as_str());
    json!({
        "kind": "APIVersions", "versions": ["v1"],
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": host}],
    })
}

fn describe(group: &Group<'_>) -> Value {
    let shown =
        |version: &Version<'_>| json!({"groupVersion": api_version(group.name, version.name), "version": version.name});
    let versions: Vec<Value> = group.versions.iter().map(shown).collect();
    json!({"name": group.name, "versions": versions, "preferredVersion": versions[0]})
}

/// By name.
fn of_version<'a>(catalog: &'a Catalog, group: &str, version: &str) -> Vec<&'a Arc<Resource>> {
    let mut all: Vec<&Arc<Resource>> =
        catalog.resources().iter().filter(|known| known.group == group && known.version == version).collect();
    all.sort_by_key(|resource| &resource.plural);
    all
}

fn resources(catalog: &Catalog, group: &str, version: &str) -> Option<Value> {
    let mut listed = Vec::new();
    for resource in of_version(catalog, group, version) {
        let mut shown = json!({
            "name": resource.plural, "singularName": resource.singular, "namespaced": resource.namespaced,
            "kind": resource.kind, "verbs": resource.verbs,
        });
        if !resource.short_names.is_empty() {
            shown["shortNames"] = json!(resource.short_names);
        }
        if !resource.categories.is_empty() {
            shown["categories"] = json!(resource.categories);
        }
        if !resource.storage_hash.is_empty() {
            shown["storageVersionHash"] = resource.storage_hash.as_ref().into();
        }
        listed.push(shown);
        for subresource in parts(resource) {
            let mut shown = json!({
                "name": format!("{}/{}", resource.plural, subresource.name), "singularName": "",
                "namespaced": resource.namespaced, "kind": subresource.kind, "verbs": subresource.verbs,
            });
            if (&subresource.group, &subresource.version) != (&resource.group, &resource.version) {
                shown["group"] = subresource.group.as_ref().into();
                shown["version"] = subresource.version.as_ref().into();
            }
            listed.push(shown);
        }
    }
    let list = json!({
        "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": api_version(group, version), "resources": listed,
    });
    (!listed.is_empty()).then_some(list)
}

/// By name, but a custom resource's status comes before its scale.
fn parts(resource: &Resource) -> Vec<&Subresource> {
    let mut parts: Vec<&Subresource> = resource.subresources.iter().collect();
    if resource.custom.is_none() {
        parts.sort_by_key(|part| &part.name);
    }
    parts
}

fn aggregated(asked: &Asked, catalog: &Catalog, remotes: &[Arc<Remote>], is_core: bool) -> Response<Body> {
    let item = |group: &Group<'_>| {
        let here = |name: &str| {
            let resources: Vec<Value> =
                of_version(catalog, group.name, name).into_iter().map(|it| discovered(it)).collect();
            json!({"version": name, "resources": resources, "freshness": "Current"})
        };
        let versions =
            group.versions.iter().map(|version| version.remote.map_or_else(|| here(version.name), elsewhere));
        let metadata = if is_core { json!({}) } else { json!({"name": group.name}) };
        json!({"metadata": metadata, "versions": versions.collect::<Vec<Value>>()})
    };
    let items: Vec<Value> =
        groups(catalog, remotes).iter().filter(|group| group.name.is_empty() == is_core).map(item).collect();
    let list = json!({
        "kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {}, "items": items,
    });
    let bytes = list.to_string();
    let hash: String = Sha512::digest(bytes.as_bytes()).iter().map(|byte| format!("{byte:02X}")).collect();
    let tag = format!("\"{hash}\"");
    let mut response = if asked.header(header::IF_NONE_MATCH) == tag {
        let mut response = Response::new(body::full(bytes::Bytes::new()));
        *response.status_mut() = http::StatusCode::NOT_MODIFIED;
        response
    } else {
        body::packed(&asked.parts.headers, 200, AGGREGATED, bytes.into())
    };
    let headers = response.headers_mut();
    headers.insert(header::ETAG, HeaderValue::from_str(&tag).expect("a hash is plain text"));
    headers.append(header::VARY, HeaderValue::from_static("Accept"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("public"));
    response
}

fn discovered(resource: &Resource) -> Value {
    let subresource = |subresource: &Subresource| {
        let (group, version, kind) = (&subresource.group, &subresource.version, &subresource.kind);
        json!({
            "subresource": subresource.name, "verbs": subresource.verbs,
            "responseKind": {"group": group, "version": version, "kind": kind},
        })
    };
    let mut shown = json!({
        "resource": resource.plural,
        "responseKind": {"group": resource.group, "version": resource.version, "kind": resource.kind},
        "scope": if resource.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": resource.singular,
        "verbs": resource.verbs,
    });
    for (field, texts) in [("shortNames", &resource.short_names), ("categories", &resource.categories)] {
        if !texts.is_empty() {
            shown[field] = json!(texts);
        }
    }
    if !resource.subresources.is_empty() {
        shown["subresources"] = parts(resource).into_iter().map(subresource).collect();
    }
    shown
}

/// A version that another server has, from its older document.
fn elsewhere(remote: &Remote) -> Value {
    let Some(listed) = remote.resources.as_ref().map(|list| list.items("/resources")) else {
        // By this the namespace controller knows that there may be objects which it cannot see.
        return json!({"version": remote.version, "freshness": "Stale"});
    };
    let kind = |of: &Value| {
        let or = |field: &str, own: &str| of[field].as_str().filter(|text| !text.is_empty()).unwrap_or(own).to_owned();
        json!({"group": or("group", &remote.group), "version": or("version", &remote.version), "kind": of["kind"]})
    };
    let mut resources: Vec<Value> = Vec::new();
    for of in listed.iter().filter(|of| !of.text("/name").contains('/')) {
        let name = of.text("/name");
        let parts =
            listed.iter().filter_map(|part| Some((part.text("/name").strip_prefix(name)?.strip_prefix('/')?, part)));
        let parts: Vec<Value> = parts
            .map(|(part, of)| json!({"subresource": part, "responseKind": kind(of), "verbs": of["verbs"]}))
            .collect();
        let mut shown = json!({
            "resource": name, "responseKind": kind(of), "singularResource": of["singularName"], "verbs": of["verbs"],
            "scope": if of["namespaced"] == true { "Namespaced" } else { "Cluster" },
        });
        for field in ["shortNames", "categories"] {
            if of[field].is_array() {
                shown[field] = of[field].clone();
            }
        }
        if !parts.is_empty() {
            shown["subresources"] = parts.into();
        }
        resources.push(shown);
    }
    json!({"version": remote.version, "resources": resources, "freshness": "Current"})
}
