//! What each group and version has, and what its objects look like: `/openapi/v3`, and `/openapi/v2` for older clients.
//!
//! Documents are made when they are asked for. What is kept are their hashes: clients keep the documents by them.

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
    Asked,
    body::{self, Body},
    root::nothing,
};
use crate::{
    Status, aggregation,
    catalog::{Catalog, Resource, api_version},
    inside::Inside,
    server::Server,
};

/// What is known of the documents.
#[derive(Default)]
pub struct Documents {
    /// By the document's place: what it was made of, and its hash.
    hashes: Mutex<HashMap<String, (String, String)>>,
    /// The last document in version 2, which is of all: its form, what it was made of, its bytes and their hash.
    old: Mutex<Option<(Form, String, Bytes, String)>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Json,
    Protobuf,
}

const JSON: &str = "application/json";
const OLD_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2";

pub async fn serve(server: &Arc<Server>, asked: &Asked, parts: &[&str]) -> Result<Response<Body>, Status> {
    let headers = &asked.parts.headers;
    let (group, version) = match parts {
        ["v2"] => return old(server, headers).await,
        ["v3"] => {
            let of = server.clone();
            let mut places = aside(move || of.documents.places(&of.registry.catalog())).await?;
            places.extend(server.registry.remotes().iter().filter_map(|remote| {
                let place = place(&remote.group, &remote.version);
                let url = url(&place, remote.openapi_hash.as_ref()?);
                Some((place, json!({"serverRelativeURL": url})))
            }));
            return Ok(body::packed(headers, 200, JSON, json!({"paths": places}).to_string().into()));
        }
        ["v3", "api", version] => ("", *version),
        ["v3", "apis", group, version] => (*group, *version),
        _ => return Ok(nothing()),
    };
    if let Some(remote) = server.registry.remote(group, version) {
        return Ok(aggregation::serve(&Inside(server.registry.clone()), asked, &remote, body::full("")).await);
    }
    let resources = resources(&server.registry.catalog(), group, version);
    if resources.is_empty() {
        return Ok(nothing());
    }
    if form(headers, None).is_none() {
        return Err(not_acceptable(&[JSON]));
    }
    let text = {
        let (group, version) = (group.to_owned(), version.to_owned());
        aside(move || document(&resources, &group, &version, &Descriptions::unpack()).to_string()).await?
    };
    let hash = hash(text.as_bytes());
    let wanted = asked.query.text("hash");
    if !wanted.is_empty() && wanted != hash {
        let mut moved = body::response(301, JSON, Bytes::new());
        let url = HeaderValue::from_str(&url(&place(group, version), &hash));
        moved.headers_mut().insert(header::LOCATION, url.map_err(|error| Status::internal(&error.to_string()))?);
        return Ok(moved);
    }
    let mut response = tagged(headers, JSON, text.into(), &hash);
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

/// Does what takes long where no other request waits for it.
async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Status::internal(&error.to_string()))
}

async fn old(server: &Arc<Server>, headers: &HeaderMap) -> Result<Response<Body>, Status> {
    let form = form(headers, Some(OLD_PROTOBUF)).ok_or_else(|| not_acceptable(&[JSON, OLD_PROTOBUF]))?;
    let (of, inside, remotes) = (server.clone(), Inside(server.registry.clone()), server.registry.remotes());
    let others = remotes.iter().map(|remote| async {
        Some((format!("/{}/", place(&remote.group, &remote.version)), remote.openapi_v2(&inside).await?))
    });
    let others: Vec<(String, Value)> = join_all(others).await.into_iter().flatten().collect();
    let (bytes, hash) = aside(move || of.documents.old(&of.registry.catalog(), &others, form)).await?;
    let content_type = match form {
        Form::Json => JSON,
        Form::Protobuf => "application/com.github.proto-openapi.spec.v2.v1.0+protobuf",
    };
    Ok(tagged(headers, content_type, bytes, &hash))
}

/// The first form that the client names and the server has.
fn form(headers: &HeaderMap, protobuf: Option<&str>) -> Option<Form> {
    let Some(accepted) = headers.get(header::ACCEPT) else { return Some(Form::Json) };
    let types = accepted.to_str().unwrap_or("").split(',').map(|one| one.split(';').next().unwrap_or("").trim());
    let mut forms = types.filter_map(|name| match name {
        "" | "*/*" | "application/*" | JSON => Some(Form::Json),
        name => protobuf.filter(|protobuf| name.starts_with(protobuf)).map(|_| Form::Protobuf),
    });
    forms.next()
}

fn not_acceptable(types: &[&str]) -> Status {
    let why = format!("only the following media types are accepted: {}", types.join(", "));
    Status::new(406, "NotAcceptable", why)
}

