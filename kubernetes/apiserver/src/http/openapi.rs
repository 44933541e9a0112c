//! Serves `/openapi/v3`, and `/openapi/v2` for older clients.
//!
//! The v3 documents are generated on demand. Only their hashes are cached, which clients use as cache keys.

use std::{cell::LazyCell, collections::HashMap, sync::Arc};

use bytes::Bytes;
use descriptions::Descriptions;
use futures::future::join_all;
use http::{HeaderMap, HeaderValue, Response, header};
use parking_lot::Mutex;
use schema::{ObjectExt, ResourceInfo, openapi};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha512};
use time::{Duration, OffsetDateTime, macros::format_description};

use super::{
    RequestContext,
    body::{self, Body},
    root::page_not_found,
};
use crate::{
    api::{Status, VERSION},
    catalog::{Catalog, Resource, api_version},
    http::{aggregation, state::Server},
    registry::loopback::LoopbackClient,
};

/// The cache of OpenAPI documents.
#[derive(Default)]
pub struct OpenApiCache {
    /// The fingerprint of each v3 document's inputs and the document's hash, by path.
    hashes: Mutex<HashMap<String, (String, String)>>,
    /// The last v2 document, which covers all groups: its format, the fingerprint of its inputs, its bytes and hash.
    v2: Mutex<Option<(Format, String, Bytes, String)>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Json,
    Protobuf,
}

const JSON: &str = "application/json";
const V2_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2";

pub async fn serve(server: &Arc<Server>, context: &RequestContext, parts: &[&str]) -> Result<Response<Body>, Status> {
    let headers = &context.parts.headers;
    let (group, version) = match parts {
        ["v2"] => return serve_v2(server, headers).await,
        ["v3"] => {
            let of = server.clone();
            let mut paths = run_blocking(move || of.documents.paths(&of.registry.catalog())).await?;
            paths.extend(server.registry.extension_servers().iter().filter_map(|remote| {
                let path = path(&remote.group, &remote.version);
                let url = url(&path, remote.openapi_hash.as_ref()?);
                Some((path, json!({"serverRelativeURL": url})))
            }));
            return Ok(body::packed(headers, 200, JSON, json!({"paths": paths}).to_string().into()));
        }
        ["v3", "api", version] => ("", *version),
        ["v3", "apis", group, version] => (*group, *version),
        _ => return Ok(page_not_found()),
    };
    if let Some(remote) = server.registry.remote(group, version) {
        return Ok(aggregation::serve(&LoopbackClient(server.registry.clone()), context, &remote, body::full("")).await);
    }
    let resources = resources(&server.registry.catalog(), group, version);
    if resources.is_empty() {
        return Ok(page_not_found());
    }
    if form(headers, None).is_none() {
        return Err(not_acceptable(&[JSON]));
    }
    let text = {
        let (group, version) = (group.to_owned(), version.to_owned());
        run_blocking(move || document(&resources, &group, &version, &Descriptions::unpack()).to_string()).await?
    };
    let hash = hash(text.as_bytes());
    let wanted = context.query.text("hash");
    if !wanted.is_empty() && wanted != hash {
        let mut moved = body::response(301, JSON, Bytes::new());
        let url = HeaderValue::from_str(&url(&path(group, version), &hash));
        moved.headers_mut().insert(header::LOCATION, url.map_err(|error| Status::internal(&error.to_string()))?);
        return Ok(moved);
    }
    let mut response = with_etag(headers, JSON, text.into(), &hash);
    if !wanted.is_empty() {
        let in_a_year = OffsetDateTime::now_utc() + Duration::days(365);
        let form =
            format_description!("[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT");
        let expires = in_a_year.format(form).map_err(|error| Status::internal(&error.to_string()))?;
        let headers = response.headers_mut();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
        headers.insert(header::EXPIRES, HeaderValue::from_str(&expires).expect("a time is plain text"));
    }
    Ok(response)
}

/// Runs CPU-heavy work on the blocking pool, so that it delays no other request.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Status::internal(&error.to_string()))
}

