//! Objects as bytes: JSON, YAML and Kubernetes' protobuf, both ways, by the tables of [`crate::types`].
//!
//! What [`decode`] returns is what a Go server would show of it: empty fields are left out or filled in as the type says,
//! quantities and times are in their usual form, unknown fields are gone. [`encode_json`] writes fields in Kubernetes' order,
//! so the bytes of any object start with `{"kind":…,"apiVersion":…,` as the original's do.

mod empty;
mod error;
mod gotime;
mod json;
mod protobuf;
mod syntax;
mod write;
mod yaml;

use crate::object::Object;
use crate::types::Type;

pub use empty::{is_empty, normalize};
pub use error::{DecodeError, joined};
pub use protobuf::transcode::{transcode, transcode_item};
pub use protobuf::{
    PREFIX, around_protobuf_items, encode_protobuf, encode_protobuf_item, encode_protobuf_unknown, encode_watch_event,
    protobuf_kind,
};
pub use write::{encode_json, write_json, write_value};
pub use yaml::encode_yaml;

/// How deep lists and objects may stand in each other. Readers that use `serde_json` stop at 127, and what lists and watches
/// put around an object must fit in too.
pub const MAX_DEPTH: usize = 120;

/// The form of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Json,
    Yaml,
    Protobuf,
}

/// What becomes of unknown and doubled fields: the request's `fieldValidation`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Strictness {
    /// They are dropped silently.
    Ignore,
    /// They are dropped, with a warning each.
    #[default]
    Warn,
    /// They are an error.
    Strict,
}

impl Strictness {
    /// For a first step, whose complaints are told together with those of the next.
    pub fn collecting(self) -> Strictness {
        if self == Strictness::Strict { Strictness::Warn } else { self }
    }
}

/// An object that was read, and what a client is to be warned of.
#[derive(Debug, Default, PartialEq)]
pub struct Decoded {
    pub object: Object,
    /// `unknown field "spec.foo"`, at most 100.
    pub warnings: Vec<String>,
}

/// Reads an object of this type. A missing `kind` or `apiVersion` is filled in.
pub fn decode(bytes: &[u8], of: &Type, encoding: Encoding, strictness: Strictness) -> Result<Decoded, DecodeError> {
    let is_strict = strictness != Strictness::Ignore;
    let (mut object, strict_errors) = match encoding {
        Encoding::Json => json::read(bytes, of, is_strict)?,
        Encoding::Yaml => yaml::read(bytes, of, is_strict)?,
        Encoding::Protobuf => (protobuf::read(bytes, of)?, Vec::new()),
    };
    if of.is_kind {
        error::check_kind(&object, of)?;
        if let Some(map) = object.as_object_mut() {
            map.entry("kind").or_insert_with(|| of.short_name().into());
            // `/v1` is `v1`.
            if map.get("apiVersion").and_then(|given| given.as_str()).is_none_or(|given| given.starts_with('/')) {
                map.insert("apiVersion".to_owned(), of.api_version().into());
            }
        }
    }
    finish(object, strict_errors, strictness)
}

/// Reads any JSON or YAML object, as custom resources and apply patches come in: nothing is dropped but doubled fields.
pub fn decode_untyped(bytes: &[u8], encoding: Encoding, strictness: Strictness) -> Result<Decoded, DecodeError> {
    let is_strict = strictness != Strictness::Ignore;
    let (object, strict_errors) = match encoding {
        Encoding::Json => json::read_untyped(bytes, is_strict)?,
        Encoding::Yaml => yaml::read_untyped(bytes, is_strict)?,
        Encoding::Protobuf => return Err(DecodeError::NotProtobuf),
    };
    finish(object, strict_errors, strictness)
}

fn finish(object: Object, strict_errors: Vec<String>, strictness: Strictness) -> Result<Decoded, DecodeError> {
    if strictness == Strictness::Strict && !strict_errors.is_empty() {
        return Err(DecodeError::strict(&object, strict_errors));
    }
    Ok(Decoded { object, warnings: strict_errors })
}

/// A whole number is written without a fraction. It must be equal to what is read back, or every update would be a change.
fn double(number: f64) -> Option<serde_json::Number> {
    let is_whole = number.fract() == 0.0 && number.abs() < 1e21;
    if is_whole { number.to_string().parse().ok() } else { serde_json::Number::from_f64(number) }
}
