//! What this server has: groups, versions, resources. Clients read it before anything else.

use std::sync::Arc;

use http::{HeaderValue, Response, header};
use schema::{ObjectExt, types::Text};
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
    aggregation::{Remote, unavailable},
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
            let groups: Vec<Value> =
                groups(&catalog, &remotes).iter().map(|(group, versions)| describe(group, versions)).collect();
            Some(json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups}))
        }
        ["apis", group] => {
            let groups = groups(&catalog, &remotes);
            let found =
                groups.iter().find(|(name, _)| name == group).map(|(group, versions)| describe(group, versions));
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

/// Named groups with their versions, each once, whichever servers have them.
fn groups(catalog: &Catalog, remotes: &[Arc<Remote>]) -> Vec<(Text, Vec<Text>)> {
    let mut groups = catalog.groups();
    groups.retain(|(group, _)| !group.is_empty());
    for remote in remotes {
        let version = Text::from(remote.version.clone());
        match groups.iter_mut().find(|(group, _)| *group == remote.group) {
            Some((_, versions)) => versions.push(version),
            None => groups.push((remote.group.clone().into(), vec![version])),
        }
    }
    groups
}

fn describe(group: &str, versions: &[Text]) -> Value {
    let versions: Vec<Value> = versions
        .iter()
        .map(|version| json!({"groupVersion": api_version(group, version), "version": version}))
        .collect();
    json!({"name": group, "versions": versions, "preferredVersion": versions[0]})
}

fn resources(catalog: &Catalog, group: &str, version: &str) -> Option<Value> {
    let of_version = catalog.resources().iter().filter(|known| known.group == group && known.version == version);
    let mut listed = Vec::new();
    for resource in of_version {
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
        for subresource in &resource.subresources {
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
    listed.sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
    let list = json!({
        "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": api_version(group, version), "resources": listed,
    });
    (!listed.is_empty()).then_some(list)
}

fn aggregated(asked: &Asked, catalog: &Catalog, remotes: &[Arc<Remote>], is_core: bool) -> Response<Body> {
    let groups = catalog.groups();
    let groups = groups.iter().filter(|(group, _)| group.is_empty() == is_core);
    let mut items: Vec<Value> = groups
        .map(|(group, versions)| {
            let versions: Vec<Value> = versions
                .iter()
                .map(|version| {
                    let all = catalog.resources().iter();
                    let mut of_version: Vec<&Arc<Resource>> =
                        all.filter(|known| known.group == *group && known.version == *version).collect();
                    of_version.sort_by(|a, b| a.plural.cmp(&b.plural));
                    let resources: Vec<Value> = of_version.into_iter().map(|resource| discovered(resource)).collect();
                    json!({"version": version, "resources": resources, "freshness": "Current"})
                })
                .collect();
            let metadata = if group.is_empty() { json!({}) } else { json!({"name": group}) };
            json!({"metadata": metadata, "versions": versions})
        })
        .collect();
    for item in remotes.iter().filter(|_| !is_core).map(|remote| elsewhere(remote)) {
        match items.iter_mut().find(|known| known.name() == item.name()) {
            Some(known) => known["versions"] = [known.items("/versions"), item.items("/versions")].concat().into(),
            None => items.push(item),
        }
    }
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
        let mut subresources: Vec<Value> = resource.subresources.iter().map(subresource).collect();
        subresources.sort_by(|a, b| a["subresource"].as_str().cmp(&b["subresource"].as_str()));
        shown["subresources"] = subresources.into();
    }
    shown
}

/// A group of another server, from its older document.
fn elsewhere(remote: &Remote) -> Value {
    let Some(listed) = remote.resources.as_ref().map(|list| list.items("/resources")) else {
        // By this the namespace controller knows that there may be objects which it cannot see.
        return json!({"metadata": {"name": remote.group}, "versions": [{"version": remote.version, "freshness": "Stale"}]});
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
    json!({
        "metadata": {"name": remote.group},
        "versions": [{"version": remote.version, "resources": resources, "freshness": "Current"}],
    })
}
