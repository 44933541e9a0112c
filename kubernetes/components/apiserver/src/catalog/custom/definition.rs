//! A CRD as the server keeps it. As a JSON tree, its schemas would take ten times their size.

use std::sync::Arc;

use schema::{Object, ObjectExt};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

use crate::{catalog::Lazy, storage::value};

#[derive(Debug)]
pub struct Definition {
    /// The CRD without its schemas, annotations and managed fields.
    pub outline: Object,
    /// Whether a version has a default for `status`.
    pub has_status_default: bool,
    json: Box<[u8]>,
    spec_hash: [u8; 32],
}

/// Copies an object without some of its fields.
fn without(object: &Value, names: &[&str]) -> Value {
    let kept = object.as_object().into_iter().flatten().filter(|(name, _)| !names.contains(&name.as_str()));
    kept.map(|(name, value)| (name.clone(), value.clone())).collect::<Map<_, _>>().into()
}

impl Definition {
    pub fn new(object: &Object) -> Arc<Definition> {
        let versions = object.items("/spec/versions");
        let mut outline = without(object, &["metadata", "spec"]);
        outline["metadata"] = without(&object["metadata"], &["annotations", "managedFields"]);
        outline["spec"] = without(&object["spec"], &["versions"]);
        outline["spec"]["versions"] = versions.iter().map(|version| without(version, &["schema"])).collect();
        let has_default = |it: &Value| it.pointer("/schema/openAPIV3Schema/properties/status/default").is_some();
        Arc::new(Definition {
            outline,
            has_status_default: versions.iter().any(has_default),
            json: object.to_string().as_bytes().into(),
            spec_hash: Sha256::digest(object["spec"].to_string()).into(),
        })
    }

    /// Parses the whole CRD.
    pub fn object(&self) -> Object {
        let revision = self.outline.resource_version().parse().unwrap_or(0);
        value::decode(&self.json, revision).expect("the CRD was read from the store by the same parser")
    }

    /// A value that is compiled from the whole CRD when it is first used.
    pub fn lazy<T>(self: &Arc<Self>, compile: impl Fn(&Object) -> T + Send + Sync + 'static) -> Arc<Lazy<T>> {
        let definition = self.clone();
        Lazy::new(self.json_bytes(), move || compile(&definition.object()))
    }

    pub(crate) fn json_bytes(&self) -> usize {
        self.json.len()
    }

    /// Whether both are the same CRD with the same spec and accepted names.
    pub(crate) fn is_served_like(&self, other: &Definition) -> bool {
        let own = &self.outline;
        let others = &other.outline;
        self.spec_hash == other.spec_hash
            && own.uid() == others.uid()
            && own["status"]["acceptedNames"] == others["status"]["acceptedNames"]
    }
}
