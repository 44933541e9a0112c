//! Stored objects that cannot be read, and the check that keeps new ones out.
//!
//! Earlier releases stored objects that are nested too deeply, or have a field of the wrong type. Such an object is
//! listed as far as it can be read, and is deleted like any other. A value that does not even begin like a JSON object
//! may be encrypted with a missing key, or be protobuf from a newer server. It is an error for every verb, and only
//! an [unsafe delete](super::corrupt) removes it.

use api_types::{Bytes, Json, Time};
use schema::{
    Object, ObjectExt, Quantity, Shape, Type,
    codec::{MAX_DEPTH, cut_json, json_depth},
};
use serde_json::{Value, json};

use crate::{
    api::Status,
    catalog::Resource,
    storage::{Projection, Stored},
};

/// Refuses a value that is deeper than a request may be, unless the `old` one was as deep. Patches, protobuf bodies,
/// defaults and `managedFields` add levels that no request parser has counted.
pub fn check_depth(value: &[u8], old: &[u8]) -> Result<(), Status> {
    let depth = json_depth(value);
    if depth <= MAX_DEPTH || depth <= json_depth(old) {
        return Ok(());
    }
    let why =
        format!("the object would be nested {depth} levels deep, including managedFields; the limit is {MAX_DEPTH}");
    Err(Status::bad_request(why))
}

/// How much of a stored value [`Resource::salvage`] could read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Salvaged {
    All,
    /// Fields of the wrong type, or the deepest levels, are left out.
    Part,
    /// The value is malformed, so the object has only the name in its key.
    Name,
}

impl Resource {
    /// Like [`decode`](Self::decode), but a field of the wrong type is an error too.
    pub(crate) fn decode_checked(&self, value: &[u8], revision: i64) -> Result<Object, Status> {
        self.checked(self.decode(value, revision)?)
    }

    /// Returns the object if all its fields have the right type.
    pub(super) fn checked(&self, mut object: Object) -> Result<Object, Status> {
        match self.drop_mismatches(&mut object).first() {
            Some(field) => Err(self.unreadable(&object, &format!("{field} has the wrong type"))),
            None => Ok(object),
        }
    }

    /// Like [`decode`](Self::decode), for a response: what is nested too deeply is left out.
    pub(crate) fn decode_or_cut(&self, value: &[u8], revision: i64) -> Result<Object, Status> {
        self.decode(value, revision).or_else(|status| self.decode(&cut_json(value), revision).map_err(|_| status))
    }

    /// Like [`decode`](Self::decode), for an update. An object that was terminating before it became unreadable may get
    /// no further delete, so it loses its fields of the wrong type here.
    pub(super) fn decode_for_update(&self, stored: &Stored) -> Result<Object, Status> {
        let mut object = self.decode(&stored.value, stored.revision)?;
        if object.is_deleted() {
            self.drop_mismatches(&mut object);
        }
        Ok(object)
    }

    /// Decodes as much of an object as possible, so that it can be deleted.
    pub fn salvage(&self, stored: &Stored) -> Result<(Object, Salvaged), Status> {
        let Stored { key, value, revision, .. } = stored;
        let whole = self.decode(value, *revision).map(|object| (object, Salvaged::All));
        let cut = || self.decode(&cut_json(value), *revision).map(|object| (object, Salvaged::Part));
        match whole.or_else(|_| cut()) {
            Ok((mut object, read)) => {
                let read = if self.drop_mismatches(&mut object).is_empty() { read } else { Salvaged::Part };
                Ok((object, read))
            }
            Err(_) if value.starts_with(b"{\"kind\":") || value.starts_with(b"{\"apiVersion\":") => {
                let mut object = self.named_by(key);
                object["metadata"]["resourceVersion"] = revision.to_string().into();
                Ok((object, Salvaged::Name))
            }
            Err(status) => Err(at_key(status, key)),
        }
    }

