//! Decodes objects from request bodies.

use http::{HeaderMap, header::CONTENT_TYPE};
use schema::{
    DecodeError, Decoded, Encoding, Object, ObjectExt, Strictness, Type, TypeRef, builtin,
    codec::{decode_untyped, footprint, joined, protobuf_kind},
};

use super::{RequestContext, negotiate::Media};
use crate::{
    api::{Status, type_of},
    budget,
    catalog::{Resource, custom},
    registry::{Patch, WriteContext, patch::APPLY},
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

/// Reserves the memory for decoding a body until the request ends, or rejects the body. Only protobuf needs its type.
async fn reserve(body: &[u8], encoding: Encoding, of: Option<&Type>) -> Result<(), Status> {
    budget::offload_for(body.len()).await;
    let bytes = match encoding {
        Encoding::Json => footprint::of_json(body),
        Encoding::Yaml => footprint::of_yaml(body),
        Encoding::Protobuf => of.map_or(0, |of| footprint::of_protobuf(body, of)),
    };
    if bytes > footprint::MAX {
        let limit = footprint::MAX >> 20;
        return Err(budget::too_large(&format!("its objects and values would take more than {limit} MiB of memory")));
    }
    budget::reserve_for_body(bytes).await;
    Ok(())
}

/// Like [`reserve`], for a body of any type, which may be a patch.
pub async fn reserve_for_any(body: &[u8], headers: &HeaderMap) -> Result<(), Status> {
    let is_yaml = headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).is_some_and(|it| it.contains("yaml"));
    match protobuf_kind(body) {
        Some(kind) => reserve(body, Encoding::Protobuf, type_of(&kind).as_deref()).await,
        None => reserve(body, if is_yaml { Encoding::Yaml } else { Encoding::Json }, None).await,
    }
}

/// Decodes an object of `resource`. Warnings are added to the request context.
pub async fn object(
    context: &RequestContext,
    body: &[u8],
    resource: &Resource,
    strictness: Strictness,
) -> Result<Object, Status> {
    if resource.built_in.is_some() {
        return of_type(context, body, &resource.schema, strictness).await;
    }
    let encoding = Media::of_body(&context.parts.headers)?.into();
    reserve(body, encoding, None).await?;
    let bad_request = |error: DecodeError| Status::bad_request(error.message(&resource.kind, body));
    // Duplicate fields are reported together with unknown fields.
    let is_strict = strictness == Strictness::Strict;
    let mut decoded = decode_untyped(body, encoding, strictness.collecting()).map_err(bad_request)?;
    if decoded.object.text("/kind").is_empty() {
        let why = format!("Object 'Kind' is missing in '{}'", String::from_utf8_lossy(body));
        return Err(bad_request(DecodeError::Unreadable(why)));
    }
    let given = decoded.object.text("/apiVersion");
    let expected = resource.api_version();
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
    Ok(record(context, decoded))
}

/// Decodes an object of the built-in type `name`, such as `core/v1.Binding`.
pub async fn named(context: &RequestContext, body: &[u8], name: &str) -> Result<Object, Status> {
    let of = builtin(name).ok_or_else(|| Status::internal(&format!("{name} is unknown")))?;
    of_type(context, body, &of, Strictness::Ignore).await
}

async fn of_type(
    context: &RequestContext,
    body: &[u8],
    of: &TypeRef,
    strictness: Strictness,
) -> Result<Object, Status> {
    let encoding = Media::of_body(&context.parts.headers)?.into();
    reserve(body, encoding, Some(of)).await?;
    let decoded = schema::decode(body, of, encoding, strictness)
        .map_err(|error| Status::bad_request(error.message(of.short_name(), body)))?;
    Ok(record(context, decoded))
}

/// Decodes a patch of the media type `kind`.
pub async fn patch(call: &WriteContext<'_>, kind: &str, body: &[u8]) -> Result<Patch, Status> {
    reserve(body, if kind == APPLY { Encoding::Yaml } else { Encoding::Json }, None).await?;
    Patch::read(call, kind, body)
}

/// Records the warnings for the client, and the object's metadata for the audit log.
fn record(context: &RequestContext, decoded: Decoded) -> Object {
    if let Some(metadata) = &context.body_metadata {
        metadata.record(&decoded.object);
    }
    decoded.warnings.into_iter().for_each(|warning| context.notes.warn(warning));
    decoded.object
}