async fn serve_v2(server: &Arc<Server>, headers: &HeaderMap) -> Result<Response<Body>, Status> {
    let form = form(headers, Some(V2_PROTOBUF)).ok_or_else(|| not_acceptable(&[JSON, V2_PROTOBUF]))?;
    let (of, loopback, remotes) =
        (server.clone(), LoopbackClient(server.registry.clone()), server.registry.extension_servers());
    let others = remotes.iter().map(|remote| async {
        Some((format!("/{}/", path(&remote.group, &remote.version)), remote.openapi_v2(&loopback).await?))
    });
    let others: Vec<(String, Value)> = join_all(others).await.into_iter().flatten().collect();
    let (bytes, hash) = run_blocking(move || of.documents.merged_v2(&of.registry.catalog(), &others, form)).await?;
    let content_type = match form {
        Format::Json => JSON,
        Format::Protobuf => "application/com.github.proto-openapi.spec.v2.v1.0+protobuf",
    };
    Ok(with_etag(headers, content_type, bytes, &hash))
}

/// Returns the first supported format in the `Accept` header.
fn form(headers: &HeaderMap, protobuf: Option<&str>) -> Option<Format> {
    let Some(accepted) = headers.get(header::ACCEPT) else { return Some(Format::Json) };
    let types = accepted.to_str().unwrap_or("").split(',').map(|one| one.split(';').next().unwrap_or("").trim());
    let mut forms = types.filter_map(|name| match name {
        "" | "*/*" | "application/*" | JSON => Some(Format::Json),
        name => protobuf.filter(|protobuf| name.starts_with(protobuf)).map(|_| Format::Protobuf),
    });
    forms.next()
}

fn not_acceptable(types: &[&str]) -> Status {
    let why = format!("only the following media types are accepted: {}", types.join(", "));
    Status::new(406, "NotAcceptable", why)
}

/// Builds a response with an ETag, or a 304 if `If-None-Match` matches.
fn with_etag(request: &HeaderMap, content_type: &str, bytes: Bytes, hash: &str) -> Response<Body> {
    let tag = format!("\"{hash}\"");
    let known = request.get(header::IF_NONE_MATCH).and_then(|tags| tags.to_str().ok()).unwrap_or("");
    let mut response = if known.contains(&tag) {
        body::response(304, content_type, Bytes::new())
    } else {
        body::packed(request, 200, content_type, bytes)
    };
    let headers = response.headers_mut();
    headers.insert(header::ETAG, HeaderValue::from_str(&tag).expect("a hash is plain text"));
    headers.append(header::VARY, HeaderValue::from_static("Accept"));
    response
}

impl OpenApiCache {
    /// Returns the URL of each group version's document.
    fn paths(&self, catalog: &Catalog) -> Map<String, Value> {
        let mut hashes = self.hashes.lock();
        let (mut paths, mut known) = (Map::new(), HashMap::new());
        let descriptions = LazyCell::new(Descriptions::unpack);
        for (group, versions) in catalog.groups() {
            for version in versions {
                let (path, resources) = (path(&group, &version), resources(catalog, &group, &version));
                let fingerprint = fingerprint(&resources);
                let before = hashes.remove(&path).filter(|(before, _)| *before == fingerprint);
                let hash = before.map_or_else(
                    || hash(document(&resources, &group, &version, &descriptions).to_string().as_bytes()),
                    |(_, hash)| hash,
                );
                paths.insert(path.clone(), json!({"serverRelativeURL": url(&path, &hash)}));
                known.insert(path, (fingerprint, hash));
            }
        }
        *hashes = known;
        paths
    }

