//! Regular expressions in Go's syntax, which is what users write in Kubernetes objects.
//!
//! Patterns are translated for the `regex` crate, whose syntax is similar. In Go, `\d`, `\w`, `\s` and `\b` match only
//! ASCII, classes do not nest, and a `{` or `-` that has no other meaning is a literal.
//!
//! Use [`Pattern`] for patterns from API objects: its memory and compile time are bounded.

mod alphabet;
mod compiled;

use regex::Regex;

pub use self::compiled::{Pattern, validate};

const REPEATS_MAX: u32 = 1000;
const BYTES_MAX: usize = 100_000;
/// Each Unicode class takes kilobytes while it is parsed, and milliseconds if it ignores case.
const UNICODE_CLASSES_MAX: usize = 256;
/// A range with more characters counts as a Unicode class.
const NARROW_RANGE_MAX: u32 = 1000;

/// An invalid pattern.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("error parsing regexp: {0}")]
pub struct PatternError(Reason);

/// Why a pattern is invalid.
#[derive(Debug, PartialEq, thiserror::Error)]
enum Reason {
    #[error("invalid named capture")]
    NamedCapture,
    #[error("invalid character class range")]
    ClassRange,
    #[error("trailing backslash at end of expression: ``")]
    TrailingBackslash,
    #[error("invalid repeat count: `{{{0}}}`")]
    RepeatCount(String),
    #[error("missing closing ]: `{0}`")]
    UnclosedClass(String),
    #[error("invalid nested repetition operator: `{0}`")]
    NestedRepetition(String),
    #[error("invalid or unsupported Perl syntax: `{0}`")]
    PerlSyntax(String),
    #[error("invalid escape sequence: `\\{0}`")]
    Escape(char),
    #[error("expression too large: more than {0} {1}")]
    TooLarge(usize, &'static str),
    #[error("{reason}: `{pattern}`")]
    Compile { reason: String, pattern: String },
}

/// Compiles a pattern as a plain [`Regex`], which is too large if it repeats a Unicode class hundreds of times. Errors use
/// Go's messages where those are known.
pub fn parse(pattern: &str) -> Result<Regex, PatternError> {
    let translated = Reader::new(pattern).translate();
    let compiled = translated.and_then(|text| Regex::new(&text).map_err(|error| compile_error(&error, pattern)));
    compiled.map_err(PatternError)
}

/// Rewrites an error of the `regex` crate, which would show the translated pattern instead of the user's.
fn compile_error(error: &dyn std::error::Error, pattern: &str) -> Reason {
    let message = error.to_string();
    let why = match message.rsplit("error: ").next().unwrap_or_default() {
        "unclosed group" => "missing closing )",
        "unopened group" => "unexpected )",
        other => other,
    };
    Reason::Compile { reason: why.to_owned(), pattern: pattern.to_owned() }
}

enum Atom {
    Char(char),
    /// A character class in the syntax of the `regex` crate. It is also valid inside brackets.
    Class(String),
}

impl Atom {
    fn text(self) -> String {
        match self {
            Atom::Char(character) => regex::escape(character.encode_utf8(&mut [0; 4])),
            Atom::Class(class) => class,
        }
    }
}

struct Reader<'a> {
    rest: &'a str,
    /// Whether to drop flags. Without `(?i)`, a pattern is much cheaper to check.
    drops_flags: bool,
    ignores_case: bool,
    unicode_classes: usize,
}

impl<'a> Reader<'a> {
    fn new(pattern: &'a str) -> Reader<'a> {
        Reader { rest: pattern, drops_flags: false, ignores_case: false, unicode_classes: 0 }
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }

    fn skip(&mut self, start: &str) -> bool {
        self.rest.strip_prefix(start).inspect(|rest| self.rest = rest).is_some()
    }

    fn character(&mut self) -> Option<char> {
        self.rest.chars().next().inspect(|character| self.rest = &self.rest[character.len_utf8()..])
    }

    /// Returns the input before `end`, and consumes both.
    fn until(&mut self, end: &str) -> Option<&'a str> {
        self.rest.split_once(end).inspect(|(_, rest)| self.rest = rest).map(|(before, _)| before)
    }