    /// An object with only its type, and the namespace and name of this store key.
    pub(super) fn named_by(&self, key: &[u8]) -> Object {
        let path = String::from_utf8_lossy(key.get(self.prefix("").len()..).unwrap_or_default());
        let metadata = match path.split_once('/') {
            Some((namespace, name)) => json!({"namespace": namespace, "name": name}),
            None => json!({"name": path}),
        };
        json!({"kind": self.kind, "apiVersion": self.api_version(), "metadata": metadata})
    }

    /// The error for a value that does not parse.
    pub(super) fn undecodable(&self, value: &[u8]) -> Status {
        match Projection::of(["/metadata/namespace", "/metadata/name"]).read(value) {
            Some(named) if json_depth(value) > MAX_DEPTH => self.unreadable(&named, "it is nested too deeply"),
            _ => Status::internal(&format!("a stored {} cannot be read: it is not a JSON object", self.kind)),
        }
    }

    fn unreadable(&self, object: &Object, why: &str) -> Status {
        let name = format!("{}/{}", object.namespace(), object.name());
        Status::internal(&format!("the stored {} {} cannot be read: {why}", self.kind, name.trim_start_matches('/')))
    }

    /// Removes the fields of the wrong type, and returns their names. Of a custom resource only the metadata is typed:
    /// its schema may have changed since it was stored.
    fn drop_mismatches(&self, object: &mut Object) -> Vec<String> {
        let mut dropped = Vec::new();
        if self.built_in.is_some() {
            fit_struct(object, &self.schema, &mut dropped);
        } else if let Some((metadata, of)) = object.get_mut("metadata").zip(schema::builtin("meta/v1.ObjectMeta")) {
            fit_struct(metadata, &of, &mut dropped);
        }
        dropped
    }
}

/// Adds the store key to the error about its value.
pub fn at_key(mut status: Status, key: &[u8]) -> Status {
    status.message = format!("{} (key {})", status.message, String::from_utf8_lossy(key));
    status
}

/// Whether the value is an object. Its fields of the wrong type are removed and added to `dropped`.
fn fit_struct(value: &mut Value, of: &Type, dropped: &mut Vec<String>) -> bool {
    let Value::Object(fields) = value else { return false };
    fields.retain(|name, value| {
        let fits = of.field(name).is_none_or(|field| fit(value, &field.shape, dropped));
        if !fits {
            dropped.push(format!("{}.{name}", of.short_name()));
        }
        fits
    });
    true
}

/// Whether the typed objects of the other components can decode the value.
fn fit(value: &mut Value, shape: &Shape, dropped: &mut Vec<String>) -> bool {
    match shape {
        _ if value.is_null() => true,
        Shape::Struct(of) => fit_struct(value, of, dropped),
        Shape::List(list) => {
            value.as_array_mut().is_some_and(|items| items.iter_mut().all(|item| fit(item, &list.items, dropped)))
        }
        Shape::Map(map) => {
            value.as_object_mut().is_some_and(|all| all.values_mut().all(|value| fit(value, &map.values, dropped)))
        }
        Shape::Strings => value.as_array().is_some_and(|items| items.iter().all(Value::is_string)),
        Shape::String | Shape::Duration => value.is_string(),
        Shape::Bool => value.is_boolean(),
        Shape::Int32 => value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()),
        Shape::Int64 => value.is_i64(),
        Shape::Double => value.is_number(),
        Shape::IntOrString => value.is_i64() || value.is_string(),
        Shape::Quantity => {
            value.is_number() || value.as_str().is_some_and(|text| text.trim().parse::<Quantity>().is_ok())
        }
        Shape::Time | Shape::MicroTime => Time::from_json(value).is_ok(),
        Shape::Bytes => Bytes::from_json(value).is_ok(),
        Shape::Any | Shape::SchemaOrList | Shape::SchemaOrNames | Shape::SchemaOrBool => true,
    }
}
