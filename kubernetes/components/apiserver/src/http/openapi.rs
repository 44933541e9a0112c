//! Serves `/openapi/v3`, and `/openapi/v2` for older clients.
//!
//! Documents are generated on demand, one CRD at a time. The hashes of all v3 documents are cached, because clients use
//! them as cache keys, and so is the text of those that were read.

use std::{cell::LazyCell, collections::HashMap, sync::Arc};

use bytes::Bytes;
use descriptions::Descriptions;
use futures::future::join_all;
use http::{HeaderMap, HeaderValue, Response, header};
use parking_lot::Mutex;
use schema::{
    ObjectExt, ResourceInfo,
    openapi::{self, Assembly},
};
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
    /// The v3 documents by path.
    v3: Mutex<HashMap<String, Document>>,
    /// The last v2 document, which covers all groups: its format, the fingerprint of its inputs, its bytes and hash.
    v2: Mutex<Option<(Format, String, Bytes, String)>>,
}

struct Document {
    /// The fingerprint of its inputs.
    fingerprint: String,
    hash: String,
    text: Option<Bytes>,
}

/// The cached v3 texts are dropped when they have reached this size.
const V3_BYTES_MAX: usize = 16 << 20;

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
    let of = server.clone();
    let key = path(group, version);
    let (text, hash) = run_blocking(move || of.documents.v3(key, &resources)).await?;
    let wanted = context.query.text("hash");
    if !wanted.is_empty() && wanted != hash {
        let mut moved = body::response(301, JSON, Bytes::new());
        let url = HeaderValue::from_str(&url(&path(group, version), &hash));
        moved.headers_mut().insert(header::LOCATION, url.map_err(|error| Status::internal(&error.to_string()))?);
        return Ok(moved);
    }
    // As upstream, v3 documents are not compressed: that would cost far more than sending them, and clients cache them.
    let mut response = with_etag(headers, JSON, &hash, || body::response(200, JSON, text));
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
    let of = server.clone();
    let loopback = LoopbackClient(server.registry.clone());
    let remotes = server.registry.extension_servers();
    let others = remotes.iter().map(|remote| async {
        Some((format!("/{}/", path(&remote.group, &remote.version)), remote.openapi_v2(&loopback).await?))
    });
    let others: Vec<(String, Value)> = join_all(others).await.into_iter().flatten().collect();
    let (bytes, hash) = run_blocking(move || of.documents.merged_v2(&of.registry.catalog(), &others, form)).await?;
    let content_type = match form {
        Format::Json => JSON,
        Format::Protobuf => "application/com.github.proto-openapi.spec.v2.v1.0+protobuf",
    };
    Ok(with_etag(headers, content_type, &hash, || body::packed(headers, 200, content_type, bytes)))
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
fn with_etag(
    request: &HeaderMap,
    content_type: &str,
    hash: &str,
    full: impl FnOnce() -> Response<Body>,
) -> Response<Body> {
    let tag = format!("\"{hash}\"");
    let known = request.get(header::IF_NONE_MATCH).and_then(|tags| tags.to_str().ok()).unwrap_or("");
    let mut response = if known.contains(&tag) { body::response(304, content_type, Bytes::new()) } else { full() };
    let headers = response.headers_mut();
    headers.insert(header::ETAG, HeaderValue::from_str(&tag).expect("a hash is plain text"));
    headers.append(header::VARY, HeaderValue::from_static("Accept"));
    response
}

impl OpenApiCache {
    /// Returns the URL of each group version's document.
    fn paths(&self, catalog: &Catalog) -> Map<String, Value> {
        let mut documents = self.v3.lock();
        let mut paths = Map::new();
        let mut current = HashMap::new();
        let descriptions = LazyCell::new(Descriptions::unpack);
        for (group, versions) in catalog.groups() {
            for version in versions {
                let path = path(&group, &version);
                let resources = resources(catalog, &group, &version);
                let fingerprint = fingerprint(&resources);
                let known = documents.remove(&path).filter(|known| known.fingerprint == fingerprint);
                let document = known.unwrap_or_else(|| Document {
                    fingerprint,
                    hash: hash(&v3_text(&resources, &descriptions)),
                    text: None,
                });
                paths.insert(path.clone(), json!({"serverRelativeURL": url(&path, &document.hash)}));
                current.insert(path, document);
            }
        }
        *documents = current;
        paths
    }

