//! Formats values as upstream's internal Go structs, as some messages show them: all fields in order, even unset ones.
//!
//! `internal.txt` has one line per struct, with `Name[=json]:kind` for each field.
//!
//! - Kinds: `s` string, `n` number, `b` boolean, `m` map, `i` int-or-string, `q` quantity, `t` time, `j` JSON as in
//!   the API, or the name of a struct.
//! - Prefixes of a kind: `*` pointer, `l` list, `k` map of structs.
//! - The name `.` inlines the value's fields. A JSON name that starts with `/` is looked up in the pod spec.
//! - The JSON name `@` is the value itself, in a union with one field each for a boolean, a list or an object.

use std::collections::HashMap;
use std::fmt::Write;
use std::sync::LazyLock;

use serde_json::Value;

use super::at::At;
use crate::go_format::go_json;

struct Field {
    name: &'static str,
    json: String,
    is_in_pod: bool,
    is_pointer: bool,
    is_list: bool,
    is_map: bool,
    kind: &'static str,
}

static STRUCTS: LazyLock<HashMap<&'static str, Vec<Field>>> = LazyLock::new(|| {
    let rows = include_str!("internal.txt").lines().filter_map(|line| line.split_once('\t'));
    rows.map(|(name, fields)| (name, fields.split(' ').filter_map(field).collect())).collect()
});

fn field(text: &'static str) -> Option<Field> {
    let (name, kind) = text.split_once(':')?;
    let (name, json) = match name.split_once('=') {
        Some((name, json)) => (name, json.to_owned()),
        None => (name, name[..1].to_ascii_lowercase() + &name[1..]),
    };
    let is_in_pod = json.starts_with('/');
    let json = json.trim_start_matches('/').to_owned();
    let (is_pointer, kind) = kind.strip_prefix('*').map_or((false, kind), |kind| (true, kind));
    let (is_list, kind) = kind.strip_prefix('l').map_or((false, kind), |kind| (true, kind));
    let (is_map, kind) = kind.strip_prefix('k').map_or((false, kind), |kind| (true, kind));
    Some(Field { name, json, is_in_pod, is_pointer, is_list, is_map, kind })
}

/// A formatted value, before it is written in compact or indented form.
enum Node {
    Text(String),
    List(Vec<Node>),
    Fields(Vec<(String, Node)>),
}

static NULL: Value = Value::Null;

/// Converts a value of the given kind. `pod` is the enclosing pod spec, if there is one.
fn node(value: &Value, kind: &str, pod: &Value) -> Node {
    let zero = match kind {
        "s" => "\"\"",
        "n" | "i" => "0",
        "b" => "false",
        "q" => "\"0\"",
        "m" | "t" => "null",
        "j" => return plain(value),
        _ => return structure(value, kind, pod),
    };
    if value.is_null() { Node::Text(zero.to_owned()) } else { plain(value) }
}

fn structure(value: &Value, kind: &str, pod: &Value) -> Node {
    let Some(fields) = STRUCTS.get(kind) else { return plain(value) };
    let pod = if kind == "core/v1.PodSpec" { value } else { pod };
    let mut nodes = Vec::with_capacity(fields.len());
    for field in fields {
        let source = if field.is_in_pod { pod } else { value };
        let value = match field.json.as_str() {
            "@" => itself(value, field),
            name => source.get(name).unwrap_or(&NULL),
        };
        let node = match value {
            Value::Array(items) if field.is_list => {
                Node::List(items.iter().map(|item| node(item, field.kind, pod)).collect())
            }
            Value::Object(entries) if field.is_map => {
                Node::Fields(entries.iter().map(|(key, value)| (key.clone(), node(value, field.kind, pod))).collect())
            }
            Value::Null if field.is_list || field.is_pointer || field.is_map => Node::Text("null".to_owned()),
            _ => node(value, field.kind, pod),
        };
        match node {
            Node::Fields(inner) if field.name == "." => nodes.extend(inner),
            _ if field.name == "." => {}
            node => nodes.push((field.name.to_owned(), node)),
        }
    }
    Node::Fields(nodes)
}

fn itself<'a>(value: &'a Value, field: &Field) -> &'a Value {
    match value {
        // In `JSONSchemaPropsOrBool`, a schema implies `Allows`.
        Value::Object(_) if field.kind == "b" => &Value::Bool(true),
        Value::Bool(_) if field.kind == "b" => value,
        Value::Array(_) if field.is_list => value,
        Value::Object(_) if !field.is_list => value,
        _ => &NULL,
    }
}

