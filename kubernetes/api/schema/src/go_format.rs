//! Formats values as Go prints them, for messages.

pub use go_strconv::quote;
use serde_json::Value;

/// Formats a value like Go's `%v`: `map[a:1 b:[x y]]`.
pub(crate) fn go_text(value: &Value) -> String {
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
        assert_eq!(go_text(&json!({"b": [1, "x y", null], "a": true})), "map[a:true b:[1 x y <nil>]]");
        assert_eq!(go_json(&json!("<&>")), r#""\u003c\u0026\u003e""#);
    }
}
