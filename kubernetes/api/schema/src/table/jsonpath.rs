//! The subset of Kubernetes' JSONPath that printer columns and selectable fields of custom resources can use:
//! `.spec.size`, `['a.b']`, `.a\.b`, `[0]`, `[-1]`, `[1:3]`, `[*]`, `..name`, `[?(@.type=="Ready")]`.

use serde_json::Value;

use crate::codec::write_value;

/// A parsed JSONPath.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonPath(Vec<Step>);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct JsonPathError(ParseError);

/// Why a JSONPath cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum ParseError {
    #[error("unterminated filter")]
    UnterminatedFilter,
    #[error("unterminated array")]
    UnterminatedArray,
    #[error("step must be > 0")]
    InvalidStep,
    #[error("invalid filter")]
    InvalidFilter,
    #[error("invalid array index {0}")]
    InvalidIndex(String),
    #[error("unrecognized filter operator {0}")]
    UnrecognizedOperator(String),
    #[error("unrecognized character in action: {0:?}")]
    UnrecognizedCharacter(char),
}

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Field(String),
    /// All values of an object or list.
    All,
    /// Recursive descent: the value and its descendants.
    Deep,
    /// A slice of an array: start, end and step.
    Range(Option<i64>, Option<i64>, usize),
    Item(i64),
    Filter(Vec<Step>, String, Operand),
}

#[derive(Clone, Debug, PartialEq)]
enum Operand {
    Path(Vec<Step>),
    Value(Value),
}

impl JsonPath {
    pub fn parse(text: &str) -> Result<JsonPath, JsonPathError> {
        steps(text.trim()).map(JsonPath).map_err(JsonPathError)
    }

    /// Returns all values that match the path.
    pub fn find<'v>(&self, value: &'v Value) -> Vec<&'v Value> {
        walk(&self.0, value)
    }

    /// The JSON pointer to a value that contains all matches. `None` if only the whole object does.
    pub(super) fn scope(&self) -> Option<String> {
        let steps = self.0.iter().map_while(|step| match step {
            Step::Field(name) if !name.is_empty() && !name.contains(['/', '~']) => Some(format!("/{name}")),
            _ => None,
        });
        Some(steps.collect::<String>()).filter(|pointer| !pointer.is_empty())
    }
}

/// Formats a value for a string column: strings without quotes, and other values as JSON.
pub(super) fn text(value: &Value) -> String {
    if let Value::String(text) = value {
        return text.clone();
    }
    let mut json = Vec::new();
    write_value(value, &mut json);
    String::from_utf8(json).expect("JSON is UTF-8")
}

fn steps(text: &str) -> Result<Vec<Step>, ParseError> {
    let mut steps = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        match first {
            '$' | '@' | ' ' => rest = &rest[1..],
            '.' if rest.starts_with("..") => {
                steps.push(Step::Deep);
                rest = &rest[1..];
                // In `..name` the second dot also starts a field access. In `..[` and the like it does not.
                if !rest[1..].starts_with(|letter: char| letter.is_alphanumeric() || letter == '_') {
                    rest = &rest[1..];
                }
            }
            '.' => {
                let (name, after) = field(&rest[1..]);
                if name == "*" {
                    steps.push(Step::All);
                } else if !name.is_empty() {
                    steps.push(Step::Field(name));
                }
                rest = after;
            }
            '[' if rest.starts_with("[?(") => {
                let end = filter_end(rest).ok_or(ParseError::UnterminatedFilter)?;
                steps.push(filter(&rest[3..end])?);
                rest = &rest[end + 2..];
            }
            '[' => {
                let end = rest.find(']').ok_or(ParseError::UnterminatedArray)?;
                steps.push(index(&rest[1..end])?);
                rest = &rest[end + 1..];
            }
            other => return Err(ParseError::UnrecognizedCharacter(other)),
        }
    }
    Ok(steps)
}

/// Splits off a field name and removes its backslashes. Returns the name and the remaining input.
fn field(text: &str) -> (String, &str) {
    let mut name = String::new();
    let mut letters = text.char_indices();
    while let Some((at, letter)) = letters.next() {
        match letter {
            '\\' => name.extend(letters.next().map(|(_, letter)| letter)),
            ' ' | '\t' | '\r' | '\n' | '.' | ',' | '[' | ']' | '$' | '@' | '{' | '}' => return (name, &text[at..]),
            _ => name.push(letter),
        }
    }
    (name, "")
}

fn index(text: &str) -> Result<Step, ParseError> {
    if text == "*" {
        return Ok(Step::All);
    }
    if let Some(name) = text.strip_prefix('\'').and_then(|text| text.strip_suffix('\'')) {
        return Ok(Step::Field(name.replace('\\', "")));
    }
    let invalid = || ParseError::InvalidIndex(text.to_owned());
    let number = |text: &str| if text.is_empty() { Ok(None) } else { text.parse().map(Some).map_err(|_| invalid()) };
    let parts: Vec<&str> = text.split(':').collect();
    match parts[..] {
        [only] => Ok(Step::Item(number(only)?.unwrap_or(0))),
        [from, to] => Ok(Step::Range(number(from)?, number(to)?, 1)),
        [from, to, step] => {
            let step = number(step)?.unwrap_or(1);
            let step = usize::try_from(step).ok().filter(|step| *step > 0).ok_or(ParseError::InvalidStep)?;
            Ok(Step::Range(number(from)?, number(to)?, step))
        }
        _ => Err(invalid()),
    }
}

