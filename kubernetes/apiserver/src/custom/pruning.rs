//! Custom resources in the form that their definition gives them.

use std::collections::HashMap;

use schema::{Object, ObjectExt, TypeRef, custom, time};
use serde_json::Value;

use crate::catalog::{Resource, api_version};

/// Reads the metadata as that of any object and drops what the schema does not know. Returns what was dropped, as clients
/// are told of it. An error is for a client too, with code 400.
pub fn fit(object: &mut Object, resource: &Resource) -> Result<Vec<String>, String> {
    let mut complaints = custom::coerce(object)?;
    let unknown = custom::prune(object, &resource.schema);
    complaints.extend(unknown.iter().map(|path| format!("unknown field \"{path}\"")));
    complaints.extend(custom::coerce_embedded(object, &resource.schema)?);
    Ok(complaints)
}

impl Resource {
    /// Adds what a client may leave out.
    pub fn complete(&self, object: &mut Object) {
        if self.built_in.is_some() {
            schema::defaults::apply(object, &self.schema, time::now());
        } else {
            custom::default(object, &self.schema);
            // Defaults may have brought metadata; what was sent is read already.
            drop(custom::coerce_embedded(object, &self.schema));
        }
    }
}

/// The schemas of all versions of a definition, served or not, by `apiVersion`.
#[derive(Debug)]
pub struct Schemas(HashMap<String, TypeRef>);

impl Schemas {
    pub fn new(definition: &Object) -> Schemas {
        let (group, kind) = (definition.text("/spec/group"), definition.text("/status/acceptedNames/kind"));
        let keeps_unknown = definition.flag("/spec/preserveUnknownFields");
        let of = |version: &Value| {
            (api_version(group, version.text("/name")), custom::type_of(version, group, kind, keeps_unknown))
        };
        Schemas(definition.items("/spec/versions").iter().map(of).collect())
    }

    pub fn get(&self, api_version: &str) -> Option<&TypeRef> {
        self.0.get(api_version)
    }

    /// Drops what the object's own version does not have.
    pub fn prune(&self, object: &mut Object) {
        if let Some(of) = self.get(object.text("/apiVersion")) {
            custom::prune(object, of);
        }
    }

    /// What comes from the store has the defaults of the version that it is stored in, whichever it is asked for in.
    pub fn read(&self, object: &mut Object) {
        if let Some(of) = self.get(object.text("/apiVersion")) {
            custom::prune(object, of);
            custom::default(object, of);
        }
    }

    /// Converts between versions that differ only by their name.
    pub fn rename(&self, object: &mut Object, api_version: &str) {
        if object["apiVersion"] != api_version {
            object["apiVersion"] = api_version.into();
            self.prune(object);
        }
    }
}
