//! Encodes and decodes objects as JSON, YAML and Kubernetes' protobuf, driven by the tables of [`crate::types`].
//!
//! [`decode`] returns what upstream would serialize for the same input: empty fields follow `omitempty`, quantities and
//! times are canonical, and unknown fields are dropped. [`encode_json`] writes fields in upstream's order, so every
//! object starts with `{"kind":…,"apiVersion":…,`.

mod document;
mod empty;
mod error;
pub mod footprint;
mod gotime;
mod json;
mod protobuf;
mod syntax;
mod write;
mod yaml;

use crate::object::Object;
use crate::types::Type;

pub use document::{cut_json, json_depth, parse_json, parse_or_cut_json};
pub use empty::{is_empty, normalize};
pub use error::{DecodeError, joined};
pub use protobuf::transcode::{transcode, transcode_item};
pub use protobuf::{
    PREFIX, around_protobuf_items, encode_protobuf, encode_protobuf_item, encode_protobuf_unknown, encode_watch_event,
    protobuf_kind,
};
pub use write::{encode_json, write_json, write_value};
pub use yaml::encode_yaml;

/// The maximum nesting depth of arrays and objects in a request, and in an object that is stored.
pub const MAX_DEPTH: usize = 120;

/// The encoding of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Json,
    Yaml,
    Protobuf,
}

/// How unknown and duplicate fields are handled: the request's `fieldValidation` parameter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Strictness {
    /// They are dropped silently.
    Ignore,
    /// They are dropped, with one warning each.
    #[default]
    Warn,
    /// They are an error.
    Strict,
}

impl Strictness {
    /// Returns the mode for an early decoding step whose strict errors are reported together with those of a later
    /// step.
    pub fn collecting(self) -> Strictness {
        if self == Strictness::Strict { Strictness::Warn } else { self }
    }
}

/// A decoded object and the warnings for the client.
#[derive(Debug, Default, PartialEq)]
pub struct Decoded {
    pub object: Object,
    /// At most 100 warnings, such as `unknown field "spec.foo"`.
    pub warnings: Vec<String>,
}

/// Decodes an object of this type. A missing `kind` or `apiVersion` is filled in.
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
            // `/v1` is another spelling of `v1`.
            if map.get("apiVersion").and_then(|given| given.as_str()).is_none_or(|given| given.starts_with('/')) {
                map.insert("apiVersion".to_owned(), of.api_version().into());
            }
        }
    }
    finish(object, strict_errors, strictness)
}

/// Decodes a JSON or YAML object without a type, for custom resources and apply patches. Only duplicate fields are
/// dropped.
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

/// Converts a float, dropping the fraction of a whole number. The result must equal what is later read back, or every
/// update would look like a change.
pub(crate) fn double(number: f64) -> Option<serde_json::Number> {
    let is_whole = number.fract() == 0.0 && number.abs() < 1e21;
    // Adding zero turns -0.0, which would be read back as a float, into 0.0.
    if is_whole { (number + 0.0).to_string().parse().ok() } else { serde_json::Number::from_f64(number) }
}