/// An answer that a client may keep, or has already.
fn tagged(request: &HeaderMap, content_type: &str, bytes: Bytes, hash: &str) -> Response<Body> {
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

impl Documents {
    /// Where each document is, by group and version.
    fn places(&self, catalog: &Catalog) -> Map<String, Value> {
        let mut hashes = self.hashes.lock();
        let (mut places, mut known) = (Map::new(), HashMap::new());
        let texts = LazyCell::new(Descriptions::unpack);
        for (group, versions) in catalog.groups() {
            for version in versions {
                let (place, resources) = (place(&group, &version), resources(catalog, &group, &version));
                let state = state(&resources);
                let before = hashes.remove(&place).filter(|(before, _)| *before == state);
                let hash = before.map_or_else(
                    || hash(document(&resources, &group, &version, &texts).to_string().as_bytes()),
                    |(_, hash)| hash,
                );
                places.insert(place.clone(), json!({"serverRelativeURL": url(&place, &hash)}));
                known.insert(place, (state, hash));
            }
        }
        *hashes = known;
        places
    }

    /// One document of everything, in version 2. `others`: those of aggregated servers, each with what its paths begin with.
    fn old(&self, catalog: &Catalog, others: &[(String, Value)], form: Form) -> (Bytes, String) {
        let state = state(catalog.resources()) + &hash(json!(others).to_string().as_bytes());
        let mut last = self.old.lock();
        if let Some((known, before, bytes, hash)) = last.as_ref()
            && (*known, before) == (form, &state)
        {
            return (bytes.clone(), hash.clone());
        }
        let texts = Descriptions::unpack();
        let mut documents = Vec::new();
        for (group, versions) in catalog.groups() {
            let of =
                |version: &schema::types::Text| document(&resources(catalog, &group, version), &group, version, &texts);
            documents.extend(versions.iter().map(of));
        }
        let mut document = openapi::v2(&documents);
        others.iter().for_each(|(prefix, other)| openapi::merge_v2(&mut document, other, prefix));
        let bytes: Bytes = match form {
            Form::Json => document.to_string().into(),
            Form::Protobuf => openapi::v2_protobuf(&document).into(),
        };
        let hash = hash(&bytes);
        *last = Some((form, state, bytes.clone(), hash.clone()));
        (bytes, hash)
    }
}

/// Built-in resources stay what they are; custom ones change with their definition.
fn state(resources: &[Arc<Resource>]) -> String {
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

fn place(group: &str, version: &str) -> String {
    format!("{}/{}", if group.is_empty() { "api" } else { "apis" }, api_version(group, version))
}

fn url(place: &str, hash: &str) -> String {
    format!("/openapi/v3/{place}?hash={hash}")
}

fn hash(bytes: &[u8]) -> String {
    Sha512::digest(bytes).iter().map(|byte| format!("{byte:02X}")).collect()
}

fn document(resources: &[Arc<Resource>], group: &str, version: &str, texts: &Descriptions) -> Value {
    let built_in: Vec<&ResourceInfo> = resources.iter().filter_map(|resource| resource.built_in).collect();
    let custom = resources.iter().filter_map(|resource| resource.custom.as_ref());
    let mut documents = custom.filter_map(|custom| openapi::of_custom(&custom.definition, version));
    let first = if built_in.is_empty() { documents.next() } else { None };
    let mut all = first.unwrap_or_else(|| openapi::of_version(group, version, &built_in));
    for mut document in documents {
        for place in ["/paths", "/components/schemas"] {
            let more = document.pointer_mut(place).map(Value::take);
            if let (Some(Value::Object(all)), Some(Value::Object(more))) = (all.pointer_mut(place), more) {
                all.extend(more);
            }
        }
    }
    openapi::describe(&mut all, |schema, property| {
        texts.of(schema, property).or_else(|| common(texts, schema, property))
    });
    all
}

/// What stands in every object, for lists and custom resources, which have no texts of their own.
fn common<'t>(texts: &'t Descriptions, schema: &str, property: &str) -> Option<&'t str> {
    let is_common = matches!(property, "apiVersion" | "kind") || property == "metadata" && !schema.ends_with("List");
    let has_own = texts.of(schema, "").is_some();
    texts.of("io.k8s.api.core.v1.Pod", property).filter(|_| is_common && !has_own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_form_that_is_known_is_taken() {
        let of = |accepted: &str| {
            let headers = HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_str(accepted).unwrap())]);
            form(&headers, Some(OLD_PROTOBUF))
        };
        assert!(of("application/com.github.proto-openapi.spec.v2@v1.0+protobuf") == Some(Form::Protobuf));
        assert!(of("text/html, application/json;q=0.9") == Some(Form::Json));
        assert!(of("text/html").is_none());
    }
}
