//! Finds the objects in a list page or a watch event without decoding them.

use api_types::{
    Json,
    meta::{ListMeta, PartialObjectMetadata},
    salvage, skip_json,
};
use jiter::{Jiter, JiterError, Peek};

use crate::{
    Error, Key,
    transport::{parse, transport},
};

pub struct Page<'a> {
    pub metadata: ListMeta,
    pub items: Vec<&'a [u8]>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum EventType {
    Added,
    Modified,
    Deleted,
    Bookmark,
}

pub fn page(json: &[u8]) -> Result<Page<'_>, Error> {
    let mut metadata = &b"null"[..];
    let mut items = Vec::new();
    members(json, |name, reader| {
        match name {
            "metadata" => metadata = raw(reader)?,
            "items" if reader.peek()? == Peek::Array => {
                let mut next = reader.known_array()?;
                while next.is_some() {
                    items.push(raw(reader)?);
                    next = reader.array_step()?;
                }
            }
            _ => reader.next_skip()?,
        }
        Ok(())
    })?;
    Ok(Page { metadata: ListMeta::from_slice(metadata)?, items })
}

/// An `ERROR` event is returned as the error that it carries.
pub fn event(line: &[u8]) -> Result<(EventType, &[u8]), Error> {
    let mut event_type = String::new();
    let mut object = &b""[..];
    members(line, |name, reader| {
        match name {
            "type" => reader.next_str()?.clone_into(&mut event_type),
            "object" => object = raw(reader)?,
            _ => reader.next_skip()?,
        }
        Ok(())
    })?;
    if !object.starts_with(b"{") {
        return Err(transport("a watch event without an object"));
    }
    match event_type.as_str() {
        "ADDED" => Ok((EventType::Added, object)),
        "MODIFIED" => Ok((EventType::Modified, object)),
        "DELETED" => Ok((EventType::Deleted, object)),
        "BOOKMARK" => Ok((EventType::Bookmark, object)),
        "ERROR" => Err(Error::from_status(500, parse(object)?)),
        other => Err(transport(format!("a watch event of type {other:?}"))),
    }
}

/// Calls `member` with each name in a JSON object; it must consume the value.
fn members<'a>(
    json: &'a [u8],
    mut member: impl FnMut(&str, &mut Jiter<'a>) -> Result<(), JiterError>,
) -> Result<(), Error> {
    let mut reader = Jiter::new(json);
    let mut next = reader.next_object().map_err(transport)?;
    while let Some(name) = next.map(str::to_owned) {
        member(&name, &mut reader).map_err(transport)?;
        next = reader.next_key().map_err(transport)?;
    }
    reader.finish().map_err(transport)
}

fn raw<'a>(reader: &mut Jiter<'a>) -> Result<&'a [u8], JiterError> {
    reader.peek()?;
    let start = reader.current_index();
    skip_json(reader)?;
    Ok(reader.slice_to_current(start))
}

/// The `namespace/name` of an object that cannot be decoded, for a message.
pub fn name_of(object: &[u8]) -> String {
    let named = salvage::<PartialObjectMetadata>(object);
    named.map_or_else(|_| "(without a name)".to_owned(), |named| Key::from_object(&named).to_string())
}
