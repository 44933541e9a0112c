//! The test's own access to the objects. A name is `NAME`, in the namespace `default` if it needs one, or
//! `NAMESPACE/NAME`.

use apiserver::storage::value;
use bytes::Bytes;
use client::{mvccpb::KeyValue, pb::PutRequest};
use schema::{Object, ObjectExt as _, ResourceInfo};
use serde_json::json;

use crate::{Api, store::server::Backend as _};

impl Api {
    pub fn get(&self, plural: &str, name: &str) -> Option<Object> {
        self.store.store.lock().current(&key(plural, name)).map(decode)
    }

    /// The objects in the namespace `default`, or those without a namespace, by name.
    pub fn list(&self, plural: &str) -> Vec<Object> {
        self.starting_with(plural, "")
    }

    /// The messages of the Events about an object in the namespace `default`, or about a Node.
    pub fn events(&self, about: &str) -> Vec<String> {
        let events = self.starting_with("events", &format!("{about}."));
        events.iter().map(|event| event.text("/message").to_owned()).collect()
    }

    pub fn has_event(&self, about: &str, reason: &str) -> bool {
        self.starting_with("events", &format!("{about}.")).iter().any(|event| event["reason"] == reason)
    }

    fn starting_with(&self, plural: &str, name: &str) -> Vec<Object> {
        let start = key(plural, name);
        let end: Bytes = [&start[..], &[0xff]].concat().into();
        let found: Vec<KeyValue> = self.store.store.lock().read(&start, &end, i64::MAX).into_iter().cloned().collect();
        found.iter().map(decode).collect()
    }

    /// Creates or replaces an object. If it has no status, the stored one stays.
    pub fn put(&self, plural: &str, object: Object) {
        let name = match object.namespace() {
            "" => object.name().to_owned(),
            namespace => format!("{namespace}/{}", object.name()),
        };
        self.change(plural, &name, |stored| {
            let mut old = std::mem::replace(stored, object);
            if let (None, Some(status)) = (stored.get("status"), old.get_mut("status")) {
                stored["status"] = status.take();
            }
        });
    }

    /// Creates an object from a merge patch, or applies the patch to it.
    pub fn merge(&self, plural: &str, name: &str, patch: Object) {
        self.change(plural, name, |object| {
            if object.is_null() {
                *object = json!({});
            }
            schema::patch::apply_merge_patch(object, patch).expect("the patch applies");
        });
    }

    /// Changes an object, which is `null` if it is new. It gets its defaults, and its name as its uid if it has none.
    pub fn change(&self, plural: &str, name: &str, change: impl FnOnce(&mut Object)) {
        let key = key(plural, name);
        self.store.write(|store| {
            let old = store.current(&key).map(decode).unwrap_or_default();
            let mut new = old.clone();
            change(&mut new);
            complete(&mut new, &old, resource(plural), name);
            let value = value::encode(&new);
            if value != value::encode(&old) {
                store.put(PutRequest { key, value, ..PutRequest::default() }, store.revision + 1);
            }
        });
    }

    /// Removes an object at once, regardless of finalizers and grace periods.
    pub fn delete(&self, plural: &str, name: &str) {
        assert!(self.get(plural, name).is_some(), "there is no {name} among the {plural}");
        self.store.write(|store| store.delete(key(plural, name), store.revision + 1));
    }
}

/// The version of a resource that is stored.
fn resource(plural: &str) -> &'static ResourceInfo {
    let is_stored =
        |it: &ResourceInfo| it.stored.as_ref().is_some_and(|at| (at.group, at.version) == (it.group, it.version));
    schema::resources().iter().find(|it| it.plural == plural && is_stored(it)).expect(plural)
}

fn key(plural: &str, name: &str) -> Bytes {
    let resource = resource(plural);
    let namespace = if resource.namespaced && !name.contains('/') { "default/" } else { "" };
    format!("/registry/{}{namespace}{name}", resource.stored.as_ref().map_or("", |at| at.prefix)).into()
}

fn decode(kv: &KeyValue) -> Object {
    value::decode(&kv.value, kv.mod_revision).expect("the store holds JSON")
}

/// Adds what the server would have set.
fn complete(new: &mut Object, old: &Object, resource: &ResourceInfo, name: &str) {
    let (namespace, name) = name.split_once('/').unwrap_or(("default", name));
    new["kind"] = resource.kind.into();
    new["apiVersion"] = format!("{}/{}", resource.group, resource.version).trim_start_matches('/').into();
    new["metadata"]["name"] = name.into();
    if resource.namespaced {
        new["metadata"]["namespace"] = namespace.into();
    }
    let now = schema::time::now();
    for (field, first) in [("uid", name.to_owned()), ("creationTimestamp", schema::time::format(now))] {
        if new["metadata"][field].is_null() {
            new["metadata"][field] = old["metadata"].get(field).cloned().unwrap_or(first.into());
        }
    }
    schema::defaults::apply(new, &resource.schema, now);
    if resource.plural == "pods" && new["status"]["qosClass"].is_null() {
        new["status"]["qosClass"] = schema::validate::qos::of_pod(new).into();
    }
    let generation = old.int("/metadata/generation").unwrap_or(0) + i64::from(new.get("spec") != old.get("spec"));
    new["metadata"]["generation"] = generation.into();
}
