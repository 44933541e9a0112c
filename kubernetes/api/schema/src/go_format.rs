//! Formats values as Go prints them, for messages.

use std::fmt::Write;

use serde_json::Value;

/// Quotes a string like Go's `%q`.
pub fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for c in text.chars() {
        let _ = match c {
            '"' | '\\' => write!(quoted, "\\{c}"),
            '\x07' => write!(quoted, "\\a"),
            '\x08' => write!(quoted, "\\b"),
            '\x0c' => write!(quoted, "\\f"),
            '\n' => write!(quoted, "\\n"),
            '\r' => write!(quoted, "\\r"),
            '\t' => write!(quoted, "\\t"),
            '\x0b' => write!(quoted, "\\v"),
            ' '..='~' => write!(quoted, "{c}"),
            '\0'..='\x7f' => write!(quoted, "\\x{:02x}", u32::from(c)),
            _ if c.escape_debug().count() == 1 => write!(quoted, "{c}"),
            '\u{80}'..='\u{ffff}' => write!(quoted, "\\u{:04x}", u32::from(c)),
            _ => write!(quoted, "\\U{:08x}", u32::from(c)),
        };
    }
    quoted.push('"');
    quoted
}

/// Formats a value like Go's `%v`: `map[a:1 b:[x y]]`.
pub fn go_text(value: &Value) -> String {
    let joined = |parts: Vec<String>| parts.join(" ");
    match value {
        Value::Null => "<nil>".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => format!("[{}]", joined(items.iter().map(go_text).collect())),
        Value::Object(fields) => {
            format!(
                "map[{}]",
                joined(fields.iter().map(|(name, value)| format!("{name}:{}", go_text(value))).collect())
            )
        }
        Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

/// Formats a value as JSON, with the HTML escapes of Go's `encoding/json`.
pub fn go_json(value: &Value) -> String {
    let text = value.to_string();
    if !text.contains(['<', '>', '&', '\u{2028}', '\u{2029}']) {
        return text;
    }
    text.replace('<', "\\u003c")
        .replace('>', "\\u003e")
        .replace('&', "\\u0026")
        .replace('\u{2028}', "\\u2028")
        .replace('\u{2029}', "\\u2029")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_are_formatted_like_go() {
        assert_eq!(quote("a\"b\\\n\0é\u{200b}"), r#""a\"b\\\n\x00é\u200b""#);
        assert_eq!(go_text(&json!({"b": [1, "x y", null], "a": true})), "map[a:true b:[1 x y <nil>]]");
        assert_eq!(go_json(&json!("<&>")), r#""\u003c\u0026\u003e""#);
    }
}