    fn translate(&mut self) -> Result<String, Reason> {
        if self.rest.len() > BYTES_MAX {
            return Err(Reason::TooLarge(BYTES_MAX, "bytes"));
        }
        let mut out = String::new();
        while !self.rest.is_empty() {
            if let Some(repeat) = self.repeat()? {
                if let Some(again) = self.repeat()? {
                    return Err(Reason::NestedRepetition([repeat, again].concat()));
                }
                out += repeat;
                continue;
            }
            out += &match self.rest.as_bytes() {
                [b'(', b'?', b'<', b'=' | b'!', ..] => return Err(Reason::NamedCapture),
                [b'(', b'?', b'=' | b'!', ..] => {
                    return Err(Reason::PerlSyntax(self.take(3).to_owned()));
                }
                // Group names are dropped: no caller uses them, and Go allows duplicates.
                [b'(', b'?', b'P', b'<', ..] | [b'(', b'?', b'<', ..] => {
                    self.until(">").map(|_| "(").ok_or(Reason::NamedCapture)?.to_owned()
                }
                [b'(', b'?', ..] => self.flags()?,
                [b'\\', b'A' | b'z', ..] => self.take(2).to_owned(),
                [b'\\', b'b' | b'B', ..] => format!("(?-u:{})", self.take(2)),
                [b'\\', b'Q', ..] => {
                    regex::escape(&self.until(r"\E").unwrap_or_else(|| self.take(self.rest.len()))[2..])
                }
                [b'(' | b')' | b'|' | b'^' | b'$' | b'.' | b'-', ..] => self.take(1).to_owned(),
                [b'[', ..] => self.class()?,
                _ => self.atom()?.text(),
            };
        }
        if self.unicode_classes > UNICODE_CLASSES_MAX {
            return Err(Reason::TooLarge(UNICODE_CLASSES_MAX, "Unicode classes"));
        }
        Ok(out)
    }

    /// Consumes `(?flags)` or `(?flags:`.
    fn flags(&mut self) -> Result<String, Reason> {
        let whole = self.rest;
        self.take(2);
        let flags = self.take(self.rest.bytes().take_while(|flag| b"imsU-".contains(flag)).count());
        let (set, cleared) = flags.split_once('-').unwrap_or((flags, ""));
        let end = self.character().filter(|end| [':', ')'].contains(end));
        let Some(end) = end.filter(|_| !flags.ends_with('-') && !cleared.contains('-')) else {
            return Err(Reason::PerlSyntax(whole[..whole.len() - self.rest.len()].to_owned()));
        };
        self.ignores_case |= set.contains('i');
        // Go allows a flag to be repeated, and the last mention wins.
        let cleared: String = "imsU".chars().filter(|flag| cleared.contains(*flag)).collect();
        let set: String = "imsU".chars().filter(|flag| set.contains(*flag) && !cleared.contains(*flag)).collect();
        Ok(match (self.drops_flags || flags.is_empty(), end) {
            (true, ':') => "(?:".to_owned(),
            (true, _) => "(?:)".to_owned(),
            (false, _) => format!("(?{set}{}{cleared}{end}", if cleared.is_empty() { "" } else { "-" }),
        })
    }

