//! Objects in a request's body.

use schema::{
    DecodeError, Decoded, Encoding, Object, ObjectExt, Strictness, TypeRef, builtin,
    codec::{decode_untyped, joined},
};

use super::{Asked, negotiate::Media};
use crate::{Status, catalog::Resource, custom};

impl From<Media> for Encoding {
    fn from(media: Media) -> Encoding {
        match media {
            Media::Json => Encoding::Json,
            Media::Yaml => Encoding::Yaml,
            Media::Protobuf => Encoding::Protobuf,
        }
    }
}

/// The object that a client has sent for this resource. What it is to be warned of goes into the notes.
pub fn object(asked: &Asked, body: &[u8], resource: &Resource, checks: Strictness) -> Result<Object, Status> {
    if resource.built_in.is_some() {
        return of_type(asked, body, &resource.schema, checks);
    }
    let encoding = Media::of_body(&asked.parts.headers)?.into();
    let refused = |error: DecodeError| Status::bad_request(error.message(&resource.kind, body));
    // Doubled fields are told together with unknown ones.
    let is_strict = checks == Strictness::Strict;
    let mut decoded = decode_untyped(body, encoding, checks.collecting()).map_err(refused)?;
    if decoded.object.text("/kind").is_empty() {
        let why = format!("Object 'Kind' is missing in '{}'", String::from_utf8_lossy(body));
        return Err(refused(DecodeError::Unreadable(why)));
    }
    let (given, expected) = (decoded.object.text("/apiVersion"), resource.api_version());
    if given != expected {
        let why = format!("the API version in the data ({given}) does not match the expected API version ({expected})");
        return Err(Status::bad_request(why));
    }
    let unfit = |text: String| {
        refused(DecodeError::Unfit { kind: resource.kind.to_string(), version: resource.version.to_string(), text })
    };
    let unknown = custom::fit(&mut decoded.object, resource).map_err(unfit)?;
    decoded.warnings.extend(unknown.into_iter().filter(|_| checks != Strictness::Ignore));
    if is_strict && !decoded.warnings.is_empty() {
        return Err(unfit(format!("strict decoding error: {}", joined(&decoded.warnings))));
    }
    Ok(kept(asked, decoded))
}

/// An object of a kind with a name of its own: `core/v1.Binding`.
pub fn named(asked: &Asked, body: &[u8], name: &str) -> Result<Object, Status> {
    let of = builtin(name).ok_or_else(|| Status::internal(&format!("{name} is unknown")))?;
    of_type(asked, body, &of, Strictness::Ignore)
}

fn of_type(asked: &Asked, body: &[u8], of: &TypeRef, checks: Strictness) -> Result<Object, Status> {
    let encoding = Media::of_body(&asked.parts.headers)?.into();
    let decoded = schema::decode(body, of, encoding, checks)
        .map_err(|error| Status::bad_request(error.message(of.short_name(), body)))?;
    Ok(kept(asked, decoded))
}

fn kept(asked: &Asked, decoded: Decoded) -> Object {
    decoded.warnings.into_iter().for_each(|warning| asked.notes.warn(warning));
    decoded.object
}
