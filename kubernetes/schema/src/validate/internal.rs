//! Values in messages that show them as the server's own structs: fields in their order, also those that are not set.
//!
//! `internal.txt` has a line for each struct: `Name[=json]:kind` for each field. Kinds: `s` text, `n` number, `b` flag, `m`
//! map, `i` number or text, `q` quantity, `t` time, `j` JSON as the API has it, else the name of a struct; `*` before it may
//! be absent, `l` is a list, `k` a map of structs. The name `.` puts the value's fields in the place of the field; `/` finds it in the pod's spec.
//! `@` is the value itself: it may be a flag, a list or an object, of which one field each holds one.

use std::collections::HashMap;
use std::fmt::Write;
use std::sync::LazyLock;

use serde_json::Value;

use super::at::At;
use super::go_json;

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

/// What a value looks like, before it is written on one line or on many.
enum Node {
    Text(String),
    List(Vec<Node>),
    Fields(Vec<(String, Node)>),
}

static NOTHING: Value = Value::Null;

/// `pod` is the spec around the value, if there is one.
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
            name => source.get(name).unwrap_or(&NOTHING),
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
        // What has a schema is allowed.
        Value::Object(_) if field.kind == "b" => &Value::Bool(true),
        Value::Bool(_) if field.kind == "b" => value,
        Value::Array(_) if field.is_list => value,
        Value::Object(_) if !field.is_list => value,
        _ => &NOTHING,
    }
}

/// These come before others, which are in alphabetical order.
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

/// Writes on one line, or on many with this depth.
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

/// The value on one line.
pub fn shown(value: &Value, kind: &str) -> String {
    let mut text = String::new();
    write(&mut text, &node(value, kind, &NOTHING), None);
    text
}

/// Refuses a change.
pub fn unchanged(new: At<'_>, old: At<'_>, kind: &str) {
    // Where a number may be absent, 0 is something else.
    let is_nothing = |at: At<'_>| at.is_empty() && !(kind.starts_with('*') && at.value.is_number());
    if new.value == old.value || is_nothing(new) && is_nothing(old) {
        return;
    }
    let shown = match kind.strip_prefix('*') {
        Some(_) if !new.is_set() => "null".to_owned(),
        Some(kind) => shown(new.value, kind),
        None => shown(new.value, kind),
    };
    new.invalid_text(&shown, "field is immutable");
}

/// The lines in which two values differ, with those around them.
pub fn difference(old: &Value, new: &Value, kind: &str) -> String {
    let lines = |value: &Value| {
        let mut text = String::new();
        write(&mut text, &node(value, kind, &NOTHING), Some(0));
        text
    };
    super::difference::difference(&lines(old), &lines(new))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn structs_show_all_their_fields() {
        let taint = json!({"key": "a", "effect": "NoSchedule"});
        assert_eq!(shown(&taint, "core/v1.Taint"), r#"{"Key":"a","Value":"","Effect":"NoSchedule","TimeAdded":null}"#);
    }

    #[test]
    fn schemas_are_in_schemas() {
        let schema = json!({"items": {"type": "string"}, "additionalProperties": true, "properties": {"a": {}}});
        let text = shown(&schema, "apiextensions.k8s.io/v1.JSONSchemaProps");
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
    fn differences_have_the_lines_around_them() {
        let strategy = |kind: &str| json!({"type": kind});
        assert_eq!(
            difference(&strategy("Recreate"), &strategy("RollingUpdate"), "apps/v1.DeploymentStrategy"),
            "@@ -1,4 +1,4 @@\n {\n- \"Type\": \"Recreate\",\n+ \"Type\": \"RollingUpdate\",\n  \"RollingUpdate\": null\n }\n"
        );
    }
}
