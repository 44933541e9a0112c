//! Timestamps. They have the precision of their JSON form, so a computed one equals the one that is read back.

use std::{fmt, num::NonZeroU64};

use time::{Duration, OffsetDateTime, PrimitiveDateTime};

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

/// One more than the microseconds since the earliest time. An `Option` of it has half the size of an `OffsetDateTime`,
/// and a running pod has 15 of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Microseconds(NonZeroU64);

impl Microseconds {
    const EARLIEST: OffsetDateTime = PrimitiveDateTime::MIN.assume_utc();
    const LATEST: OffsetDateTime = PrimitiveDateTime::MAX.assume_utc();

    /// Rounds down to a multiple of `precision` microseconds.
    fn new(time: OffsetDateTime, precision: u64) -> Self {
        let elapsed = (time.clamp(Self::EARLIEST, Self::LATEST) - Self::EARLIEST).unsigned_abs();
        let count = elapsed.as_secs() * 1_000_000 + u64::from(elapsed.subsec_micros());
        Self(NonZeroU64::MIN.saturating_add(count - count % precision))
    }

    fn datetime(self) -> OffsetDateTime {
        Self::EARLIEST + Duration::microseconds((self.0.get() - 1).cast_signed())
    }
}

macro_rules! timestamp {
    ($(#[$doc:meta])* $name:ident, $precision:literal, $format:path) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Microseconds);

        impl $name {
            /// The time in UTC.
            pub fn datetime(self) -> OffsetDateTime {
                self.0.datetime()
            }
        }

        impl From<OffsetDateTime> for $name {
            fn from(time: OffsetDateTime) -> Self {
                Self(Microseconds::new(time, $precision))
            }
        }

        impl Default for $name {
            fn default() -> Self {
                OffsetDateTime::UNIX_EPOCH.into()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&$format(self.datetime()))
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
                writer.text(&$format(self.datetime()));
            }

            fn is_zero_value(&self) -> bool {
                false
            }
        }
    };
}

timestamp! {
    /// `metav1.Time`: whole seconds.
    Time, 1_000_000, schema::time::format
}

timestamp! {
    /// `metav1.MicroTime`: microseconds.
    MicroTime, 1, schema::time::format_micro
}

#[cfg(test)]
mod tests {
    use time::macros::datetime;

    use super::*;

    #[test]
    fn times_are_rounded_down_and_keep_their_order() {
        let times = [
            (datetime!(0000-01-01 0:00 UTC), "0000-01-01T00:00:00", "000000"),
            (datetime!(1969-12-31 23:59:59.999_999_9 UTC), "1969-12-31T23:59:59", "999999"),
            (datetime!(2026-03-01 1:30:00.000_001_9 +2), "2026-02-28T23:30:00", "000001"),
            (datetime!(9999-12-31 23:30 -1), "9999-12-31T23:59:59", "999999"),
        ];
        for (time, seconds, fraction) in times {
            assert_eq!(Time::from(time).to_string(), format!("{seconds}Z"));
            assert_eq!(Time::from(time).datetime().nanosecond(), 0);
            assert_eq!(MicroTime::from(time).to_string(), format!("{seconds}.{fraction}Z"));
        }
        assert!(times.is_sorted_by(|a, b| Time::from(a.0) < Time::from(b.0)));
        assert_eq!(size_of::<Option<Time>>(), 8);
    }
}
