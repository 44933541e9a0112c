//! The JSON codec. It is driven through trait objects instead of serde's derives, so 400 structs compile quickly, and
//! it sees the text of each subtree, which the interner hashes.

mod interner;
mod reader;
mod writer;

use std::fmt;

use serde_json::Value;

use crate::{Map, RawJson};
pub use reader::{DecodeError, Decoder, Reader, skip_json};
pub use writer::Writer;

/// A value with a JSON form. A kind is encoded with its `apiVersion` and `kind`.
pub trait Json {
    /// Reads a value other than `null` into `self`, which has its default.
    #[doc(hidden)]
    fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError>;

    #[doc(hidden)]
    fn write(&self, writer: &mut Writer);

    /// Whether Go's `omitempty` leaves the value out.
    #[doc(hidden)]
    fn is_zero_value(&self) -> bool;

    // Each field type has this in its vtable. Inlined into `to_json`, it would copy `write` again.
    #[inline(never)]
    fn to_json_bytes(&self) -> Vec<u8> {
        let mut writer = Writer::default();
        self.write(&mut writer);
        writer.finish()
    }

    /// For patches and for code that is generic over JSON. Much slower than [`Json::to_json_bytes`].
    fn to_json(&self) -> Value {
        parse_written(self.to_json_bytes())
    }

    fn from_slice(json: &[u8]) -> Result<Self, DecodeError>
    where
        Self: Default,
    {
        let mut value = Self::default();
        Reader::document(json, None, &mut value)?;
        Ok(value)
    }

    fn from_json(json: &Value) -> Result<Self, DecodeError>
    where
        Self: Default,
    {
        Self::from_slice(json.to_string().as_bytes())
    }
}

#[inline(never)]
fn parse_written(json: Vec<u8>) -> Value {
    // Only a number beyond the range of floats can fail, and no API server stores one.
    schema::codec::parse_or_cut_json(&json).expect("the writer produces valid JSON")
}

/// The reader's access to a generated struct.
pub trait Struct {
    /// `apiVersion` and `kind`, if the struct is a kind.
    fn type_meta(&self) -> Option<(&'static str, &'static str)>;
    fn field_mut(&mut self, name: &str) -> Option<(&'static str, &mut dyn Json)>;
    fn unknown_fields_mut(&mut self) -> &mut Map<RawJson>;
}

/// Formats a value as JSON without the contents of byte fields, so that a logged Secret shows no data.
pub fn debug(value: &dyn Json, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let mut writer = Writer::redacting();
    value.write(&mut writer);
    f.write_str(&String::from_utf8_lossy(&writer.finish()))
}

impl Json for bool {
    fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
        reader.boolean().map(|value| *self = value)
    }

    fn write(&self, writer: &mut Writer) {
        writer.raw(if *self { "true" } else { "false" });
    }

    fn is_zero_value(&self) -> bool {
        !self
    }
}

impl Json for i64 {
    fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
        reader.integer().map(|value| *self = value)
    }

    fn write(&self, writer: &mut Writer) {
        writer.integer(*self);
    }

    fn is_zero_value(&self) -> bool {
        *self == 0
    }
}

impl Json for i32 {
    fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
        *self = reader.integer()?.try_into().map_err(|_| DecodeError::invalid("32-bit integer"))?;
        Ok(())
    }

    fn write(&self, writer: &mut Writer) {
        writer.integer(i64::from(*self));
    }

    fn is_zero_value(&self) -> bool {
        *self == 0
    }
}

impl<T: Json + Default> Json for Option<T> {
    fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
        let mut value = T::default();
        value.read(reader).map(|()| *self = Some(value))
    }

    fn write(&self, writer: &mut Writer) {
        match self {
            Some(value) => value.write(writer),
            None => writer.raw("null"),
        }
    }

    fn is_zero_value(&self) -> bool {
        self.is_none()
    }
}
