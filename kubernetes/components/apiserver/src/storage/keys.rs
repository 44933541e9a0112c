//! Maps store keys to resources, and converts upstream's protobuf values to JSON.

use std::{collections::BTreeMap, ops::Bound, sync::LazyLock};

use bytes::Bytes;
use schema::{Encoding, Object, ObjectExt, Strictness, codec};
use serde_json::json;

use super::Projection;
use crate::api::type_of;

/// A built-in resource, or an internal record such as an allocator's bitmap.
struct GroupResource {
    /// The storage group. For example, all events are stored in the core group.
    group: &'static str,
    plural: &'static str,
}

/// The resources by key prefix, relative to the store's prefix.
static BY_PREFIX: LazyLock<BTreeMap<&'static str, GroupResource>> = LazyLock::new(|| {
    let entry = |plural| GroupResource { group: "", plural };
    let mut all = BTreeMap::from([
        ("masterleases/", entry("apiserveripinfo")),
        ("ranges/serviceips", entry("serviceipallocations")),
        ("ranges/servicenodeports", entry("servicenodeportallocations")),
    ]);
    for info in schema::resources() {
        let Some(stored) = &info.stored else { continue };
        all.insert(stored.prefix, GroupResource { group: stored.group, plural: info.plural });
    }
    all
});

fn built_in(path: &str) -> Option<&'static GroupResource> {
    let (prefix, entry) = BY_PREFIX.range::<str, _>((Bound::Unbounded, Bound::Included(path))).next_back()?;
    path.starts_with(*prefix).then_some(entry)
}

/// The group and plural for a path under the store's prefix: `secrets/default/a`, `example.com/widgets/a`.
pub fn resource(path: &str) -> (&str, &str) {
    if let Some(entry) = built_in(path) {
        return (entry.group, entry.plural);
    }
    let mut parts = path.split('/');
    (parts.next().unwrap_or(""), parts.next().unwrap_or(""))
}

/// Converts a stored value to JSON. Upstream stores most resources as protobuf, unless `--storage-media-type` says JSON.
/// A value last written by an older release has that release's version and lacks later defaults, so they are applied
/// here.
pub fn as_json(value: Bytes) -> Bytes {
    let read = || {
        let (kind, encoding) = match super::value::is_json(&value) {
            true => (kind_of_upstream_json(&value)?, Encoding::Json),
            false => (codec::protobuf_kind(&value)?, Encoding::Protobuf),
        };
        let of = type_of(&kind)?;
        let mut object = schema::decode(&value, &of, encoding, Strictness::Ignore).ok()?.object;
        schema::defaults::apply(&mut object, &of, schema::time::now());
        match of.name.as_ref() {
            "core/v1.Service" => add_families(&mut object),
            "core/v1.PersistentVolumeClaim" => add_source_reference(&mut object),
            _ => {}
        }
        Some(Bytes::from(schema::encode_json(&object, &of)))
    };
    read().unwrap_or(value)
}

/// The kind and API version of a built-in object that upstream has stored as JSON. Only upstream ends a value with a
/// newline, and it begins a custom resource with `apiVersion`.
fn kind_of_upstream_json(value: &[u8]) -> Option<Object> {
    if !value.ends_with(b"\n") || !value.starts_with(br#"{"kind":"#) {
        return None;
    }
    // A definition is always stored as JSON, and has a conversion of its own.
    Projection::of(["/kind", "/apiVersion"]).read(value).filter(|kind| kind["kind"] != "CustomResourceDefinition")
}

/// Services stored before Kubernetes 1.20 have `clusterIP` but no `clusterIPs` or IP families.
fn add_families(service: &mut Object) {
    let address = service.text("/spec/clusterIP").to_owned();
    if address.is_empty() || !service.items("/spec/clusterIPs").is_empty() {
        return;
    }
    service["spec"]["clusterIPs"] = json!([address]);
    if address != "None" {
        service["spec"]["ipFamilies"] = json!([if address.contains(':') { "IPv6" } else { "IPv4" }]);
        service["spec"]["ipFamilyPolicy"] = "SingleStack".into();
    }
}

/// Claims stored before Kubernetes 1.24 lack `dataSourceRef`. Without it, validation would reject every update.
fn add_source_reference(claim: &mut Object) {
    if let Some(source) = claim.pointer("/spec/dataSource").filter(|_| claim["spec"]["dataSourceRef"].is_null()) {
        claim["spec"]["dataSourceRef"] = source.clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_read_in_the_version_that_it_names() {
        let old = serde_json::json!({
            "kind": "VolumeAttributesClass", "apiVersion": "storage.k8s.io/v1beta1", "metadata": {}, "driverName": "d",
        });
        let value = as_json(codec::encode_protobuf(&old, &type_of(&old).unwrap()).into());
        assert_eq!(serde_json::from_slice::<schema::Object>(&value).unwrap(), old);
    }

    #[test]
    fn old_objects_get_fields_derived_from_legacy_ones() {
        let read = |kind: &str, spec: Object| {
            let old = json!({"kind": kind, "apiVersion": "v1", "metadata": {}, "spec": spec});
            let value = as_json(codec::encode_protobuf(&old, &type_of(&old).unwrap()).into());
            serde_json::from_slice::<Object>(&value).unwrap()["spec"].take()
        };
        let spec = read("Service", json!({"clusterIP": "10.0.0.10"}));
        assert_eq!([&spec["clusterIPs"][0], &spec["ipFamilies"][0]], ["10.0.0.10", "IPv4"]);
        let spec = read("PersistentVolumeClaim", json!({"dataSource": {"kind": "PersistentVolumeClaim", "name": "a"}}));
        assert_eq!(spec["dataSourceRef"]["name"], "a");
    }

    #[test]
    fn upstreams_json_is_completed_like_its_protobuf_and_our_own_is_unchanged() {
        let own = r#"{"kind":"Service","apiVersion":"v1","metadata":{},"spec":{"clusterIP":"10.0.0.10"}}"#;
        let old: Object = serde_json::from_str(own).unwrap();
        let protobuf = codec::encode_protobuf(&old, &type_of(&old).unwrap());
        assert_eq!(as_json(format!("{own}\n").into()), as_json(protobuf.into()));
        assert_eq!(as_json(own.into()), own);
    }

    #[test]
    fn keys_map_to_resources() {
        assert_eq!(resource("secrets/default/a"), ("", "secrets"));
        assert_eq!(resource("services/specs/default/a"), ("", "services"));
        assert_eq!(resource("services/endpoints/default/a"), ("", "endpoints"));
        assert_eq!(resource("events/default/a"), ("", "events"));
        assert_eq!(resource("deployments/default/a"), ("apps", "deployments"));
        assert_eq!(resource("example.com/widgets/default/a"), ("example.com", "widgets"));
        assert_eq!(resource("ranges/servicenodeports"), ("", "servicenodeportallocations"));
    }
}