    /// Consumes a repetition operator such as `*`, `+?` or `{2,}`.
    fn repeat(&mut self) -> Result<Option<&'a str>, Reason> {
        let mut length = 1;
        if let Some(after) = self.rest.strip_prefix('{') {
            let counts = after.split(|c: char| !c.is_ascii_digit() && c != ',').next().unwrap_or_default();
            let (least, most) = counts.split_once(',').unwrap_or((counts, ""));
            if least.is_empty() || most.contains(',') || !after[counts.len()..].starts_with('}') {
                return Ok(None);
            }
            let is_fine = |count: &str| count.is_empty() || count.parse().is_ok_and(|count: u32| count <= REPEATS_MAX);
            if !is_fine(least) || !is_fine(most) {
                return Err(Reason::RepeatCount(counts.to_owned()));
            }
            length = counts.len() + 2;
        } else if !self.rest.starts_with(['*', '+', '?']) {
            return Ok(None);
        }
        Ok(Some(self.take(length + usize::from(self.rest[length..].starts_with('?')))))
    }

    fn class(&mut self) -> Result<String, Reason> {
        let whole = self.rest;
        let mut out = self.take(if whole.starts_with("[^") { 2 } else { 1 }).to_owned();
        loop {
            if self.rest.is_empty() {
                return Err(Reason::UnclosedClass(whole.to_owned()));
            }
            let atom = self.named_class().map_or_else(|| self.atom(), Ok)?;
            let first = if let Atom::Char(first) = atom { Some(first) } else { None };
            let class = atom.text();
            // A negated class inside brackets, such as `[\S]`, spans nearly all of Unicode.
            self.unicode_classes += usize::from(self.ignores_case && first.is_none() && class.contains('^'));
            out += &class;
            if let Some(first) = first
                && self.rest.len() > 1
                && !self.rest.starts_with("-]")
                && self.skip("-")
            {
                let Atom::Char(last) = self.atom()? else {
                    return Err(Reason::ClassRange);
                };
                self.unicode_classes += usize::from(u32::from(last).abs_diff(first.into()) > NARROW_RANGE_MAX);
                out = out + "-" + &Atom::Char(last).text();
            }
            if self.skip("]") {
                return Ok(out + "]");
            }
        }
    }

    /// Consumes a POSIX class such as `[:alpha:]`.
    fn named_class(&mut self) -> Option<Atom> {
        let name = self.rest.strip_prefix("[:")?;
        let after = name.trim_start_matches(|c: char| c.is_ascii_lowercase() || c == '^').strip_prefix(":]")?;
        Some(Atom::Class(self.take(self.rest.len() - after.len()).to_owned()))
    }

    fn atom(&mut self) -> Result<Atom, Reason> {
        let is_escaped = self.skip("\\");
        let character = self.character().ok_or(Reason::TrailingBackslash)?;
        if !is_escaped || character.is_ascii() && !character.is_ascii_alphanumeric() {
            return Ok(Atom::Char(character));
        }
        self.escape(character).ok_or(Reason::Escape(character))
    }

    fn escape(&mut self, character: char) -> Option<Atom> {
        let not = if character.is_uppercase() { "^" } else { "" };
        let class = |letters: &str| Some(Atom::Class(format!("[{not}{letters}]")));
        let code = |digits: &str, base: u32| char::from_u32(u32::from_str_radix(digits, base).ok()?).map(Atom::Char);
        self.unicode_classes += usize::from(matches!(character, 'p' | 'P'));
        match character {
            'd' | 'D' => class("0-9"),
            'w' | 'W' => class("0-9A-Za-z_"),
            's' | 'S' => class(r"\t\n\f\r "),
            'p' | 'P' if self.skip("{^") => class(&format!(r"\P{{{}}}", self.until("}")?)),
            'p' | 'P' if self.skip("{") => class(&format!(r"\p{{{}}}", self.until("}")?)),
            'p' | 'P' => class(&format!(r"\p{}", self.character()?)),
            'x' if self.skip("{") => code(self.until("}")?, 16),
            'x' => code(&String::from_iter([self.character()?, self.character()?]), 16),
            '0'..='7' => {
                let more = self.rest.chars().take(2).take_while(|digit| digit.is_digit(8)).count();
                // A single non-zero digit would be a backreference, which Go does not support.
                code(&format!("{character}{}", self.take(more)), 8).filter(|_| character == '0' || more > 0)
            }
            _ => "\x07\x0c\n\r\t\x0b".chars().nth("afnrtv".find(character)?).map(Atom::Char),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_in_go() {
        for (pattern, fits, other) in [
            (r"^[^[\]]+$", "a", "a["),
            (r"^[a-z\d-_]+$", "a-1_", "A"),
            (r"^[^/\0]+$", "0", "\0"),
            (r"^\w{1,253}\d\s$", "a1 ", "é1 "),
            (r"^[a&&b~~+--]+$", "&~,", "."),
            (r"^{{.*}}a{,2}$", "{{x}}a{,2}", "{{x}}aa"),
            (r"\<a\>\Q.*\E\b", "<a>.*b", "<a>.*é"),
            (r"(?i-s)^[]a[:digit:]]\x41\101\pL\p{^L}$", "]aaé1", "baaé1"),
            (r"^(?ii:a)(?)(?i-i:b)(?<c>c)$", "Abc", "ABc"),
            (r"^(?P<a>x)+?(?P<a>[\S])\B", "xyz", "x z"),
        ] {
            let regex = parse(pattern).unwrap();
            let compiled = Pattern::get(pattern).unwrap();
            assert!(regex.is_match(fits) && !regex.is_match(other), "{pattern}");
            assert!(compiled.is_match(fits) && !compiled.is_match(other), "{pattern}");
        }
        for pattern in ["(?!a)", "a**", "a{1001}", r"(a)\1", r"\u0041", "[a", "(", r"[a-\d]", "\\", "(?x)", "(?i-)"] {
            assert!(parse(pattern).is_err() && validate(pattern).is_err(), "{pattern}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_input_compiles_or_gives_a_parse_error(text in r"[\[\]\\(){}?*^:,<>PQEpx01é-]{0,12}") {
            let error = parse(&text).err();
            proptest::prop_assert!(error.is_none_or(|error| error.to_string().starts_with("error parsing regexp")));
        }
    }
}
