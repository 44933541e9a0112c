//! Timestamps. They have the precision of their JSON form, so a computed one equals the one that is read back.

use std::fmt;

use time::OffsetDateTime;

use crate::{
    DecodeError, Json,
    value::json::{Reader, Writer},
};

/// Upstream and older versions store times whose year has no four-digit form. Such a time becomes the nearest valid
/// one, because an error would fail every list of the object's kind.
fn parse(text: &str) -> Option<OffsetDateTime> {
    schema::time::parse(text).or_else(|| {
        let year_end = text.find('T')?.checked_sub("-01-01".len())?;
        match text.get(..year_end)?.parse::<i64>().ok()? {
            ..0 => schema::time::parse("0000-01-01T00:00:00Z"),
            10_000.. => schema::time::parse("9999-12-31T23:59:59Z"),
            _ => None,
        }
    })
}

macro_rules! timestamp {
    ($(#[$doc:meta])* $name:ident, $nanoseconds:literal, $format:path) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(OffsetDateTime);

        impl $name {
            pub fn datetime(self) -> OffsetDateTime {
                self.0
            }
        }

        impl From<OffsetDateTime> for $name {
            fn from(time: OffsetDateTime) -> Self {
                Self(time.replace_nanosecond(time.nanosecond() / $nanoseconds * $nanoseconds).unwrap_or(time))
            }
        }

        impl Default for $name {
            fn default() -> Self {
                Self(OffsetDateTime::UNIX_EPOCH)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&$format(self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{self}")
            }
        }

        impl Json for $name {
            fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
                let time = parse(reader.text()?).ok_or_else(|| DecodeError::invalid("RFC 3339 time"))?;
                *self = time.into();
                Ok(())
            }

            fn write(&self, writer: &mut Writer) {
                writer.text(&$format(self.0));
            }

            fn is_zero_value(&self) -> bool {
                false
            }
        }
    };
}

timestamp! {
    /// `metav1.Time`: whole seconds.
    Time, 1_000_000_000, schema::time::format
}

timestamp! {
    /// `metav1.MicroTime`: microseconds.
    MicroTime, 1_000, schema::time::format_micro
}
