//! Validates and parses the objects of one plugin's manifests.

use std::{collections::BTreeMap, sync::Arc};

use schema::{Encoding, Object, ObjectExt, Strictness, validate::Change};

use super::{ManifestError, STATIC_SUFFIX, files::File};
use crate::{
    admission::{
        policies::{Binding, Policy},
        webhooks::{Hook, Hooks},
    },
    api::aggregate,
    loopback::informer::Parse,
};

const GROUP: &str = "admissionregistration.k8s.io";

/// What a plugin's manifests define, each sorted by name.
#[derive(Default)]
pub struct Loaded {
    pub hooks: Vec<Arc<Hook>>,
    pub policies: Vec<Arc<Policy>>,
    pub bindings: Vec<Arc<Binding>>,
}

/// Loads files that may contain only objects of these kinds.
pub fn load(files: &[File], kinds: &[&str]) -> Result<Loaded, ManifestError> {
    let mut objects = BTreeMap::new();
    for file in files {
        let added = add(file, kinds, &mut objects);
        added.map_err(|error| ManifestError::InFile { path: file.path.clone(), source: Box::new(error) })?;
    }
    let mut loaded = Loaded::default();
    for ((kind, _), object) in &objects {
        if kind.ends_with("Policy") {
            loaded.policies.push(Parse::parse(object));
        } else if kind.ends_with("Binding") {
            loaded.bindings.push(Parse::parse(object));
        } else {
            loaded.hooks.extend(Hooks::parse(object).iter().cloned());
        }
    }
    let is_bound = |binding: &Binding| loaded.policies.iter().any(|policy| policy.name == binding.policy);
    if let Some(binding) = loaded.bindings.iter().find(|binding| !is_bound(binding)) {
        return Err(ManifestError::NoPolicy { binding: binding.name.clone(), policy: binding.policy.clone() });
    }
    Ok(loaded)
}

/// Adds a file's objects by kind and name.
fn add(file: &File, kinds: &[&str], all: &mut BTreeMap<(String, String), Arc<Object>>) -> Result<(), ManifestError> {
    for object in file.objects()? {
        let kind = object.text("/kind").to_owned();
        let name = object.name().to_owned();
        let failed =
            |error| ManifestError::InObject { kind: kind.clone(), name: name.clone(), source: Box::new(error) };
        let object = prepare(&object, kinds).map_err(failed)?;
        if all.insert((kind.clone(), name.clone()), Arc::new(object)).is_some() {
            return Err(failed(ManifestError::Duplicate));
        }
    }
    Ok(())
}

/// Decodes, defaults and validates an object like a request that creates it.
fn prepare(object: &Object, kinds: &[&str]) -> Result<Object, ManifestError> {
    let kind = object.text("/kind");
    let resource = schema::resource_of_kind(GROUP, "v1", kind)
        .filter(|resource| kinds.contains(&kind) && object["apiVersion"] == resource.api_version())
        .ok_or_else(|| ManifestError::Kind(kinds.join(" and ")))?;
    let json = object.to_string();
    let mut object = schema::decode(json.as_bytes(), &resource.schema, Encoding::Json, Strictness::Strict)?.object;
    schema::defaults::apply(&mut object, &resource.schema, schema::time::now());
    let mut errors = Change { resource, subresource: "", new: &object, old: None }.validate();
    errors.extend(cel_rules::unreadable(&object, None));
    if !errors.is_empty() {
        return Err(ManifestError::Invalid(aggregate(&errors)));
    }
    if !object.name().ends_with(STATIC_SUFFIX) {
        return Err(ManifestError::Suffix);
    }
    match reference_to_the_api(&object) {
        Some(field) => Err(ManifestError::Reference(field)),
        None => Ok(object),
    }
}

/// A field that would make a manifest depend on an object in the API, which others can change.
fn reference_to_the_api(object: &Object) -> Option<&'static str> {
    if object.items("/webhooks").iter().any(|hook| !hook["clientConfig"]["service"].is_null()) {
        Some("clientConfig.service")
    } else if !object["spec"]["paramKind"].is_null() {
        Some("spec.paramKind")
    } else if !object["spec"]["paramRef"].is_null() {
        Some("spec.paramRef")
    } else {
        None
    }
}
