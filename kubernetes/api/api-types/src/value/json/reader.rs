//! Decodes JSON text straight into typed values.

use std::{any::TypeId, sync::Arc};

use jiter::{Jiter, JiterError, JiterErrorType, JsonErrorType, Peek};

use super::{Json, Struct, interner::Interner};
use crate::{RawJson, Str};

/// JSON that does not fit its type.
#[derive(Debug, thiserror::Error)]
#[error("{}: {}", if .0.path.is_empty() { "the document" } else { .0.path.trim_start_matches('.') }, .0.cause)]
pub struct DecodeError(Box<Failure>);

#[derive(Debug)]
struct Failure {
    path: String,
    cause: Cause,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("{0}")]
    Json(JiterErrorType),
    /// The value is not quoted, since it may be a credential.
    #[error("not a valid {0}")]
    Invalid(&'static str),
}

impl DecodeError {
    pub(crate) fn invalid(expected: &'static str) -> Self {
        Self(Box::new(Failure { path: String::new(), cause: Cause::Invalid(expected) }))
    }

    fn below(mut self, segment: &str) -> Self {
        self.0.path.insert_str(0, segment);
        self
    }
}

impl From<JiterError> for DecodeError {
    fn from(error: JiterError) -> Self {
        Self(Box::new(Failure { path: String::new(), cause: Cause::Json(error.error_type) }))
    }
}

/// Decodes objects that share equal strings and subtrees with each other.
#[derive(Default)]
pub struct Decoder(Interner);

impl Decoder {
    pub fn decode<T: Json + Default>(&mut self, json: &[u8]) -> Result<T, DecodeError> {
        self.0.sweep_if_due();
        let mut value = T::default();
        Reader::document(json, Some(&mut self.0), &mut value)?;
        Ok(value)
    }
}

pub struct Reader<'j, 'i> {
    json: Jiter<'j>,
    interner: Option<&'i mut Interner>,
    /// The number of structs that are open.
    depth: usize,
    /// Whether a field that does not fit its type is kept among the unknown fields, instead of being an error.
    is_lenient: bool,
}

impl<'j, 'i> Reader<'j, 'i> {
    pub(super) fn document(
        json: &'j [u8],
        interner: Option<&'i mut Interner>,
        value: &mut dyn Json,
    ) -> Result<(), DecodeError> {
        Self { json: Jiter::new(json), interner, depth: 0, is_lenient: false }.whole(value)
    }

    pub(crate) fn lenient_document(json: &'j [u8], value: &mut dyn Json) -> Result<(), DecodeError> {
        Self { json: Jiter::new(json), interner: None, depth: 0, is_lenient: true }.whole(value)
    }

    fn whole(mut self, value: &mut dyn Json) -> Result<(), DecodeError> {
        self.value(value)?;
        Ok(self.json.finish()?)
    }

    /// As in Go, `null` leaves any value at its default.
    pub(crate) fn value(&mut self, value: &mut dyn Json) -> Result<(), DecodeError> {
        if self.json.peek()? == Peek::Null { Ok(self.json.known_null()?) } else { value.read(self) }
    }

    pub(crate) fn boolean(&mut self) -> Result<bool, DecodeError> {
        Ok(self.json.next_bool()?)
    }

    pub(crate) fn integer(&mut self) -> Result<i64, DecodeError> {
        // jiter's own integers end at 18 digits.
        let digits = str::from_utf8(self.json.next_number_bytes()?).unwrap_or_default();
        digits.parse().map_err(|_| DecodeError::invalid("64-bit integer"))
    }

    pub(crate) fn is_at_string(&mut self) -> Result<bool, DecodeError> {
        Ok(self.json.peek()? == Peek::String)
    }

    pub(crate) fn text(&mut self) -> Result<&str, DecodeError> {
        Ok(self.json.next_str()?)
    }

    pub(crate) fn string(&mut self) -> Result<Str, DecodeError> {
        Ok(intern(&mut self.interner, self.json.next_str()?))
    }

    /// The next value as JSON text.
    pub(crate) fn raw(&mut self) -> Result<Str, DecodeError> {
        let start = self.start()?;
        skip_json(&mut self.json)?;
        let text = str::from_utf8(self.json.slice_to_current(start)).map_err(|_| DecodeError::invalid("UTF-8 text"))?;
        Ok(intern(&mut self.interner, text))
    }

