//! The requests that write an object: every verb, encoding and kind of patch.

use rand::{Rng, rngs::StdRng};
use schema::{Object, ObjectExt, ResourceInfo, Shape};
use serde_json::json;

use crate::values;

const JSON: &str = "application/json";
const APPLY: &str = "application/apply-patch+yaml";
const APPLY_QUERY: &str = "?fieldManager=generator&force=true";

pub struct Request {
    pub method: &'static str,
    /// With its query.
    pub path: String,
    pub content_type: &'static str,
    pub body: Vec<u8>,
    /// What the body says, if the response is the case's object.
    pub sent: Option<Object>,
}

pub fn collection(resource: &ResourceInfo, namespace: &str) -> String {
    let root = if resource.group.is_empty() { "api" } else { "apis" };
    let scope = if resource.namespaced { format!("/namespaces/{namespace}") } else { String::new() };
    format!("/{root}/{}{scope}/{}", resource.api_version(), resource.plural)
}

fn with_json(method: &'static str, path: String, content_type: &'static str, body: &Object) -> Request {
    Request { method, path, content_type, body: body.to_string().into_bytes(), sent: None }
}

/// A request with the whole object, in any encoding.
fn whole(rng: &mut StdRng, method: &'static str, path: String, resource: &ResourceInfo, object: &Object) -> Request {
    let request = with_json(method, path, JSON, object);
    let encoding = rng.random_range(0..3);
    // The other encoders take only what the JSON decoder returns.
    let Some(decoded) = (encoding > 0).then(|| crate::decoded(object, resource)).flatten() else { return request };
    let (content_type, body) = if encoding == 1 {
        ("application/yaml", schema::codec::encode_yaml(&decoded, &resource.schema).into_bytes())
    } else {
        ("application/vnd.kubernetes.protobuf", schema::encode_protobuf(&decoded, &resource.schema))
    };
    Request { content_type, body, ..request }
}

/// Server-side apply refuses an object that names its field managers.
fn apply(path: &str, object: &Object) -> Request {
    let mut object = object.clone();
    object["metadata"].as_object_mut().map(|metadata| metadata.remove("managedFields"));
    with_json("PATCH", format!("{path}{APPLY_QUERY}"), APPLY, &object)
}

pub fn create(rng: &mut StdRng, resource: &ResourceInfo, collection: &str, object: &Object) -> Request {
    let request = if resource.stored.is_some() && rng.random_bool(0.25) {
        apply(&format!("{collection}/{}", object.name()), object)
    } else {
        whole(rng, "POST", collection.to_owned(), resource, object)
    };
    Request { sent: resource.stored.as_ref().map(|_| object.clone()), ..request }
}

pub fn create_pod(pod: &Object) -> Request {
    with_json("POST", format!("/api/v1/namespaces/{}/pods", pod.namespace()), JSON, pod)
}

pub fn update(rng: &mut StdRng, resource: &ResourceInfo, path: &str, subresource: &str, mut object: Object) -> Request {
    let path = if subresource.is_empty() { path.to_owned() } else { format!("{path}/{subresource}") };
    if subresource == "scale" {
        let scale = json!({"spec": {"replicas": values::of_shape(rng, &Shape::Int32, 0)}});
        return with_json("PATCH", path, "application/merge-patch+json", &scale);
    }
    // The server adds to these, and refuses a write that takes its additions away.
    let is_completed = matches!(resource.plural, "pods" | "jobs" | "persistentvolumeclaims") && subresource.is_empty();
    let request = match rng.random_range(0..if is_completed { 2 } else { 5 }) {
        0 => with_json("PATCH", path, "application/strategic-merge-patch+json", &object),
        1 => apply(&path, &object),
        2 if resource.unconditional_update => whole(rng, "PUT", path, resource, &object),
        2 | 3 => with_json("PATCH", path, "application/merge-patch+json", &object),
        _ => {
            let fields = object.as_object().into_iter().flatten().filter(|(name, _)| *name != "metadata");
            let add = |(name, value)| json!({"op": "add", "path": format!("/{name}"), "value": value});
            let request = with_json("PATCH", path, "application/json-patch+json", &fields.map(add).collect());
            object["metadata"].take();
            request
        }
    };
    if subresource == "status" {
        object = json!({"status": object["status"].take()});
    }
    // An update of a certificate request silently keeps its spec.
    Request { sent: Some(object).filter(|_| resource.plural != "certificatesigningrequests"), ..request }
}
