//! Legacy and aggregated discovery of API groups, versions and resources.

use std::{collections::BTreeMap, sync::Arc};

use http::{HeaderValue, Response, header};
use schema::ObjectExt;
use serde_json::{Value, json};
use sha2::{Digest, Sha512};

use super::{
    RequestContext,
    body::{self, Body},
    document::document,
    negotiate::EndpointRestrictions,
    route,
};
use crate::{
    api::Status,
    catalog::{Catalog, Resource, Subresource, api_version},
    http::{
        aggregation::unavailable,
        api_groups::{Group, Version, groups},
        state::Server,
    },
    outbound::extension_server::ExtensionServer,
};

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

pub fn serve(server: &Arc<Server>, context: &RequestContext, parts: &[&str]) -> Result<Response<Body>, Status> {
    let catalog = server.registry.catalog();
    let remotes = server.registry.extension_servers();
    let is_root = parts.len() == 1;
    if is_root && wants_aggregated(context) {
        return Ok(aggregated(context, &catalog, &remotes, parts[0] == "api"));
    }
    let found = match parts {
        ["api"] => Some(versions(context)),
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
    let accepted = context.accepted(EndpointRestrictions { protobuf: false, ..EndpointRestrictions::PLAIN })?;
    Ok(body::packed(&context.parts.headers, 200, &accepted.content_type(false), document(&accepted, &found)?))
}

/// Whether the client prefers aggregated discovery. Clients list the newest format first.
fn wants_aggregated(context: &RequestContext) -> bool {
    let clauses =
        context.header(header::ACCEPT).split(',').map(|clause| clause.split(';').map(str::trim).collect::<Vec<_>>());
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

fn versions(context: &RequestContext) -> Value {
    let host =
        context.parts.uri.authority().map_or_else(|| context.header(header::HOST), |authority| authority.as_str());
    json!({
        "kind": "APIVersions", "versions": ["v1"],
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": host}],
    })
}

fn describe(group: &Group<'_>) -> Value {
    let entry =
        |version: &Version<'_>| json!({"groupVersion": api_version(group.name, version.name), "version": version.name});
    let versions: Vec<Value> = group.versions.iter().map(entry).collect();
    json!({"name": group.name, "versions": versions, "preferredVersion": versions[0]})
}

/// Returns the resources of a group version, sorted by name.
fn of_version<'a>(catalog: &'a Catalog, group: &str, version: &str) -> Vec<&'a Arc<Resource>> {
    let mut all: Vec<&Arc<Resource>> =
        catalog.resources().iter().filter(|known| known.group == group && known.version == version).collect();
    all.sort_by_key(|resource| &resource.plural);
    all
}

fn resources(catalog: &Catalog, group: &str, version: &str) -> Option<Value> {
    let mut listed = Vec::new();
    for resource in of_version(catalog, group, version) {
        let mut entry = json!({
            "name": resource.plural, "singularName": resource.singular, "namespaced": resource.namespaced,
            "kind": resource.kind, "verbs": resource.verbs,
        });
        if !resource.short_names.is_empty() {
            entry["shortNames"] = json!(resource.short_names);
        }
        if !resource.categories.is_empty() {
            entry["categories"] = json!(resource.categories);
        }
        if !resource.storage_hash.is_empty() {
            entry["storageVersionHash"] = resource.storage_hash.as_ref().into();
        }
        listed.push(entry);
        for subresource in subresources(resource) {
            let mut entry = json!({
                "name": format!("{}/{}", resource.plural, subresource.name), "singularName": "",
                "namespaced": resource.namespaced, "kind": subresource.kind, "verbs": subresource.verbs,
            });
            if (&subresource.group, &subresource.version) != (&resource.group, &resource.version) {
                entry["group"] = subresource.group.as_ref().into();
                entry["version"] = subresource.version.as_ref().into();
            }
            listed.push(entry);
        }
    }
    let list = json!({
        "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": api_version(group, version), "resources": listed,
    });
    (!listed.is_empty()).then_some(list)
}

/// Returns the subresources sorted by name, except that a custom resource's `status` precedes `scale`.
fn subresources(resource: &Resource) -> Vec<&Subresource> {
    let mut parts: Vec<&Subresource> = resource.subresources.iter().collect();
    if resource.custom.is_none() {
        parts.sort_by_key(|part| &part.name);
    }
    parts
}

