//! `podnetworks.rudder.io`: the list and watch of pods, cut down to what NetworkPolicy needs.
//!
//! Every node has to know the labels, addresses and named ports of all pods. A permission for pods would also show it
//! their environment, arguments and annotations. This resource has a permission of its own, stores nothing and is not in
//! discovery.

use std::sync::LazyLock;

use schema::{FieldSelector, Object};
use serde_json::Value;

use super::{RequestContext, route};
use crate::{
    api::{RequestInfo, Status, Verb},
    catalog::Resource,
    storage::Projection,
};

/// The exposed fields. A pointer through a list applies to each of its items.
const EXPOSED: [&str; 15] = [
    "/kind",
    "/apiVersion",
    "/metadata/name",
    "/metadata/namespace",
    "/metadata/uid",
    "/metadata/labels",
    "/metadata/creationTimestamp",
    "/metadata/deletionTimestamp",
    "/spec/nodeName",
    "/spec/hostNetwork",
    "/spec/containers/ports",
    "/spec/initContainers/ports",
    "/status/phase",
    "/status/podIP",
    "/status/podIPs",
];

pub fn is_requested(info: &RequestInfo) -> bool {
    info.group == "rudder.io" && info.version == "v1" && info.resource == "podnetworks"
}

/// Rejects verbs other than list and watch, and field selectors that would reveal a hidden field.
pub fn check(context: &RequestContext, pods: &Resource) -> Result<(), Status> {
    let info = &context.target.info;
    if !matches!(info.verb, Verb::List | Verb::Watch) || !info.subresource.is_empty() {
        return Err(route::method_not_allowed());
    }
    let known = pods.built_in.ok_or_else(|| Status::internal("pods are not built in"))?;
    let selector = FieldSelector::parse(context.query.text("fieldSelector"), known);
    let selector = selector.map_err(|error| Status::bad_request(error.to_string()))?;
    match selector.pointers().find(|pointer| !EXPOSED.contains(pointer)) {
        Some(hidden) => {
            Err(Status::bad_request(format!("field label not supported: {}", hidden[1..].replace('/', "."))))
        }
        None => Ok(()),
    }
}

/// Reads the exposed fields of a stored pod.
pub fn read(value: &[u8]) -> Option<Object> {
    static PROJECTION: LazyLock<Projection> = LazyLock::new(|| Projection::of(EXPOSED));
    let mut pod = PROJECTION.read(value).filter(|pod| pod["metadata"].is_object())?;
    // A projection only saves work: it may return more than was asked for.
    retain_exposed(&mut pod, "");
    Some(pod)
}

fn retain_exposed(value: &mut Value, pointer: &str) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| retain_exposed(item, pointer)),
        Value::Object(fields) => fields.retain(|name, field| {
            let pointer = format!("{pointer}/{name}");
            let is_parent = |exposed: &&str| exposed.strip_prefix(&pointer).is_some_and(|rest| rest.starts_with('/'));
            if EXPOSED.iter().any(is_parent) {
                retain_exposed(field, &pointer);
                return true;
            }
            EXPOSED.contains(&pointer.as_str())
        }),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn a_value_that_the_projection_reads_whole_is_still_cut_down() {
        let pod =
            json!({"metadata": {"name": "a"}, "spec": {"containers": [{"env": [], "ports": []}]}, "status": null});
        let expected = json!({"metadata": {"name": "a"}, "spec": {"containers": [{"ports": []}]}, "status": null});
        assert_eq!(super::read(pod.to_string().as_bytes()), Some(expected));
    }
}
