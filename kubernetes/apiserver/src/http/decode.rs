//! Decodes objects from request bodies.

use schema::{
    DecodeError, Decoded, Encoding, Object, ObjectExt, Strictness, TypeRef, builtin,
    codec::{decode_untyped, joined},
};

use super::{RequestContext, negotiate::Media};
use crate::{
    api::Status,
    catalog::{Resource, custom},
};

impl From<Media> for Encoding {
    fn from(media: Media) -> Encoding {
        match media {
            Media::Json => Encoding::Json,
            Media::Yaml => Encoding::Yaml,
            Media::Protobuf => Encoding::Protobuf,
        }
    }
}

/// Decodes an object of `resource`. Warnings are added to the request context.
pub fn object(
    context: &RequestContext,
    body: &[u8],
    resource: &Resource,
    strictness: Strictness,
) -> Result<Object, Status> {
    if resource.built_in.is_some() {
        return of_type(context, body, &resource.schema, strictness);
    }
    let encoding = Media::of_body(&context.parts.headers)?.into();
    let bad_request = |error: DecodeError| Status::bad_request(error.message(&resource.kind, body));
    // Duplicate fields are reported together with unknown fields.
    let is_strict = strictness == Strictness::Strict;
    let mut decoded = decode_untyped(body, encoding, strictness.collecting()).map_err(bad_request)?;
    if decoded.object.text("/kind").is_empty() {
        let why = format!("Object 'Kind' is missing in '{}'", String::from_utf8_lossy(body));
        return Err(bad_request(DecodeError::Unreadable(why)));
    }
    let (given, expected) = (decoded.object.text("/apiVersion"), resource.api_version());
    if given != expected {
        let why = format!("the API version in the data ({given}) does not match the expected API version ({expected})");
        return Err(Status::bad_request(why));
    }
    let unfit = |text: String| {
        bad_request(DecodeError::Unfit { kind: resource.kind.to_string(), version: resource.version.to_string(), text })
    };
    let unknown = custom::fit(&mut decoded.object, resource).map_err(unfit)?;
    decoded.warnings.extend(unknown.into_iter().filter(|_| strictness != Strictness::Ignore));
    if is_strict && !decoded.warnings.is_empty() {
        return Err(unfit(format!("strict decoding error: {}", joined(&decoded.warnings))));
    }
    Ok(record_warnings(context, decoded))
}

/// Decodes an object of the built-in type `name`, such as `core/v1.Binding`.
pub fn named(context: &RequestContext, body: &[u8], name: &str) -> Result<Object, Status> {
    let of = builtin(name).ok_or_else(|| Status::internal(&format!("{name} is unknown")))?;
    of_type(context, body, &of, Strictness::Ignore)
}

fn of_type(context: &RequestContext, body: &[u8], of: &TypeRef, strictness: Strictness) -> Result<Object, Status> {
    let encoding = Media::of_body(&context.parts.headers)?.into();
    let decoded = schema::decode(body, of, encoding, strictness)
        .map_err(|error| Status::bad_request(error.message(of.short_name(), body)))?;
    Ok(record_warnings(context, decoded))
}

fn record_warnings(context: &RequestContext, decoded: Decoded) -> Object {
    decoded.warnings.into_iter().for_each(|warning| context.notes.warn(warning));
    decoded.object
}
