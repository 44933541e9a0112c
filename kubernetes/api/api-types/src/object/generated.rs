//! The macros that the generator's output consists of, and that output.

use std::fmt;

use crate::{
    ApiObject, BuiltIn, Bytes, Cidr, DecodeError, IntOrString, Ip, Json, List, Map, MicroTime, Quantity, RawJson,
    Shared, Str, Time,
    value::json::{self, Reader, Struct, Writer},
};
use types::*;

/// A struct. Each field has its JSON name, and whether it is written when empty.
macro_rules! structure {
    ($name:ident ($type_meta:expr) $($field:ident: $type:ty = $json:literal $always:literal;)*) => {
        #[derive(Clone, Default, PartialEq, Eq)]
        pub struct $name {
            $(pub $field: $type,)*
            /// Fields from a newer server. They are written back unchanged.
            pub unknown_fields: Map<RawJson>,
        }

        impl Struct for $name {
            fn type_meta(&self) -> Option<(&'static str, &'static str)> {
                $type_meta
            }

            fn field_mut(&mut self, name: &str) -> Option<(&'static str, &mut dyn Json)> {
                match name {
                    $($json => Some(($json, &mut self.$field)),)*
                    _ => None,
                }
            }

            fn unknown_fields_mut(&mut self) -> &mut Map<RawJson> {
                &mut self.unknown_fields
            }
        }

        impl Json for $name {
            fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
                reader.structure(self)
            }

            fn write(&self, writer: &mut Writer) {
                writer.structure($type_meta, &[$(($json, $always, &self.$field),)*], &self.unknown_fields);
            }

            fn is_zero_value(&self) -> bool {
                *self == Self::default()
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                json::debug(self, f)
            }
        }
    };
}

/// A string with known values.
macro_rules! enumeration {
    ($name:ident $($variant:ident = $text:literal,)*) => {
        #[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
        pub enum $name {
            /// The empty string.
            #[default]
            Unset,
            $($variant,)*
            /// A value that this version does not know.
            Other(Str),
        }

        impl $name {
            pub fn as_str(&self) -> &str {
                match self {
                    Self::Unset => "",
                    $(Self::$variant => $text,)*
                    Self::Other(text) => text,
                }
            }
        }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                match text {
                    "" => Self::Unset,
                    $($text => Self::$variant,)*
                    other => Self::Other(other.into()),
                }
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                self.as_str()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl Json for $name {
            fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
                reader.text().map(|text| *self = text.into())
            }

            fn write(&self, writer: &mut Writer) {
                writer.text(self.as_str());
            }

            fn is_zero_value(&self) -> bool {
                matches!(self, Self::Unset)
            }
        }
    };
}

macro_rules! api_object {
    ($name:ident $api_version:literal) => {
        impl ApiObject for $name {
            fn api_version(&self) -> &'static str {
                $api_version
            }

            fn kind(&self) -> &'static str {
                stringify!($name)
            }

            fn metadata(&self) -> &meta::ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut meta::ObjectMeta {
                &mut self.metadata
            }
        }
    };
}

macro_rules! built_in {
    ($name:ident $group:literal $version:literal $plural:literal $namespaced:literal) => {
        impl BuiltIn for $name {
            const GROUP: &'static str = $group;
            const VERSION: &'static str = $version;
            const PLURAL: &'static str = $plural;
            const KIND: &'static str = stringify!($name);
            const NAMESPACED: bool = $namespaced;
        }
    };
}

macro_rules! condition {
    ($name:ident) => {
        impl crate::Condition for $name {
            fn type_(&self) -> &str {
                self.type_.as_ref()
            }

            fn status(&self) -> &meta::ConditionStatus {
                &self.status
            }
        }
    };
}

pub mod types {
    include!(concat!(env!("OUT_DIR"), "/types.rs"));
}
