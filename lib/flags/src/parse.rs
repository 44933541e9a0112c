//! Splits a command line into flags and their text values, as Go's pflag does.

use std::{collections::BTreeMap, fmt::Display, str::FromStr};

use go_strconv::parse_bool;

use crate::{Argument, duration};

/// The arguments that a flag takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Takes {
    /// One value. If the flag is repeated, the last value wins.
    Value,
    /// `--name` alone is `--name=true`.
    Switch,
    /// Comma-separated values. Repeating the flag appends to them.
    List,
    /// The flag may be repeated, and commas are part of a value.
    Repeated,
}

/// What the parser needs to know about a flag. [`crate::TypedFlag`] adds the type, the default and the help text.
#[derive(Debug, Clone, Copy)]
pub struct Flag {
    pub name: &'static str,
    pub takes: Takes,
    /// If false, the flag is accepted and has no effect.
    pub counts: bool,
}

impl Flag {
    pub const fn value(name: &'static str) -> Self {
        Self { name, takes: Takes::Value, counts: true }
    }
    pub const fn switch(name: &'static str) -> Self {
        Self { name, takes: Takes::Switch, counts: true }
    }
    pub const fn list(name: &'static str) -> Self {
        Self { name, takes: Takes::List, counts: true }
    }
    pub const fn repeated(name: &'static str) -> Self {
        Self { name, takes: Takes::Repeated, counts: true }
    }
    /// Marks the flag as accepted and ignored.
    pub const fn without_effect(mut self) -> Self {
        self.counts = false;
        self
    }
}

/// An invalid command line. The messages are those of Go's pflag.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("unknown flag: --{0}")]
    Unknown(String),
    #[error("unknown shorthand flag: {0:?} in {1}")]
    Shorthand(char, String),
    #[error("flag needs an argument: --{0}")]
    NoValue(String),
    #[error("unknown command {0:?}")]
    Argument(String),
    #[error("invalid argument {value:?} for \"--{name}\" flag: {why}")]
    Invalid { name: String, value: String, why: String },
    /// `--help` or `-h`.
    #[error("help")]
    Help,
}

/// A parsed command line.
#[derive(Debug, Default, Clone)]
pub struct Flags {
    given: BTreeMap<&'static str, Vec<String>>,
    /// The flags that were given and have no effect. The program should log a warning for each.
    pub without_effect: Vec<&'static str>,
}

impl Flags {
    /// Parses `arguments`, which do not include the program's name.
    pub fn read(known: &[Flag], arguments: impl IntoIterator<Item = String>) -> Result<Self, Error> {
        let mut flags = Self::default();
        let mut arguments = arguments.into_iter();
        while let Some(argument) = arguments.next() {
            // Only `--v` has a short form: `-v 2`, `-v=2`.
            let argument =
                if argument == "-v" || argument.starts_with("-v=") { format!("-{argument}") } else { argument };
            let Some(given) = Argument::with_two_dashes(&argument) else {
                return Err(match argument.strip_prefix('-').and_then(|rest| rest.chars().next()) {
                    Some('h') => Error::Help,
                    Some(letter) if letter != '-' => Error::Shorthand(letter, argument),
                    _ => Error::Argument(argument),
                });
            };
            // Upstream normalizes underscores to hyphens.
            let name = given.name.replace('_', "-");
            if name == "help" {
                return Err(Error::Help);
            }
            let flag = known.iter().find(|flag| flag.name == name).ok_or_else(|| Error::Unknown(name.clone()))?;
            let value = given.value(flag.takes == Takes::Switch, &mut arguments).ok_or(Error::NoValue(name))?;
            if flag.takes == Takes::Switch {
                parse_bool(&value).ok_or_else(|| invalid(flag.name, &value, NOT_BOOLEAN))?;
            }
            if !flag.counts {
                flags.without_effect.push(flag.name);
                continue;
            }
            let values = flags.given.entry(flag.name).or_default();
            match flag.takes {
                Takes::List => values.extend(value.split(',').filter(|one| !one.is_empty()).map(str::to_owned)),
                Takes::Repeated => values.push(value),
                Takes::Value | Takes::Switch => *values = vec![value],
            }
        }
        Ok(flags)
    }

    pub fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// Returns the value, unless it is empty.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.given.get(name)?.last().map(String::as_str).filter(|text| !text.is_empty())
    }

    pub fn list(&self, name: &str) -> &[String] {
        self.given.get(name).map_or(&[], Vec::as_slice)
    }

    /// Splits each `key=value` of a list.
    pub fn pairs(&self, name: &str) -> Result<Vec<(String, String)>, Error> {
        let pair = |text: &String| match text.split_once('=') {
            Some((key, value)) => Ok((key.trim().to_owned(), value.trim().to_owned())),
            None => Err(invalid(name, text, "it is not of the form key=value")),
        };
        self.list(name).iter().map(pair).collect()
    }

    /// Returns `None` if the switch is not given.
    pub fn switch(&self, name: &str) -> Option<bool> {
        parse_bool(self.text(name)?)
    }

    /// Parses a number, an address or a path. Returns `None` if the flag is not given.
    pub fn parsed<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>, Error> {
        let Some(text) = self.text(name) else { return Ok(None) };
        text.parse().map(Some).map_err(|error: T::Err| invalid(name, text, &error.to_string()))
    }

    /// Parses a Go duration such as `1m30s`.
    pub fn duration(&self, name: &str) -> Result<Option<std::time::Duration>, Error> {
        let Some(text) = self.text(name) else { return Ok(None) };
        duration(text).map(Some).ok_or_else(|| invalid(name, text, &format!("time: invalid duration {text:?}")))
    }
}

/// Builds the error for an invalid value of the flag `name`.
pub fn invalid(name: &str, value: &str, why: &str) -> Error {
    Error::Invalid { name: name.to_owned(), value: value.to_owned(), why: why.to_owned() }
}

pub(crate) const NOT_BOOLEAN: &str = "it is neither true nor false";

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: &[Flag] = &[
        Flag::value("bind-address"),
        Flag::switch("profiling"),
        Flag::list("tls-sans"),
        Flag::value("v").without_effect(),
    ];

    fn read(line: &str) -> Result<Flags, Error> {
        Flags::read(KNOWN, line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn upstream_command_lines_are_parsed() {
        let flags = read("--bind-address 10.0.0.1 --profiling --tls_sans=a,b --tls-sans c --v=2").unwrap();
        assert_eq!(flags.parsed("bind-address"), Ok(Some(std::net::Ipv4Addr::new(10, 0, 0, 1))));
        assert_eq!((flags.switch("profiling"), flags.is_given("v")), (Some(true), false));
        assert_eq!((flags.list("tls-sans").len(), flags.without_effect), (3, vec!["v"]));
    }

    #[test]
    fn errors_have_upstreams_messages() {
        let message = |line: &str| read(line).map(drop).unwrap_err().to_string();
        assert_eq!(message("--bind-adress=1"), "unknown flag: --bind-adress");
        assert_eq!(message("--bind-address"), "flag needs an argument: --bind-address");
        assert!(message("--profiling=maybe").starts_with("invalid argument \"maybe\" for \"--profiling\" flag"));
        assert_eq!(message("-x"), "unknown shorthand flag: 'x' in -x");
        assert_eq!(message("start"), "unknown command \"start\"");
        assert_eq!(read("-h").map(drop), Err(Error::Help));
    }
}
