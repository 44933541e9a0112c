//! YAML bodies. As upstream does, the decoder converts them to JSON and decodes that.

use std::collections::HashSet;

use serde_json::Value;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};
use serde_saphyr::options::DuplicateKeyPolicy;

use super::error::DecodeError;
use super::{json, write};
use crate::types::Type;

/// The maximum number of nodes after alias expansion: as many as fit into a body of 3 MiB.
const NODES_MAX: usize = 3 << 19;
/// The maximum number of duplicate keys that are reported.
const DUPLICATES_MAX: usize = 100;

/// Encodes the object as YAML.
pub fn encode_yaml(object: &Value, of: &Type) -> String {
    let shown: Value = json::parse(&write::encode_json(object, of)).expect("what was written can be read");
    let mut options = serde_saphyr::ser_options! {};
    options.compact_list_indent = true;
    serde_saphyr::to_string_with_options(&shown, options).expect("JSON can be written as YAML")
}

pub(super) fn read(bytes: &[u8], of: &Type, is_strict: bool) -> Result<(Value, Vec<String>), DecodeError> {
    let (json, duplicates) = to_json(bytes, is_strict)?;
    let (object, strict_errors) = json::read(&json, of, is_strict)?;
    Ok((object, duplicates.into_iter().chain(strict_errors).collect()))
}

pub(super) fn read_untyped(bytes: &[u8], is_strict: bool) -> Result<(Value, Vec<String>), DecodeError> {
    // The conversion changes nothing in JSON but its floats: it writes 3.0 as 3.
    if let Some(value) = as_json(bytes).filter(|value| !has_floats(value)) {
        return Ok((value, Vec::new()));
    }
    let (json, duplicates) = to_json(bytes, is_strict)?;
    let (object, strict_errors) = json::read_untyped(&json, is_strict)?;
    Ok((object, duplicates.into_iter().chain(strict_errors).collect()))
}

/// Decodes a JSON object without duplicate keys. That is valid YAML, and most clients send their apply patches so.
fn as_json(bytes: &[u8]) -> Option<Value> {
    json::read_untyped(bytes, true).ok().filter(|(_, strict_errors)| strict_errors.is_empty()).map(|(value, _)| value)
}

fn has_floats(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_floats),
        Value::Object(fields) => fields.values().any(has_floats),
        _ => value.is_f64(),
    }
}

/// Converts YAML to JSON, and also returns errors for duplicate keys.
fn to_json(bytes: &[u8], is_strict: bool) -> Result<(Vec<u8>, Vec<String>), DecodeError> {
    let written = |value: &Value| {
        let mut json = Vec::with_capacity(bytes.len() * 2);
        write::write_value(value, &mut json);
        json
    };
    if let Some(value) = as_json(bytes) {
        return Ok((written(&value), Vec::new()));
    }
    let stripped = std::str::from_utf8(bytes).ok().and_then(strip_unterminated_block);
    let bytes = stripped.as_ref().map_or(bytes, String::as_bytes);
    let parse = |policy: DuplicateKeyPolicy| {
        let mut options = serde_saphyr::options! {
            budget: serde_saphyr::budget! {
                max_nodes: NODES_MAX,
                max_events: 2 * NODES_MAX,
            },
        };
        options.duplicate_keys = policy;
        options.with_snippet = false;
        // Kubernetes reads YAML 1.1, where the file mode 0644 is octal.
        options.legacy_octal_numbers = true;
        serde_saphyr::from_slice_with_options::<Value>(bytes, options)
    };
    let unreadable = |error: serde_saphyr::Error| {
        let line = error.location().map_or(0, |location| location.line());
        DecodeError::Unreadable(format!("error converting YAML to JSON: yaml: line {line}: {error}"))
    };
    match parse(DuplicateKeyPolicy::Error) {
        Err(serde_saphyr::Error::DuplicateMappingKey { .. }) => {
            let value = parse(DuplicateKeyPolicy::LastWins).map_err(unreadable)?;
            let duplicates = if is_strict { duplicate_keys(&String::from_utf8_lossy(bytes)) } else { Vec::new() };
            Ok((written(&value), duplicates))
        }
        other => Ok((written(&other.map_err(unreadable)?), Vec::new())),
    }
}

