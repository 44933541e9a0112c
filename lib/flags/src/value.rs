//! Converts a flag's text to its declared type.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use crate::{Error, Takes, duration, invalid, parse::NOT_BOOLEAN};

/// A single value of a flag. Implement it for a type with a syntax of its own.
pub trait Value: Sized {
    /// The placeholder in `--help`, such as `duration`.
    const TYPE_NAME: &'static str;
    const TAKES: Takes = Takes::Value;

    /// Parses `text`. `name` is the flag's name, for [`invalid`].
    fn parse(name: &str, text: &str) -> Result<Self, Error>;
}

macro_rules! from_str {
    ($type_name:literal: $($type:ty),+) => {$(
        impl Value for $type {
            const TYPE_NAME: &'static str = $type_name;

            fn parse(name: &str, text: &str) -> Result<Self, Error> {
                text.parse::<Self>().map_err(|error| invalid(name, text, &error.to_string()))
            }
        }
    )+};
}

from_str!("string": String);
from_str!("path": PathBuf);
from_str!("int": u8, u16, u32, u64, usize, i32, i64);
from_str!("float": f32, f64);
from_str!("ip": IpAddr);
from_str!("ip:port": SocketAddr);

impl Value for bool {
    const TYPE_NAME: &'static str = "bool";
    const TAKES: Takes = Takes::Switch;

    fn parse(name: &str, text: &str) -> Result<Self, Error> {
        go_strconv::parse_bool(text).ok_or_else(|| invalid(name, text, NOT_BOOLEAN))
    }
}

impl Value for Duration {
    const TYPE_NAME: &'static str = "duration";

    fn parse(name: &str, text: &str) -> Result<Self, Error> {
        duration(text).ok_or_else(|| invalid(name, text, &format!("time: invalid duration {text:?}")))
    }
}

impl Value for (String, String) {
    const TYPE_NAME: &'static str = "key=value";

    fn parse(name: &str, text: &str) -> Result<Self, Error> {
        let (key, value) =
            text.split_once('=').ok_or_else(|| invalid(name, text, "it is not of the form key=value"))?;
        Ok((key.trim().to_owned(), value.trim().to_owned()))
    }
}

/// The type of a whole flag: a [`Value`] with a default, an `Option` or a `Vec` of values, or [`Repeated`].
pub trait FlagType: Sized {
    const TYPE_NAME: &'static str;
    const TAKES: Takes;
    /// Whether the type cannot represent an absent flag.
    const NEEDS_DEFAULT: bool = false;

    /// Converts the texts that were given for the flag `name`, or its default.
    fn convert(name: &str, texts: &[&str]) -> Result<Self, Error>;
}

impl<T: Value> FlagType for T {
    const TYPE_NAME: &'static str = <T as Value>::TYPE_NAME;
    const TAKES: Takes = <T as Value>::TAKES;
    const NEEDS_DEFAULT: bool = true;

    fn convert(name: &str, texts: &[&str]) -> Result<Self, Error> {
        T::parse(name, texts.last().copied().unwrap_or_default())
    }
}

impl<T: Value> FlagType for Option<T> {
    const TYPE_NAME: &'static str = T::TYPE_NAME;
    const TAKES: Takes = T::TAKES;

    fn convert(name: &str, texts: &[&str]) -> Result<Self, Error> {
        texts.last().map(|text| T::parse(name, text)).transpose()
    }
}

impl<T: Value> FlagType for Vec<T> {
    const TYPE_NAME: &'static str = T::TYPE_NAME;
    const TAKES: Takes = Takes::List;

    fn convert(name: &str, texts: &[&str]) -> Result<Self, Error> {
        texts.iter().map(|text| T::parse(name, text)).collect()
    }
}

/// The values of a flag that may be repeated and is not split at commas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repeated<T>(pub Vec<T>);

impl<T: Value> FlagType for Repeated<T> {
    const TYPE_NAME: &'static str = T::TYPE_NAME;
    const TAKES: Takes = Takes::Repeated;

    fn convert(name: &str, texts: &[&str]) -> Result<Self, Error> {
        Vec::convert(name, texts).map(Self)
    }
}