fn aggregated(
    context: &RequestContext,
    catalog: &Catalog,
    remotes: &[Arc<ExtensionServer>],
    is_core: bool,
) -> Response<Body> {
    let item = |group: &Group<'_>| {
        let local_version = |name: &str| {
            let resources: Vec<Value> =
                of_version(catalog, group.name, name).into_iter().map(|it| resource_discovery(it)).collect();
            json!({"version": name, "resources": resources, "freshness": "Current"})
        };
        let versions = group
            .versions
            .iter()
            .map(|version| version.remote.map_or_else(|| local_version(version.name), remote_version));
        let metadata = if is_core { json!({}) } else { json!({"name": group.name}) };
        json!({"metadata": metadata, "versions": versions.collect::<Vec<Value>>()})
    };
    let items: Vec<Value> =
        groups(catalog, remotes).iter().filter(|group| group.name.is_empty() == is_core).map(item).collect();
    let list = json!({
        "kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {}, "items": items,
    });
    let bytes = list.to_string();
    let hash = hex::encode_upper(Sha512::digest(bytes.as_bytes()));
    let tag = format!("\"{hash}\"");
    let mut response = if context.header(header::IF_NONE_MATCH) == tag {
        let mut response = Response::new(body::full(bytes::Bytes::new()));
        *response.status_mut() = http::StatusCode::NOT_MODIFIED;
        response
    } else {
        body::packed(&context.parts.headers, 200, AGGREGATED, bytes.into())
    };
    let headers = response.headers_mut();
    headers.insert(header::ETAG, HeaderValue::from_str(&tag).expect("a hash is plain text"));
    headers.append(header::VARY, HeaderValue::from_static("Accept"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("public"));
    response
}

fn resource_discovery(resource: &Resource) -> Value {
    let subresource = |subresource: &Subresource| {
        let group = &subresource.group;
        let version = &subresource.version;
        let kind = &subresource.kind;
        json!({
            "subresource": subresource.name, "verbs": subresource.verbs,
            "responseKind": {"group": group, "version": version, "kind": kind},
        })
    };
    let mut entry = json!({
        "resource": resource.plural,
        "responseKind": {"group": resource.group, "version": resource.version, "kind": resource.kind},
        "scope": if resource.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": resource.singular,
        "verbs": resource.verbs,
    });
    for (field, texts) in [("shortNames", &resource.short_names), ("categories", &resource.categories)] {
        if !texts.is_empty() {
            entry[field] = json!(texts);
        }
    }
    if !resource.subresources.is_empty() {
        entry["subresources"] = subresources(resource).into_iter().map(subresource).collect();
    }
    entry
}

/// Converts an extension API server's legacy discovery document to the aggregated format.
fn remote_version(remote: &ExtensionServer) -> Value {
    let Some(listed) = remote.resources.as_ref().map(|list| list.items("/resources")) else {
        // `Stale` tells the namespace controller that there may be objects that it cannot see.
        return json!({"version": remote.version, "freshness": "Stale"});
    };
    let kind = |of: &Value| {
        let or = |field: &str, own: &str| of[field].as_str().filter(|text| !text.is_empty()).unwrap_or(own).to_owned();
        json!({"group": or("group", &remote.group), "version": or("version", &remote.version), "kind": of["kind"]})
    };
    let mut resources: BTreeMap<&str, Value> = BTreeMap::new();
    for of in listed {
        let name = of.text("/name");
        let (name, part) = name.split_once('/').unwrap_or((name, ""));
        let scope = if of["namespaced"] == true { "Namespaced" } else { "Cluster" };
        // A subresource may be listed without its parent. Clients skip a parent whose kind is empty.
        let entry = resources.entry(name).or_insert_with(|| {
            json!({"resource": name, "scope": scope, "singularResource": "", "verbs": [],
                "responseKind": {"group": "", "version": "", "kind": ""}})
        });
        if part.is_empty() {
            entry["responseKind"] = kind(of);
            entry["singularResource"] = of["singularName"].clone();
            for field in ["verbs", "shortNames", "categories"].into_iter().filter(|field| of[*field].is_array()) {
                entry[field] = of[field].clone();
            }
        } else {
            let part = json!({"subresource": part, "responseKind": kind(of), "verbs": of["verbs"]});
            match &mut entry["subresources"] {
                Value::Array(parts) => parts.push(part),
                none => *none = json!([part]),
            }
        }
    }
    let resources: Vec<Value> = resources.into_values().collect();
    json!({"version": remote.version, "resources": resources, "freshness": "Current"})
}