    /// Returns the v3 document of a group version's resources, and its hash.
    fn v3(&self, path: String, resources: &[Arc<Resource>]) -> (Bytes, String) {
        let mut documents = self.v3.lock();
        let fingerprint = fingerprint(resources);
        if let Some(Document { fingerprint: known, hash, text: Some(text) }) = documents.get(&path)
            && *known == fingerprint
        {
            return (text.clone(), hash.clone());
        }
        if documents.values().flat_map(|document| &document.text).map(Bytes::len).sum::<usize>() > V3_BYTES_MAX {
            documents.values_mut().for_each(|document| document.text = None);
        }
        let text = v3_text(resources, &Descriptions::unpack());
        let hash = hash(&text);
        documents.insert(path, Document { fingerprint, hash: hash.clone(), text: Some(text.clone()) });
        (text, hash)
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
        *last = None;
        let descriptions = Descriptions::unpack();
        let mut assembly = Assembly::new(match form {
            Format::Json => openapi::Format::V2,
            Format::Protobuf => openapi::Format::V2Protobuf,
        });
        for (group, versions) in catalog.groups() {
            for version in versions {
                add_resources(&mut assembly, &resources(catalog, &group, &version), &descriptions);
            }
        }
        others.iter().for_each(|(prefix, other)| assembly.add_aggregated(other, prefix));
        let bytes = Bytes::from(assembly.finish(VERSION));
        let hash = hash(&bytes);
        *last = Some((form, fingerprint, bytes.clone(), hash.clone()));
        (bytes, hash)
    }
}

/// Fingerprints the resources. Built-in ones never change; custom ones change with their CRD.
fn fingerprint(resources: &[Arc<Resource>]) -> String {
    let definitions = resources.iter().filter_map(|resource| resource.custom.as_ref()).map(|custom| {
        let definition = &custom.definition.outline;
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
    hex::encode_upper(Sha512::digest(bytes))
}

fn v3_text(resources: &[Arc<Resource>], descriptions: &Descriptions) -> Bytes {
    let mut assembly = Assembly::new(openapi::Format::V3);
    add_resources(&mut assembly, resources, descriptions);
    assembly.finish(VERSION).into()
}

/// Adds the resources of one group version.
fn add_resources(assembly: &mut Assembly, resources: &[Arc<Resource>], descriptions: &Descriptions) {
    let built_in: Vec<&ResourceInfo> = resources.iter().filter_map(|resource| resource.built_in).collect();
    let built_in = built_in.first().map(|first| openapi::of_version(first.group, first.version, &built_in));
    let custom = resources
        .iter()
        .filter_map(|resource| openapi::of_custom(&resource.custom.as_ref()?.definition.object(), &resource.version));
    for mut document in built_in.into_iter().chain(custom) {
        openapi::describe(&mut document, |schema, property| {
            descriptions.of(schema, property).or_else(|| common_description(descriptions, schema, property))
        });
        assembly.add(document);
    }
}

/// Describes `apiVersion`, `kind` and `metadata` for lists and custom resources, which have no descriptions.
fn common_description<'t>(descriptions: &'t Descriptions, schema: &str, property: &str) -> Option<&'t str> {
    let is_common = matches!(property, "apiVersion" | "kind") || property == "metadata" && !schema.ends_with("List");
    let has_own = descriptions.of(schema, "").is_some();
    descriptions.of("io.k8s.api.core.v1.Pod", property).filter(|_| is_common && !has_own)
}

#[cfg(test)]
mod tests {
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{
        catalog::custom::{Definition, resource},
        loopback::View,
        testing::FakeView,
    };

    #[test]
    fn a_v3_document_is_built_again_only_when_a_crd_changes() {
        let cache = OpenApiCache::default();
        let view: Arc<dyn View> = FakeView::new();
        let read = |generation: i64| {
            let schema = json!({"openAPIV3Schema": {"type": "object", "description": generation.to_string()}});
            let definition = Definition::new(&json!({"metadata": {"uid": "a", "generation": generation},
                "spec": {"group": "b.io", "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}}));
            let resources = resource::resources(&definition, "", &view, &CancellationToken::new());
            let document = cache.v3(path("b.io", "v1"), &resources);
            assert!(!resources[0].schema.is_compiled());
            document
        };
        let first = read(1);
        let again = read(1);
        let changed = read(2);
        assert_eq!(first.0.as_ptr(), again.0.as_ptr());
        assert_ne!(first.1, changed.1);
    }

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