/// Returns the offset of the unquoted `)]` that closes the filter at the start of `text`.
fn filter_end(text: &str) -> Option<usize> {
    let mut quote = None;
    for (at, letter) in text.char_indices() {
        match (quote, letter) {
            (None, '"' | '\'') => quote = Some(letter),
            (Some(open), letter) if letter == open => quote = None,
            (None, ')') if text[at..].starts_with(")]") => return Some(at),
            _ => {}
        }
    }
    None
}

fn filter(text: &str) -> Result<Step, ParseError> {
    let is_operator = |letter: char| matches!(letter, '!' | '<' | '>' | '=');
    let Some(from) = text.find(is_operator) else {
        return Ok(Step::Filter(steps(text)?, String::new(), Operand::Value(Value::Null)));
    };
    let length = text[from..].find(|letter| !is_operator(letter)).ok_or(ParseError::InvalidFilter)?;
    let operator = &text[from..from + length];
    let right = text[from + length..].trim();
    if !matches!(operator, "==" | "!=" | "<" | ">" | "<=" | ">=") {
        return Err(ParseError::UnrecognizedOperator(operator.to_owned()));
    }
    let operand = if let Some(text) = right.strip_prefix('\'').and_then(|text| text.strip_suffix('\'')) {
        Operand::Value(text.into())
    } else if let Ok(value) = serde_json::from_str(right) {
        Operand::Value(value)
    } else {
        Operand::Path(steps(right)?)
    };
    Ok(Step::Filter(steps(text[..from].trim())?, operator.to_owned(), operand))
}

fn walk<'v>(steps: &[Step], value: &'v Value) -> Vec<&'v Value> {
    let mut found = vec![value];
    for step in steps {
        found = found.into_iter().flat_map(|value| take(step, value)).collect();
    }
    found
}

fn children(value: &Value) -> Box<dyn Iterator<Item = &Value> + '_> {
    match value {
        Value::Array(items) => Box::new(items.iter()),
        Value::Object(map) => Box::new(map.values()),
        _ => Box::new(std::iter::empty()),
    }
}

fn take<'v>(step: &Step, value: &'v Value) -> Vec<&'v Value> {
    let items = value.as_array().map_or(&[][..], Vec::as_slice);
    let count = i64::try_from(items.len()).unwrap_or(i64::MAX);
    let place = |at: i64| usize::try_from(if at < 0 { at + count } else { at }.clamp(0, count)).unwrap_or(0);
    match step {
        Step::Field(name) => value.get(name).into_iter().collect(),
        Step::All => children(value).collect(),
        Step::Deep => {
            let mut all = vec![value];
            let mut at = 0;
            while at < all.len() {
                all.extend(children(all[at]).filter(|child| child.is_object() || child.is_array()));
                at += 1;
            }
            all
        }
        Step::Item(at) => {
            let at = if *at < 0 { at + count } else { *at };
            usize::try_from(at).ok().and_then(|at| items.get(at)).into_iter().collect()
        }
        Step::Range(from, to, step) => {
            let from = place(from.unwrap_or(0));
            let to = place(to.unwrap_or(count));
            items.get(from..to).into_iter().flatten().step_by(*step).collect()
        }
        Step::Filter(left, operator, right) => items
            .iter()
            .filter(|item| {
                let found = walk(left, item);
                if operator.is_empty() {
                    return !found.is_empty();
                }
                let other = match right {
                    Operand::Value(value) => Some(value),
                    Operand::Path(steps) => walk(steps, item).first().copied(),
                };
                matches!((found.first(), other), (Some(left), Some(right)) if holds(left, operator, right))
            })
            .collect(),
    }
}

fn holds(left: &Value, operator: &str, right: &Value) -> bool {
    use std::cmp::Ordering;
    let order = match (left, right) {
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        (Value::Number(left), Value::Number(right)) => left.as_f64().partial_cmp(&right.as_f64()),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        _ => None,
    };
    match (operator, order) {
        (_, None) => false,
        ("==", Some(order)) => order == Ordering::Equal,
        ("!=", Some(order)) => order != Ordering::Equal,
        ("<", Some(order)) => order == Ordering::Less,
        (">", Some(order)) => order == Ordering::Greater,
        ("<=", Some(order)) => order != Ordering::Greater,
        (_, Some(order)) => order != Ordering::Less,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_find_what_they_name() {
        let object = json!({"a": {"b.c": 1, "d": [10, 20, 30, 40]}, "list": [
            {"type": "x", "n": 1, "v": "one"}, {"type": "y", "n": 2, "v": "two ) ]"}, {"n": 3}]});
        for (path, found) in [
            (".a['b.c']", json!([1])),
            (r".a.b\.c", json!([1])),
            ("{.a.d[0]}", json!(null)),
            (".a.d[]", json!([10])),
            (".a.d[-1]", json!([40])),
            (".a.d[1:3]", json!([20, 30])),
            (".a.d[::2]", json!([10, 30])),
            ("$.list[*].n", json!([1, 2, 3])),
            (r#".list[?(@.type=="y")].v"#, json!(["two ) ]"])),
            (r".list[?(@.v=='two ) ]')].n", json!([2])),
            (".list[?(@.n>1)].n", json!([2, 3])),
            (".list[?(@.type)].n", json!([1, 2])),
            ("..type", json!(["x", "y"])),
            (".a.none.at.all", json!([])),
        ] {
            let result = JsonPath::parse(path).map_or(Value::Null, |path| json!(path.find(&object)));
            assert_eq!(result, found, "{path}");
        }
        for path in [".a[", ".a[x]", ".a[?(@.b)", ".a[?(@.b=~1)]", "a b"] {
            assert!(JsonPath::parse(path).is_err(), "{path}");
        }
    }
}
