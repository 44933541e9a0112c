//! `format`, with the clauses `%s`, `%d`, `%f`, `%e`, `%b`, `%x`, `%X` and `%o`, and an optional precision.

use crate::budget::Budget;
use crate::failure::Failure;
use crate::value::{Val, scientific, to_cel_string};

const PRECISION_MAX: usize = 1000;
const DEFAULT_PRECISION: usize = 6;
/// The types that `%s` accepts, also as the elements of lists and maps.
const PRINTABLE: [&str; 12] = [
    "bool",
    "bytes",
    "double",
    "google.protobuf.Duration",
    "google.protobuf.Timestamp",
    "int",
    "list",
    "map",
    "null_type",
    "string",
    "type",
    "uint",
];

pub enum Piece<'t> {
    Text(&'t str),
    Clause(Clause),
}

#[derive(Clone, Copy)]
pub struct Clause {
    letter: char,
    precision: usize,
}

/// The parts of a format string. An error is the last item.
pub fn pieces(mut rest: &str) -> impl Iterator<Item = Result<Piece<'_>, String>> {
    std::iter::from_fn(move || {
        let text = std::mem::take(&mut rest);
        let parsed = match text.strip_prefix('%') {
            None if text.is_empty() => return None,
            None => {
                let (plain, after) = text.split_at(text.find('%').unwrap_or(text.len()));
                Ok((Piece::Text(plain), after))
            }
            Some("") => Err("unexpected end of string".to_owned()),
            Some(after) if after.starts_with('%') => Ok((Piece::Text("%"), &after[1..])),
            Some(after) => parse_clause(after).map_err(|reason| format!("could not parse formatting clause: {reason}")),
        };
        Some(parsed.map(|(piece, after)| {
            rest = after;
            piece
        }))
    })
}

/// Parses what follows a `%`, and returns the rest of the text too.
fn parse_clause(mut text: &str) -> Result<(Piece<'_>, &str), String> {
    let mut precision = DEFAULT_PRECISION;
    if let Some(after) = text.strip_prefix('.') {
        let end = after.find(|c: char| !c.is_ascii_digit());
        let end = end.ok_or("error while parsing precision: could not find end of precision specifier")?;
        precision = after[..end].parse().map_err(|error| format!("error while parsing precision: {error}"))?;
        text = &after[end..];
    }
    let mut characters = text.chars();
    match characters.next().unwrap_or_default() {
        letter if "sdfebxXo".contains(letter) => Ok((Piece::Clause(Clause { letter, precision }), characters.as_str())),
        other => Err(format!("unrecognized formatting clause \"{other}\"")),
    }
}

pub fn missing_argument(index: usize) -> String {
    format!("index {index} out of range")
}

