//! Flags that are declared once, with their type, default and help text.

use std::{fmt, marker::PhantomData};

use crate::{Error, Flag, FlagType, Flags, Takes, invalid};

/// Declares a [`TypedFlag`] constant for each flag, and one `&[Declaration]` that lists them all.
///
/// A flag's doc comment is its help text. See the crate's documentation for an example.
#[macro_export]
macro_rules! declare {
    (
        $(#[$attribute:meta])*
        $list_visibility:vis const $list:ident = {$(
            $(#[doc = $help:literal])+
            $visibility:vis $constant:ident: $type:ty = $name:literal $(, default $default:literal)?;
        )*}
        $(without_effect = [$($ignored:expr),* $(,)?])?
    ) => {
        $(
            $(#[doc = $help])+
            $visibility const $constant: $crate::TypedFlag<$type> =
                $crate::TypedFlag::new($name, concat!($($help),+))$(.default($default))?;
        )*
        $(#[$attribute])*
        $list_visibility const $list: &[$crate::Declaration] = &[
            $($constant.declaration(),)*
            $($($crate::Declaration::without_effect($ignored),)*)?
        ];
    };
}

/// Everything about a flag except its Rust type, so that a program's flags fit in one list.
#[derive(Debug, Clone, Copy)]
pub struct Declaration {
    pub flag: Flag,
    /// The placeholder for the value in `--help`.
    pub type_name: &'static str,
    /// The default, written as on the command line. It is empty if there is none.
    pub default: &'static str,
    pub help: &'static str,
}

impl Declaration {
    /// Declares a flag that comes from a table. Other flags use [`declare!`].
    pub const fn new(flag: Flag, type_name: &'static str, default: &'static str, help: &'static str) -> Self {
        Self { flag, type_name, default, help }
    }

    /// Declares a flag that is accepted and ignored.
    pub const fn without_effect(flag: Flag) -> Self {
        Self::new(flag.without_effect(), "", "", "")
    }
}

/// Converts declarations to the list that [`Flags::read`] takes: `&untyped::<{ ALL.len() }>(ALL)`.
pub const fn untyped<const N: usize>(declarations: &[Declaration]) -> [Flag; N] {
    assert!(declarations.len() == N, "N must be the number of declarations");
    let mut flags = [Flag::value(""); N];
    let mut index = 0;
    while index < N {
        flags[index] = declarations[index].flag;
        index += 1;
    }
    flags
}

/// A flag whose value has the type `T`. It is displayed as `--name`.
pub struct TypedFlag<T> {
    pub name: &'static str,
    default: &'static str,
    help: &'static str,
    value_type: PhantomData<fn() -> T>,
}

impl<T: FlagType> TypedFlag<T> {
    pub const fn new(name: &'static str, help: &'static str) -> Self {
        Self { name, default: "", help, value_type: PhantomData }
    }

    /// Sets the default, written as on the command line.
    pub const fn default(mut self, text: &'static str) -> Self {
        self.default = text;
        self
    }

    /// # Panics
    ///
    /// If `T` needs a default and has none. In a constant, that is a compile error.
    pub const fn declaration(self) -> Declaration {
        assert!(!T::NEEDS_DEFAULT || !self.default.is_empty(), "a flag without a default must be an Option or a Vec");
        Declaration::new(Flag { name: self.name, takes: T::TAKES, counts: true }, T::TYPE_NAME, self.default, self.help)
    }

    /// Builds the error for a value that has the right type and is still not acceptable.
    pub fn invalid(self, value: &str, why: &str) -> Error {
        invalid(self.name, value, why)
    }
}

// Deriving these would require the same traits of `T`.
impl<T> Clone for TypedFlag<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for TypedFlag<T> {}

impl<T> fmt::Display for TypedFlag<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "--{}", self.name)
    }
}

impl<T> fmt::Debug for TypedFlag<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

impl Flags {
    /// Parses `arguments`, which do not include the program's name. If a name is declared twice, the first one wins.
    pub fn parse(declarations: &[Declaration], arguments: impl IntoIterator<Item = String>) -> Result<Self, Error> {
        let known: Vec<Flag> = declarations.iter().map(|declaration| declaration.flag).collect();
        Self::read(&known, arguments)
    }

    /// Returns the flag's value. A flag that is absent or empty has its default.
    pub fn get<T: FlagType>(&self, flag: TypedFlag<T>) -> Result<T, Error> {
        let mut texts: Vec<&str> = match T::TAKES {
            Takes::Value | Takes::Switch => self.text(flag.name).into_iter().collect(),
            Takes::List | Takes::Repeated => self.list(flag.name).iter().map(String::as_str).collect(),
        };
        if texts.is_empty() && !flag.default.is_empty() {
            match T::TAKES {
                Takes::List => texts.extend(flag.default.split(',')),
                Takes::Value | Takes::Switch | Takes::Repeated => texts.push(flag.default),
            }
        }
        T::convert(flag.name, &texts)
    }

    /// Returns whether the flag is on the command line, even with an empty value.
    pub fn has<T>(&self, flag: TypedFlag<T>) -> bool {
        self.is_given(flag.name)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Repeated;

    crate::declare! {
        const ALL = {
            /// How long events
            /// are kept.
            TTL: Duration = "ttl", default "1h";
            /// The port.
            PORT: Option<u16> = "port";
            /// Elects a leader.
            ELECT: bool = "elect", default "true";
            /// The modes.
            MODES: Vec<String> = "modes", default "a,b";
            /// Feature gates.
            GATES: Vec<(String, String)> = "gates";
            /// Key pairs.
            PAIRS: Repeated<String> = "pair";
        }
        without_effect = [Flag::value("v")]
    }

    fn parse(line: &str) -> Flags {
        Flags::parse(ALL, line.split_whitespace().map(str::to_owned)).unwrap()
    }

    #[test]
    fn absent_and_empty_flags_have_their_defaults() {
        for line in ["", "--ttl= --port= --modes="] {
            let flags = parse(line);
            assert_eq!(flags.get(TTL), Ok(Duration::from_secs(3600)));
            assert_eq!((flags.get(PORT), flags.get(ELECT)), (Ok(None), Ok(true)));
            assert_eq!(flags.get(MODES).unwrap(), ["a", "b"]);
            assert_eq!(flags.has(PORT), !line.is_empty());
        }
    }

    #[test]
    fn given_flags_are_converted_to_their_types() {
        let flags = parse("--ttl 2s --port=1 --port=2 --elect=0 --modes=c --gates=A=1,B=0 --pair=a,b --pair=c -v 2");
        assert_eq!(flags.get(TTL), Ok(Duration::from_secs(2)));
        assert_eq!((flags.get(PORT), flags.get(ELECT)), (Ok(Some(2)), Ok(false)));
        assert_eq!(flags.get(MODES).unwrap(), ["c"]);
        assert_eq!(flags.get(GATES).unwrap()[1], ("B".to_owned(), "0".to_owned()));
        assert_eq!(flags.get(PAIRS).unwrap().0, ["a,b", "c"]);
        assert_eq!(flags.without_effect, ["v"]);
    }

    #[test]
    fn typed_and_untyped_access_report_the_same_errors() {
        let flags = parse("--ttl=1d --port=70000 --gates=A");
        assert_eq!(flags.get(TTL).unwrap_err(), flags.duration("ttl").unwrap_err());
        assert_eq!(flags.get(PORT).unwrap_err(), flags.parsed::<u16>("port").unwrap_err());
        assert_eq!(flags.get(GATES).unwrap_err(), flags.pairs("gates").unwrap_err());
    }

    #[test]
    fn the_untyped_list_is_a_constant() {
        const FLAGS: &[Flag] = &untyped::<{ ALL.len() }>(ALL);
        assert_eq!(Flags::read(FLAGS, ["--elect".to_owned()]).unwrap().switch("elect"), Some(true));
    }

    #[test]
    fn help_lists_the_flags_that_have_an_effect() {
        let expected = "  --elect
        Elects a leader. [default: true]
  --gates key=value,...
        Feature gates.
  --modes string,...
        The modes. [default: a,b]
  --pair string
        Key pairs. May be repeated.
  --port int
        The port.
  --ttl duration
        How long events are kept. [default: 1h]
";
        assert_eq!(crate::help(ALL), expected);
    }
}