    /// Calls `item` for each item of an array.
    pub(crate) fn array(
        &mut self,
        item: &mut dyn FnMut(&mut Self) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        let mut next = self.json.next_array()?;
        let mut index = 0_usize;
        while next.is_some() {
            item(self).map_err(|error| error.below(&format!("[{index}]")))?;
            (next, index) = (self.json.array_step()?, index + 1);
        }
        Ok(())
    }

    /// Calls `entry` with each key of an object.
    pub(crate) fn object(
        &mut self,
        entry: &mut dyn FnMut(&mut Self, &Str) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        let mut next = self.json.next_object()?;
        while let Some(key) = next {
            let key = intern(&mut self.interner, key);
            entry(self, &key).map_err(|error| error.below(&format!("[{key}]")))?;
            next = self.json.next_key()?;
        }
        Ok(())
    }

    pub(crate) fn structure(&mut self, target: &mut dyn Struct) -> Result<(), DecodeError> {
        self.depth += 1;
        let root_kind = target.type_meta().filter(|_| self.depth == 1).map(|(_, kind)| kind);
        let mut next = self.json.next_object()?;
        while let Some(name) = next {
            if let Some((name, field)) = target.field_mut(name) {
                let before = self.is_lenient.then(|| (self.json.clone(), self.depth));
                if let Err(error) = self.value(field) {
                    (self.json, self.depth) = before.ok_or_else(|| error.below(&format!(".{name}")))?;
                    target.unknown_fields_mut().insert(name, RawJson::from_text(self.raw()?));
                }
            } else if is_dropped(name, root_kind, self.depth) {
                skip_json(&mut self.json)?;
            } else {
                let name = intern(&mut self.interner, name);
                target.unknown_fields_mut().insert(name, RawJson::from_text(self.raw()?));
            }
            next = self.json.next_key()?;
        }
        self.depth -= 1;
        Ok(())
    }

    /// The position of the next value, for [`Reader::share`].
    pub(crate) fn start(&mut self) -> Result<usize, DecodeError> {
        self.json.peek()?;
        Ok(self.json.current_index())
    }

    /// Returns an equal value that was decoded before, or else `value`, which was read from `start` to here.
    pub(crate) fn share<T: PartialEq + Send + Sync + 'static>(&mut self, start: usize, value: T) -> Arc<T> {
        let Some(interner) = &mut self.interner else { return Arc::new(value) };
        let hash = interner.hash(TypeId::of::<T>(), self.json.slice_to_current(start));
        let known = interner.subtree(hash).and_then(|known| known.downcast::<T>().ok());
        known.filter(|known| **known == value).unwrap_or_else(|| {
            let new = Arc::new(value);
            interner.insert(hash, Arc::<T>::downgrade(&new));
            new
        })
    }
}

/// Skips the next value, however deep it is. jiter's own method fails beyond 200 levels.
#[doc(hidden)]
pub fn skip_json(json: &mut Jiter<'_>) -> Result<(), JiterError> {
    let start = json.clone();
    match json.next_skip() {
        Err(error) if error.error_type == JiterErrorType::JsonError(JsonErrorType::RecursionLimitExceeded) => {
            *json = start
        }
        skipped => return skipped,
    }
    let mut open = Vec::new();
    loop {
        let peek = json.peek()?;
        let has_items = match peek {
            Peek::Array => json.known_array()?.is_some(),
            Peek::Object => json.next_object_bytes()?.is_some(),
            _ => json.known_skip(peek).map(|()| false)?,
        };
        if has_items {
            open.push(peek);
            continue;
        }
        loop {
            let has_next = match open.last() {
                None => return Ok(()),
                Some(&Peek::Array) => json.array_step()?.is_some(),
                Some(_) => json.next_key_bytes()?.is_some(),
            };
            if has_next {
                break;
            }
            open.pop();
        }
    }
}

fn intern(interner: &mut Option<&mut Interner>, text: &str) -> Str {
    match interner {
        Some(interner) => Str::from_interned(interner.string(text)),
        None => text.into(),
    }
}

/// Whether a field that the struct lacks is skipped instead of kept.
fn is_dropped(name: &str, root_kind: Option<&str>, depth: usize) -> bool {
    match root_kind {
        // A server that cannot reduce an object to its metadata sends all of it.
        Some("PartialObjectMetadata") => true,
        Some(_) => name == "kind" || name == "apiVersion",
        None => depth == 2 && name == "managedFields",
    }
}