/// Implements `template.format(values)`. Surplus values are ignored.
pub fn call(template: &str, values: &[Val<'_>], budget: &Budget) -> Result<String, Failure> {
    let mut output = String::with_capacity(template.len());
    let mut count = 0;
    for piece in pieces(template) {
        match piece.map_err(Failure::new)? {
            Piece::Text(text) => output.push_str(text),
            Piece::Clause(clause) => {
                let value = values.get(count).ok_or_else(|| Failure::new(missing_argument(count)))?;
                output.push_str(&clause.apply(value, budget)?);
                count += 1;
            }
        }
    }
    Ok(output)
}

impl Clause {
    /// Fails if the clause cannot format a type.
    pub fn accept(self, type_name: &str) -> Result<(), String> {
        let accepted: &[&str] = match self.letter {
            's' => &PRINTABLE,
            'd' | 'o' => &["int", "uint"],
            'f' | 'e' => &["double", "string"],
            'b' => &["int", "uint", "bool"],
            _ => &["int", "uint", "string", "bytes"],
        };
        if accepted.contains(&type_name) { Ok(()) } else { Err(self.refusal(type_name)) }
    }

    fn refusal(self, type_name: &str) -> String {
        let rule = match self.letter {
            's' => {
                "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, \
                 and timestamps"
            }
            'd' => "decimal clause can only be used on integers",
            'o' => "octal clause can only be used on integers",
            'f' => "fixed-point clause can only be used on doubles",
            'e' => "scientific clause can only be used on doubles",
            'b' => "only integers and bools can be formatted as binary",
            _ => "only integers, byte buffers, and strings can be formatted as hex",
        };
        format!("error during formatting: {rule}, was given {type_name}")
    }

    fn apply(self, value: &Val<'_>, budget: &Budget) -> Result<String, Failure> {
        let Clause { letter, precision } = self;
        if precision > PRECISION_MAX {
            let reason = format!("precision {precision} exceeds maximum allowed precision {PRECISION_MAX}");
            return Err(Failure::new(reason));
        }
        self.accept(value.type_name()).map_err(Failure::new)?;
        value.charge_conversion(budget)?;
        budget.allocate(precision)?;
        let text = match (letter, value) {
            ('s', _) => require_printable(value, budget).map(|()| to_cel_string(value))?,
            ('f' | 'e', Val::Text(text)) => self.double(match text.as_ref() {
                "NaN" => f64::NAN,
                "Infinity" => f64::INFINITY,
                "-Infinity" => f64::NEG_INFINITY,
                _ => return Err(Failure::new(self.refusal("string"))),
            }),
            (_, Val::Double(double)) => self.double(*double),
            (_, Val::Int(int)) if *int < 0 => format!("-{}", self.integer(int.unsigned_abs())),
            (_, Val::Int(int)) => self.integer(int.unsigned_abs()),
            (_, Val::Uint(int)) => self.integer(*int),
            (_, Val::Bool(flag)) => self.integer(u64::from(*flag)),
            (_, Val::Text(text)) => hex::encode(text.as_bytes()),
            (_, Val::Bytes(bytes)) => hex::encode(bytes),
            _ => return Err(Failure::new(self.refusal(value.type_name()))),
        };
        Ok(if letter == 'X' { text.to_ascii_uppercase() } else { text })
    }

    fn integer(self, number: u64) -> String {
        match self.letter {
            'd' => number.to_string(),
            'b' => format!("{number:b}"),
            'o' => format!("{number:o}"),
            _ => format!("{number:x}"),
        }
    }

    fn double(self, number: f64) -> String {
        let precision = self.precision;
        let text = match self.letter {
            _ if !number.is_finite() => number.to_string().replace("inf", "∞"),
            'f' => group_thousands(&format!("{number:.precision$}")),
            _ => format_scientific(number),
        };
        // Upstream takes the precision of `%e` as a width.
        if self.letter == 'e' { format!("{text:>precision$}") } else { text }
    }
}

fn require_printable(value: &Val<'_>, budget: &Budget) -> Result<(), Failure> {
    if !PRINTABLE.contains(&value.type_name()) {
        return Err(Failure::new(format!("error during formatting: no formatting function for {}", value.type_name())));
    }
    value.for_each_child(budget, &mut |child| require_printable(child, budget))
}

/// Adds thousands separators as in the en-US locale: `1234.5` becomes `1,234.5`.
fn group_thousands(number: &str) -> String {
    let mut text = number.to_owned();
    let sign = usize::from(number.starts_with('-'));
    let point = number.find('.').unwrap_or(number.len());
    (sign + 1..point).rev().skip(2).step_by(3).for_each(|at| text.insert(at, ','));
    text
}

/// Formats a number like `1.500000×10⁰³`.
fn format_scientific(value: f64) -> String {
    let (number, power) = scientific(&format!("{value:.6e}"));
    let raised = |character: char| {
        character.to_digit(10).and_then(|digit| "⁰¹²³⁴⁵⁶⁷⁸⁹".chars().nth(digit as usize)).unwrap_or('⁻')
    };
    let digits = format!("{}{:02}", if power < 0 { "-" } else { "" }, power.abs());
    format!("{number}×10{}", digits.chars().map(raised).collect::<String>())
}
