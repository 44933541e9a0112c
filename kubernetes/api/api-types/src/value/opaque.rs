//! Values that the API does not interpret: bytes and embedded JSON.

use std::{fmt, ops::Deref, sync::Arc};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::Value;

use crate::{
    DecodeError, Json, Str,
    value::json::{self, Reader, Writer},
};

/// Bytes, which are base64 in JSON. `Debug` does not show them.
#[derive(Clone, Default, Eq)]
pub struct Bytes(Option<Arc<[u8]>>);

/// As in Go, absent and empty bytes are equal, but are encoded as `null` and `""`.
impl PartialEq for Bytes {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Deref for Bytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }
}

impl From<&[u8]> for Bytes {
    fn from(bytes: &[u8]) -> Self {
        Self(Some(bytes.into()))
    }
}

impl From<Vec<u8>> for Bytes {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Some(bytes.into()))
    }
}

impl From<&str> for Bytes {
    fn from(text: &str) -> Self {
        text.as_bytes().into()
    }
}

impl fmt::Debug for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        json::debug(self, f)
    }
}

impl Json for Bytes {
    fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
        *self = STANDARD.decode(reader.text()?).map_err(|_| DecodeError::invalid("base64 text"))?.into();
        Ok(())
    }

    fn write(&self, writer: &mut Writer) {
        if self.0.is_some() { writer.bytes(self) } else { writer.raw("null") }
    }

    fn is_zero_value(&self) -> bool {
        self.is_empty()
    }
}

/// Any JSON value as text, such as a ControllerRevision's data. [`Json::to_json`] parses it; equality compares the text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawJson(Str);

impl RawJson {
    pub(crate) fn from_text(json: Str) -> Self {
        Self(json)
    }

    pub fn as_str(&self) -> &str {
        self.0.non_empty().unwrap_or("null")
    }
}

impl From<&Value> for RawJson {
    fn from(value: &Value) -> Self {
        Self(value.to_string().into())
    }
}

impl Json for RawJson {
    fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
        reader.raw().map(|json| self.0 = json)
    }

    fn write(&self, writer: &mut Writer) {
        writer.raw(self.as_str());
    }

    fn is_zero_value(&self) -> bool {
        self.0.is_empty()
    }
}