/// These fields come first. The others follow in alphabetical order.
const FIRST: [&str; 5] = ["name", "generateName", "namespace", "matchLabels", "labels"];

fn plain(value: &Value) -> Node {
    match value {
        Value::Array(items) => Node::List(items.iter().map(plain).collect()),
        Value::Object(fields) => {
            let mut fields: Vec<(String, Node)> =
                fields.iter().map(|(name, value)| (name.clone(), plain(value))).collect();
            fields.sort_by_key(|(name, _)| FIRST.iter().position(|first| first == name).unwrap_or(FIRST.len()));
            Node::Fields(fields)
        }
        _ => Node::Text(go_json(value)),
    }
}

/// Writes a node on one line, or indented if `depth` is given.
fn write(out: &mut String, node: &Node, depth: Option<usize>) {
    let inner = depth.map(|depth| depth + 1);
    let (open, close, count) = match node {
        Node::Text(text) => return out.push_str(text),
        Node::List(items) => ('[', ']', items.len()),
        Node::Fields(fields) => ('{', '}', fields.len()),
    };
    out.push(open);
    for at in 0..count {
        if at > 0 {
            out.push(',');
        }
        line(out, inner);
        match node {
            Node::List(items) => write(out, &items[at], inner),
            Node::Fields(fields) => {
                let (name, value) = &fields[at];
                let _ = write!(out, "\"{name}\":{}", if depth.is_some() { " " } else { "" });
                write(out, value, inner);
            }
            Node::Text(_) => {}
        }
    }
    if count > 0 {
        line(out, depth);
    }
    out.push(close);
}

fn line(out: &mut String, depth: Option<usize>) {
    if let Some(depth) = depth {
        out.push('\n');
        out.extend(std::iter::repeat_n(' ', depth));
    }
}

/// Formats a value on one line.
pub fn rendered(value: &Value, kind: &str) -> String {
    let mut text = String::new();
    write(&mut text, &node(value, kind, &NULL), None);
    text
}

/// Rejects a change to an immutable field.
pub fn immutable(new: At<'_>, old: At<'_>, kind: &str) {
    // For an optional number, 0 differs from absent.
    let is_nothing = |at: At<'_>| at.is_empty() && !(kind.starts_with('*') && at.value.is_number());
    if new.value == old.value || is_nothing(new) && is_nothing(old) {
        return;
    }
    let rendered = match kind.strip_prefix('*') {
        Some(_) if !new.is_set() => "null".to_owned(),
        Some(kind) => rendered(new.value, kind),
        None => rendered(new.value, kind),
    };
    new.invalid_text(&rendered, "field is immutable");
}

/// Returns a unified diff of two values.
pub fn difference(old: &Value, new: &Value, kind: &str) -> String {
    let lines = |value: &Value| {
        let mut text = String::new();
        write(&mut text, &node(value, kind, &NULL), Some(0));
        text
    };
    super::diff::difference(&lines(old), &lines(new))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn structs_show_all_their_fields() {
        let taint = json!({"key": "a", "effect": "NoSchedule"});
        assert_eq!(
            rendered(&taint, "core/v1.Taint"),
            r#"{"Key":"a","Value":"","Effect":"NoSchedule","TimeAdded":null}"#
        );
    }

    #[test]
    fn nested_schemas_are_formatted_as_structs() {
        let schema = json!({"items": {"type": "string"}, "additionalProperties": true, "properties": {"a": {}}});
        let text = rendered(&schema, "apiextensions.k8s.io/v1.JSONSchemaProps");
        assert!(
            text.contains(r#""Items":{"Schema":{"ID":"","Schema":"","Ref":null,"Description":"","Type":"string","#)
        );
        assert!(
            text.contains(r#""JSONSchemas":null}"#)
                && text.contains(r#""AdditionalProperties":{"Allows":true,"Schema":null}"#)
        );
        assert!(text.contains(r#""Properties":{"a":{"ID":"#) && text.contains(r#""Definitions":null"#));
    }

    #[test]
    fn diffs_have_context_lines() {
        let strategy = |kind: &str| json!({"type": kind});
        assert_eq!(
            difference(&strategy("Recreate"), &strategy("RollingUpdate"), "apps/v1.DeploymentStrategy"),
            "@@ -1,4 +1,4 @@\n {\n- \"Type\": \"Recreate\",\n+ \"Type\": \"RollingUpdate\",\n  \"RollingUpdate\": null\n }\n"
        );
    }
}
