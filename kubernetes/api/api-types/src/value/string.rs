//! The string of all typed objects.

use std::{borrow::Borrow, ffi::OsStr, fmt, ops::Deref, path::Path};

use arcstr::ArcStr;

use crate::{
    DecodeError, Json,
    value::json::{Reader, Writer},
};

/// An immutable, reference-counted string of one pointer's size.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Str(ArcStr);

impl Str {
    pub(crate) fn from_interned(text: ArcStr) -> Self {
        Self(text)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// `None` for the empty string, which is how the API leaves a string unset.
    pub fn non_empty(&self) -> Option<&str> {
        (!self.is_empty()).then_some(self)
    }
}

impl Deref for Str {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for Str {
    fn borrow(&self) -> &str {
        self
    }
}

impl fmt::Display for Str {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self)
    }
}

impl fmt::Debug for Str {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl From<&Str> for Str {
    fn from(text: &Str) -> Self {
        text.clone()
    }
}

macro_rules! conversions {
    (as_ref: $($borrowed:ty),*; from: $($source:ty),*; into: $($target:ty),*; eq: $($other:ty),*) => {
        $(impl AsRef<$borrowed> for Str {
            fn as_ref(&self) -> &$borrowed {
                self.as_str().as_ref()
            }
        })*
        $(impl From<$source> for Str {
            fn from(text: $source) -> Self {
                Self(text[..].into())
            }
        })*
        $(impl From<Str> for $target {
            fn from(text: Str) -> Self {
                text.as_str().into()
            }
        }
        impl From<&Str> for $target {
            fn from(text: &Str) -> Self {
                text.as_str().into()
            }
        })*
        $(impl PartialEq<$other> for Str {
            fn eq(&self, other: &$other) -> bool {
                self[..] == other[..]
            }
        }
        impl PartialEq<Str> for $other {
            fn eq(&self, other: &Str) -> bool {
                self[..] == other[..]
            }
        })*
    };
}

conversions! {
    as_ref: str, OsStr, Path;
    from: &str, String, &String;
    into: String, serde_json::Value;
    eq: str, &str, String
}

impl Json for Str {
    fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
        reader.string().map(|text| *self = text)
    }

    fn write(&self, writer: &mut Writer) {
        writer.text(self);
    }

    fn is_zero_value(&self) -> bool {
        self.is_empty()
    }
}
