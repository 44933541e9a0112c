//! The small valid objects of `bases.yaml`.

use std::sync::LazyLock;

use rand::{Rng, rngs::StdRng, seq::IndexedRandom};
use schema::{Encoding, Object, ObjectExt, ResourceInfo, Strictness};
use serde_json::{Value, json};

use crate::Settings;

/// The namespaced resources that the role `edit` may write.
const EDITABLE: &str = "configmaps cronjobs daemonsets deployments events horizontalpodautoscalers ingresses jobs \
    leases networkpolicies persistentvolumeclaims poddisruptionbudgets pods replicasets replicationcontrollers \
    resourceclaims resourceclaimtemplates secrets serviceaccounts services statefulsets";
const COUNTS: [i32; 6] = [1, 2, 3, 500, 100_000, i32::MAX];

static FILE: LazyLock<Object> = LazyLock::new(|| {
    let decoded = schema::codec::decode_untyped(include_bytes!("bases.yaml"), Encoding::Yaml, Strictness::Strict);
    decoded.expect("bases.yaml is valid").object
});

static BASES: LazyLock<Vec<Base>> = LazyLock::new(|| {
    let base = |object: &'static Object| {
        let api_version = object.text("/apiVersion");
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let resource = schema::resource_of_kind(group, version, object.text("/kind"));
        Base { resource: resource.expect("each base has a built-in kind"), object }
    };
    FILE.items("/objects").iter().map(base).collect()
});

pub fn bases() -> &'static [Base] {
    &BASES
}

pub struct Base {
    pub resource: &'static ResourceInfo,
    object: &'static Object,
}

impl Base {
    pub fn is_editable(&self) -> bool {
        EDITABLE.split(' ').any(|plural| plural == self.resource.plural)
    }

    /// The object without placeholders, and a pod that uses it if it needs one.
    pub(crate) fn instantiate(&self, settings: &Settings, seed: u64, rng: &mut StdRng) -> (Object, Option<Object>) {
        let label = format!("g{seed}");
        // Controllers derive names, labels and host names from the name.
        let length = [52, 63, 253].choose(rng).filter(|_| rng.random_bool(0.08)).copied().unwrap_or(0);
        let name = format!("{label:x<length$}");
        let mut object = self.object.clone();
        let used_by = object.as_object_mut().and_then(|fields| fields.remove("usedBy"));
        if object["metadata"].is_null() {
            object["metadata"] = json!({"name": "NAME"});
            add_some(&mut object["metadata"], "/metadata", 0.4, rng);
        }
        if self.resource.namespaced {
            object["metadata"]["namespace"] = "NAMESPACE".into();
        }
        let mut pod = used_by.map(|mut spec| {
            spec["containers"] = json!([FILE["containers"][0]]);
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "LABEL", "namespace": "NAMESPACE"}, "spec": spec})
        });
        let texts =
            [("NAME", &name), ("LABEL", &label), ("NAMESPACE", &settings.namespace), ("IMAGE", &settings.image)];
        pod.iter_mut().chain([&mut object]).for_each(|object| replace_placeholders(object, &texts, rng));
        (object, pod)
    }
}

/// Adds the fields of each item of a list of the file with this probability.
fn add_some(object: &mut Value, list: &str, probability: f64, rng: &mut StdRng) {
    let chosen = FILE.items(list).iter().filter(|_| rng.random_bool(probability));
    for (name, value) in chosen.filter_map(Value::as_object).flatten() {
        object[name] = value.clone();
    }
}

fn replace_placeholders(value: &mut Value, texts: &[(&str, &String)], rng: &mut StdRng) {
    if value.as_object_mut().is_some_and(|fields| fields.remove("POD").is_some()) {
        value["containers"] = json!([FILE.items("/containers").choose(rng)]);
        add_some(value, "/podFields", 0.2, rng);
    }
    match value {
        Value::Object(fields) => fields.values_mut().for_each(|value| replace_placeholders(value, texts, rng)),
        Value::Array(items) => items.iter_mut().for_each(|value| replace_placeholders(value, texts, rng)),
        Value::String(text) if text == "COUNT" => *value = json!(COUNTS.choose(rng)),
        Value::String(text) => {
            if let Some((_, replacement)) = texts.iter().find(|(placeholder, _)| placeholder == text) {
                text.clone_from(replacement);
            }
        }
        _ => {}
    }
}