    /// Returns the merged v2 document and its hash. `others` are extension servers' path prefixes and documents.
    fn merged_v2(&self, catalog: &Catalog, others: &[(String, Value)], form: Format) -> (Bytes, String) {
        let fingerprint = fingerprint(catalog.resources()) + &hash(json!(others).to_string().as_bytes());
        let mut last = self.v2.lock();
        if let Some((known, before, bytes, hash)) = last.as_ref()
            && (*known, before) == (form, &fingerprint)
        {
            return (bytes.clone(), hash.clone());
        }
        let descriptions = Descriptions::unpack();
        let mut documents = Vec::new();
        for (group, versions) in catalog.groups() {
            let of = |version: &schema::types::Text| {
                document(&resources(catalog, &group, version), &group, version, &descriptions)
            };
            documents.extend(versions.iter().map(of));
        }
        let mut document = openapi::v2(&documents);
        document["info"]["version"] = VERSION.into();
        others.iter().for_each(|(prefix, other)| openapi::merge_v2(&mut document, other, prefix));
        let bytes: Bytes = match form {
            Format::Json => document.to_string().into(),
            Format::Protobuf => openapi::v2_protobuf(&document).into(),
        };
        let hash = hash(&bytes);
        *last = Some((form, fingerprint, bytes.clone(), hash.clone()));
        (bytes, hash)
    }
}

/// Fingerprints the resources. Built-in ones never change; custom ones change with their CRD.
fn fingerprint(resources: &[Arc<Resource>]) -> String {
    let definitions = resources.iter().filter_map(|resource| resource.custom.as_ref()).map(|custom| {
        let definition = &custom.definition;
        format!("{}/{}", definition.uid(), definition.int("/metadata/generation").unwrap_or(0))
    });
    definitions.collect::<Vec<String>>().join(",")
}

fn resources(catalog: &Catalog, group: &str, version: &str) -> Vec<Arc<Resource>> {
    let all = catalog.resources().iter();
    all.filter(|known| known.group == group && known.version == version).cloned().collect()
}

fn path(group: &str, version: &str) -> String {
    format!("{}/{}", if group.is_empty() { "api" } else { "apis" }, api_version(group, version))
}

fn url(path: &str, hash: &str) -> String {
    format!("/openapi/v3/{path}?hash={hash}")
}

fn hash(bytes: &[u8]) -> String {
    Sha512::digest(bytes).iter().map(|byte| format!("{byte:02X}")).collect()
}

fn document(resources: &[Arc<Resource>], group: &str, version: &str, descriptions: &Descriptions) -> Value {
    let built_in: Vec<&ResourceInfo> = resources.iter().filter_map(|resource| resource.built_in).collect();
    let custom = resources.iter().filter_map(|resource| resource.custom.as_ref());
    let mut documents = custom.filter_map(|custom| openapi::of_custom(&custom.definition, version));
    let first = if built_in.is_empty() { documents.next() } else { None };
    let mut all = first.unwrap_or_else(|| openapi::of_version(group, version, &built_in));
    all["info"]["version"] = VERSION.into();
    for mut document in documents {
        for path in ["/paths", "/components/schemas"] {
            let more = document.pointer_mut(path).map(Value::take);
            if let (Some(Value::Object(all)), Some(Value::Object(more))) = (all.pointer_mut(path), more) {
                all.extend(more);
            }
        }
    }
    openapi::describe(&mut all, |schema, property| {
        descriptions.of(schema, property).or_else(|| common_description(descriptions, schema, property))
    });
    all
}

/// Describes `apiVersion`, `kind` and `metadata` for lists and custom resources, which have no descriptions.
fn common_description<'t>(descriptions: &'t Descriptions, schema: &str, property: &str) -> Option<&'t str> {
    let is_common = matches!(property, "apiVersion" | "kind") || property == "metadata" && !schema.ends_with("List");
    let has_own = descriptions.of(schema, "").is_some();
    descriptions.of("io.k8s.api.core.v1.Pod", property).filter(|_| is_common && !has_own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_supported_format_is_chosen() {
        let of = |accepted: &str| {
            let headers = HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_str(accepted).unwrap())]);
            form(&headers, Some(V2_PROTOBUF))
        };
        assert!(of("application/com.github.proto-openapi.spec.v2@v1.0+protobuf") == Some(Format::Protobuf));
        assert!(of("text/html, application/json;q=0.9") == Some(Format::Json));
        assert!(of("text/html").is_none());
    }
}