/// If the text ends within a line of a block scalar, our parser adds a newline to the value, and Go's does not. Returns
/// such a text with the chomping indicator `-` on that scalar.
fn strip_unterminated_block(text: &str) -> Option<String> {
    let (_, last_line) = text.rsplit_once('\n')?;
    if last_line.trim().is_empty() || !text.contains(['|', '>']) {
        return None;
    }
    let scalars = Parser::new_from_str(text).map_while(Result::ok).filter_map(|(event, span)| match event {
        Event::Scalar(value, style, ..) if !value.trim().is_empty() => Some((style, span)),
        _ => None,
    });
    let (ScalarStyle::Literal | ScalarStyle::Folded, span) = scalars.last()? else { return None };
    let mut lines: Vec<&str> = text.split('\n').collect();
    if span.end.line() != lines.len() || span.end.col() != last_line.chars().count() {
        return None;
    }
    // The span begins at the first line of the content. Lines count from 1.
    let header_index = lines.get(..span.start.line() - 1)?.iter().rposition(|line| !line.trim().is_empty())?;
    let header = lines[header_index].split(" #").next()?.trim_end();
    let (before, indicators) = header.split_at(header.rfind(['|', '>'])? + 1);
    if !indicators.chars().all(|indicator| indicator == '+' || indicator.is_ascii_digit()) {
        return None;
    }
    let header = format!("{before}-{}", indicators.replace('+', ""));
    lines[header_index] = &header;
    Some(lines.join("\n"))
}

/// A mapping that is being read.
#[derive(Default)]
struct Mapping {
    keys: HashSet<String>,
    is_at_value: bool,
}

fn duplicate_keys(text: &str) -> Vec<String> {
    // `None` stands for a sequence.
    let (mut open, mut duplicates): (Vec<Option<Mapping>>, Vec<String>) = Default::default();
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        let is_node =
            matches!(event, Event::Scalar(..) | Event::Alias(..) | Event::MappingStart(..) | Event::SequenceStart(..));
        if let Some(Some(mapping)) = open.last_mut().filter(|_| is_node) {
            if let Event::Scalar(key, ..) = &event
                && !mapping.is_at_value
                && !mapping.keys.insert(key.to_string())
                && duplicates.len() < DUPLICATES_MAX
            {
                duplicates.push(format!("line {}: key {key:?} already set in map", span.start.line()));
            }
            mapping.is_at_value = !mapping.is_at_value;
        }
        match event {
            Event::MappingStart(..) => open.push(Some(Mapping::default())),
            Event::SequenceStart(..) => open.push(None),
            Event::MappingEnd | Event::SequenceEnd => drop(open.pop()),
            _ => {}
        }
    }
    duplicates
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::{Encoding, Strictness, decode};
    use super::*;
    use crate::types::builtin;

    #[test]
    fn a_leading_zero_makes_a_number_octal() {
        let (read, _) = read_untyped(b"mode: 0644\ntext: '0644'\n", false).unwrap();
        assert_eq!(read, json!({"mode": 420, "text": "0644"}));
    }

    #[test]
    fn a_block_scalar_ends_with_a_newline_only_if_its_text_does() {
        for (text, expected) in [
            ("a: |\n  x\n  y", "x\ny"),
            ("a: |\n  x\n  y\n", "x\ny\n"),
            ("a: |\r\n  x\r\n  y", "x\ny"),
            ("a: >\n\n  x\n  é", "\nx é"),
            ("a: |+2 # a | b\n   x\n\n  # y", " x\n\n# y"),
            ("a: |-\n  x", "x"),
            ("a: |\n    x\n  # a comment", "x\n"),
            ("a: |\n  x\nb: c", "x\n"),
            ("a: |\n  x |\nb: |", "x |\n"),
            ("a: |\n  x\nb: |\n  x", "x\n"),
        ] {
            assert_eq!(read_untyped(text.as_bytes(), true).unwrap().0["a"], expected, "{text:?}");
        }
    }

    #[test]
    fn yaml_is_read_like_json() {
        let text = b"kind: Secret\nmetadata:\n  name: b\n  name: a\n  nam: b\ndata:\n  a: YQ==\n  a: Yg==\n";
        let secret = builtin("core/v1.Secret").unwrap();
        let read = decode(text, &secret, Encoding::Yaml, Strictness::Warn).unwrap();
        assert_eq!(
            read.object,
            json!({"kind": "Secret", "apiVersion": "v1", "metadata": {"name": "a"}, "data": {"a": "Yg=="}})
        );
        assert_eq!(
            read.warnings,
            [
                "line 4: key \"name\" already set in map",
                "line 8: key \"a\" already set in map",
                "unknown field \"metadata.nam\""
            ]
        );
        let text = encode_yaml(&read.object, &secret);
        assert_eq!(text, "apiVersion: v1\ndata:\n  a: Yg==\nkind: Secret\nmetadata:\n  name: a\n");
    }

    #[test]
    fn invalid_yaml_is_rejected() {
        let secret = builtin("core/v1.Secret").unwrap();
        let error = decode(b"a: [", &secret, Encoding::Yaml, Strictness::Warn).unwrap_err();
        assert!(
            matches!(&error, DecodeError::Unreadable(text) if text.starts_with("error converting YAML to JSON: yaml: "))
        );
    }

    #[test]
    fn whole_floats_in_json_become_integers() {
        assert_eq!(read_untyped(br#"{"a":[{"b":3.0}],"c":0.5}"#, true).unwrap().0, json!({"a": [{"b": 3}], "c": 0.5}));
    }
}
