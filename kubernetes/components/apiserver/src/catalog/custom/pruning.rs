//! Pruning, defaulting and metadata coercion of custom resources.

use std::{collections::HashMap, sync::Arc};

use schema::{Object, ObjectExt, TypeRef, custom, time};
use serde_json::Value;

use super::Definition;
use crate::catalog::{Lazy, Resource, api_version};

/// Coerces the metadata to `ObjectMeta` and prunes unknown fields. Returns a warning for each dropped field. An error
/// is returned to the client as a 400.
pub fn fit(object: &mut Object, resource: &Resource) -> Result<Vec<String>, String> {
    let mut warnings = custom::coerce_metadata(object).map_err(|error| error.to_string())?;
    let unknown = custom::prune(object, &resource.schema);
    warnings.extend(unknown.iter().map(|path| format!("unknown field \"{path}\"")));
    warnings.extend(custom::coerce_embedded_metadata(object, &resource.schema).map_err(|error| error.to_string())?);
    Ok(warnings)
}

impl Resource {
    /// Applies the defaults.
    pub fn complete(&self, object: &mut Object) {
        if self.built_in.is_some() {
            schema::defaults::apply(object, &self.schema, time::now());
        } else {
            custom::fill_defaults(object, &self.schema);
        }
    }
}

/// The schemas of all versions of a CRD, served or not, by `apiVersion`.
#[derive(Debug)]
pub struct Schemas(HashMap<String, Arc<Lazy<TypeRef>>>);

impl Schemas {
    pub fn new(definition: &Arc<Definition>) -> Schemas {
        let of = |(at, version): (usize, &Value)| {
            let compile = move |definition: &Object| {
                let group = definition.text("/spec/group");
                let kind = definition.text("/status/acceptedNames/kind");
                let keeps_unknown = definition.flag("/spec/preserveUnknownFields");
                custom::type_of(&definition["spec"]["versions"][at], group, kind, keeps_unknown)
            };
            (api_version(definition.outline.text("/spec/group"), version.text("/name")), definition.lazy(compile))
        };
        Schemas(definition.outline.items("/spec/versions").iter().enumerate().map(of).collect())
    }

    /// Returns a version's schema without compiling it.
    pub fn lazy(&self, api_version: &str) -> Option<&Arc<Lazy<TypeRef>>> {
        self.0.get(api_version)
    }

    pub fn get(&self, api_version: &str) -> Option<&TypeRef> {
        self.lazy(api_version).map(|of| &***of)
    }

    /// Prunes the object with the schema of its own version.
    pub fn prune(&self, object: &mut Object) {
        if let Some(of) = self.get(object.text("/apiVersion")) {
            custom::prune(object, of);
        }
    }

    /// Prunes and defaults an object read from storage with its stored version's schema, whichever version is
    /// requested.
    pub fn read(&self, object: &mut Object) {
        if let Some(of) = self.get(object.text("/apiVersion")) {
            custom::prepare_for_storage(object, of);
            custom::fill_defaults(object, of);
        }
    }

    /// Converts an object with the `None` strategy: sets `apiVersion` and prunes.
    pub fn rename(&self, object: &mut Object, api_version: &str) {
        if object["apiVersion"] != api_version {
            object["apiVersion"] = api_version.into();
            self.prune(object);
        }
    }
}
