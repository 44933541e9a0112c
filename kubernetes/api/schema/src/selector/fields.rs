//! Field selectors such as `spec.nodeName=a,status.phase!=Running`. Upstream: `apimachinery/pkg/fields`.
//!
//! A built-in resource supports only the fields listed in its row of `tables/resources.tsv`.

use std::borrow::Cow;
use std::fmt;

use serde_json::Value;

use super::SelectorError;
use crate::go_format::quote;
use crate::types::{Shape, TypeRef};
use crate::{Object, ObjectExt, ResourceInfo};

/// One field and the value that it must, or must not, have.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Term {
    /// The field label, with legacy aliases resolved.
    pub field: String,
    pub value: String,
    pub is_equal: bool,
    /// The JSON pointer to the value in an object.
    pointer: String,
    /// The value that an absent field has.
    absent: &'static str,
}

/// Selects the objects that match all terms. The default selector matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct FieldSelector {
    terms: Vec<Term>,
}

impl FieldSelector {
    /// Parses the `fieldSelector` parameter for a built-in resource.
    pub fn parse(text: &str, resource: &ResourceInfo) -> Result<FieldSelector, SelectorError> {
        FieldSelector::read(text, |field| {
            for supported in &resource.field_selectors {
                let (name, resolved) = supported.split_once('=').unwrap_or((supported, supported));
                if name == field {
                    return Ok((resolved.to_owned(), absent(&resource.schema, resolved)));
                }
            }
            let is_usual = |name: &&str| name.starts_with("metadata.");
            if !resource.field_selectors.iter().all(is_usual) {
                let about = if resource.plural == "resourceslices" {
                    format!(" for {}, Kind={}", resource.api_version(), resource.kind)
                } else {
                    String::new()
                };
                return Err(SelectorError(format!("field label not supported{about}: {field}")));
            }
            match field {
                "metadata.name" | "metadata.namespace" => Ok((field.to_owned(), "")),
                _ => Err(SelectorError(format!(
                    "{} is not a known field selector: only \"metadata.name\", \"metadata.namespace\"",
                    quote(field)
                ))),
            }
        })
    }

    /// Parses the parameter for a custom resource. `paths` are its `selectableFields`, such as `.spec.color`.
    pub fn parse_custom(text: &str, is_namespaced: bool, paths: &[&str]) -> Result<FieldSelector, SelectorError> {
        FieldSelector::read(text, |field| {
            let is_known = field == "metadata.name"
                || (is_namespaced && field == "metadata.namespace")
                || paths.iter().any(|path| path.trim_start_matches('.') == field);
            if is_known {
                Ok((field.to_owned(), ""))
            } else {
                Err(SelectorError(format!("field label not supported: {field}")))
            }
        })
    }

    /// Selects the object of this name.
    pub fn by_name(name: &str) -> FieldSelector {
        let term = Term {
            field: "metadata.name".to_owned(),
            value: name.to_owned(),
            is_equal: true,
            pointer: "/metadata/name".to_owned(),
            absent: "",
        };
        FieldSelector { terms: vec![term] }
    }

    fn read(
        text: &str,
        resolved: impl Fn(&str) -> Result<(String, &'static str), SelectorError>,
    ) -> Result<FieldSelector, SelectorError> {
        let mut parts = split(text);
        parts.sort_unstable();
        let mut terms = Vec::new();
        for part in parts.into_iter().filter(|part| !part.is_empty()) {
            let not_understood = || SelectorError(format!("invalid selector: '{text}'; can't understand '{part}'"));
            let at = part
                .char_indices()
                .map(|(at, _)| at)
                .find(|&at| part[at..].starts_with('=') || part[at..].starts_with("!="))
                .ok_or_else(not_understood)?;
            let (field, rest) = part.split_at(at);
            let is_equal = rest.starts_with('=');
            let value = if is_equal { rest.strip_prefix("==").unwrap_or(&rest[1..]) } else { &rest[2..] };
            terms.push((field, is_equal, unescape(value)?));
        }
        // Syntax errors take precedence, so fields are resolved only after all terms are parsed.
        let terms = terms.into_iter().map(|(field, is_equal, value)| {
            let (field, absent) = resolved(field)?;
            let pointer = match field.as_str() {
                "status.successful" => "/status/succeeded".to_owned(),
                "source" => "/source/component".to_owned(),
                _ => format!("/{}", field.replace('.', "/")),
            };
            Ok(Term { field, value, is_equal, pointer, absent })
        });
        Ok(FieldSelector { terms: terms.collect::<Result<_, SelectorError>>()? })
    }

    /// Whether the object matches. It must be in the API version that the selector was parsed for.
    pub fn matches(&self, object: &Object) -> bool {
        self.terms.iter().all(|term| (term.of(object) == term.value) == term.is_equal)
    }

    pub fn is_everything(&self) -> bool {
        self.terms.is_empty()
    }

    pub fn terms(&self) -> &[Term] {
        &self.terms
    }

    /// Returns the JSON pointers that [`matches`](Self::matches) reads.
    pub fn pointers(&self) -> impl Iterator<Item = &str> {
        let has_source = self.terms.iter().any(|term| term.field == "source");
        self.terms.iter().map(|term| term.pointer.as_str()).chain(has_source.then_some("/reportingComponent"))
    }

    /// Returns the value that the selector requires for this field, for index lookups (upstream's
    /// `RequiresExactMatch`).
    pub fn exact(&self, field: &str) -> Option<&str> {
        self.terms.iter().find(|term| term.is_equal && term.field == field).map(|term| term.value.as_str())
    }
}

impl Term {
    /// Returns the value of this term's field in an object, as a string.
    pub fn of<'a>(&self, object: &'a Object) -> Cow<'a, str> {
        match crate::object::at(object, &self.pointer) {
            Some(Value::String(text)) if !text.is_empty() => text.into(),
            Some(Value::Number(number)) => number.to_string().into(),
            Some(Value::Bool(flag)) => flag.to_string().into(),
            // An event without a source falls back to its reporting component.
            _ if self.field == "source" => object.text("/reportingComponent").into(),
            _ => self.absent.into(),
        }
    }
}

impl fmt::Display for FieldSelector {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, term) in self.terms.iter().enumerate() {
            let value = term.value.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
            let comma = if at == 0 { "" } else { "," };
            let equal = if term.is_equal { "=" } else { "!=" };
            write!(out, "{comma}{}{equal}{value}", term.field)?;
        }
        Ok(())
    }
}

/// Returns the value of an absent field: `0` for integers, `false` for booleans and `""` otherwise.
fn absent(of: &TypeRef, path: &str) -> &'static str {
    if path == "status.successful" {
        return "0";
    }
    let (first, rest) = path.split_once('.').unwrap_or((path, ""));
    match of.field(first).map(|field| &field.shape) {
        Some(Shape::Struct(inner)) if !rest.is_empty() => absent(inner, rest),
        Some(Shape::Bool) => "false",
        Some(Shape::Int32 | Shape::Int64) => "0",
        _ => "",
    }
}

/// Splits a selector at unescaped commas.
fn split(text: &str) -> Vec<&str> {
    let mut is_escaped = false;
    text.split(|c: char| {
        let splits = c == ',' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        splits
    })
    .collect()
}

fn unescape(value: &str) -> Result<String, SelectorError> {
    let mut read = String::with_capacity(value.len());
    let mut chars = value.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some(escaped @ ('\\' | ',' | '=')) => read.push(escaped),
                other => {
                    let sequence: String = ['\\'].into_iter().chain(other).collect();
                    return Err(SelectorError(format!("invalid field selector: invalid escape sequence: {sequence}")));
                }
            },
            ',' | '=' => {
                let number = u32::from(c);
                return Err(SelectorError(format!("invalid field selector: unescaped character in value: {number}")));
            }
            _ => read.push(c),
        }
    }
    Ok(read)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::resource;

    fn parse(group: &str, plural: &str, text: &str) -> Result<FieldSelector, SelectorError> {
        FieldSelector::parse(text, resource(group, "v1", plural).unwrap())
    }

    #[test]
    fn objects_are_selected_by_their_fields() {
        let pod = json!({"metadata": {"name": "a"}, "spec": {"nodeName": "n"}, "status": {"phase": "Running"}});
        for text in ["", "spec.nodeName=n", "spec.host==n,metadata.name!=b", "spec.hostNetwork=false", "status.podIP="]
        {
            assert!(parse("", "pods", text).unwrap().matches(&pod), "{text}");
        }
        assert!(!parse("", "pods", "status.phase!=Running").unwrap().matches(&pod));
        let job = json!({"metadata": {"name": "a"}, "status": {"succeeded": 2}});
        assert!(parse("batch", "jobs", "status.successful=2").unwrap().matches(&job));
        assert!(parse("batch", "jobs", "status.successful=0").unwrap().matches(&json!({})));
        assert!(parse("", "nodes", "spec.unschedulable=false").unwrap().matches(&json!({})));
        let slice = json!({"spec": {"pool": {"name": "p"}}});
        assert!(parse("resource.k8s.io", "resourceslices", "spec.pool.name=p").unwrap().matches(&slice));
        assert!(!parse("resource.k8s.io", "resourceslices", "spec.pool.name=q").unwrap().matches(&slice));
        let event = json!({"reportingComponent": "kubelet"});
        assert!(parse("", "events", "source=kubelet").unwrap().matches(&event));
    }

    #[test]
    fn invalid_selectors_get_upstream_errors() {
        let cases = [
            ("pods", "spec.color=a", "field label not supported: spec.color"),
            (
                "configmaps",
                "data=a",
                "\"data\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\"",
            ),
            ("pods", "a", "invalid selector: 'a'; can't understand 'a'"),
            ("pods", "metadata.name=a=b", "invalid field selector: unescaped character in value: 61"),
            ("pods", r"metadata.name=a\b", r"invalid field selector: invalid escape sequence: \b"),
        ];
        for (plural, text, why) in cases {
            assert_eq!(parse("", plural, text).unwrap_err().to_string(), why);
        }
    }

    #[test]
    fn escaped_values_round_trip() {
        let selector = parse("", "pods", r"metadata.name=a\,b\=c").unwrap();
        assert_eq!(
            (selector.exact("metadata.name"), selector.to_string().as_str()),
            (Some("a,b=c"), r"metadata.name=a\,b\=c")
        );
    }
}
