//! Field paths and Go type names for decoding errors.

use std::fmt::Write;

use crate::types::{Field, Shape, Type};

/// The location of a value. It is formatted only when there is an error.
pub(super) enum Path<'p> {
    Top,
    Field(&'p Path<'p>, &'p Type, &'p Field),
    Index(&'p Path<'p>, usize),
    Key(&'p Path<'p>, &'p str),
}

impl Path<'_> {
    /// Writes the path in the form `spec.containers[0].image`.
    pub(super) fn write(&self, out: &mut String) {
        match self {
            Path::Top => {}
            Path::Field(parent, _, field) => parent.write_key(&field.name, out),
            Path::Key(parent, key) => parent.write_key(key, out),
            Path::Index(parent, index) => {
                parent.write(out);
                write!(out, "[{index}]").expect("writing to a String cannot fail");
            }
        }
    }

    pub(super) fn write_key(&self, key: &str, out: &mut String) {
        self.write(out);
        if !out.is_empty() {
            out.push('.');
        }
        out.push_str(key);
    }

    /// Writes the path as Go's errors do (`.spec.containers.image`) and returns the type that holds the innermost
    /// field.
    pub(super) fn write_go(&self, out: &mut String) -> Option<&Type> {
        match self {
            Path::Top => None,
            Path::Index(parent, _) | Path::Key(parent, _) => parent.write_go(out),
            Path::Field(parent, of, field) => {
                parent.write_go(out);
                for part in [&field.embedded_in, &field.name] {
                    if !part.is_empty() {
                        out.push('.');
                        out.push_str(part);
                    }
                }
                Some(of)
            }
        }
    }
}

/// Returns the Go name of a value's type, as it appears in errors.
pub(super) fn go_type(shape: &Shape, field: Option<&Field>) -> String {
    if let Some(field) = field.filter(|field| !field.go_type.is_empty()) {
        return field.go_type.to_string();
    }
    match shape {
        Shape::String | Shape::Time | Shape::MicroTime | Shape::Duration => "string".to_owned(),
        Shape::Bytes => "[]uint8".to_owned(),
        Shape::Bool => "bool".to_owned(),
        Shape::Int32 | Shape::IntOrString => "int32".to_owned(),
        Shape::Int64 => "int64".to_owned(),
        Shape::Double => "float64".to_owned(),
        Shape::Quantity => "resource.Quantity".to_owned(),
        Shape::Any => "interface {}".to_owned(),
        Shape::Strings => "[]string".to_owned(),
        Shape::SchemaOrList | Shape::SchemaOrNames | Shape::SchemaOrBool => "v1.JSONSchemaProps".to_owned(),
        Shape::List(list) => format!("[]{}", go_type(&list.items, None)),
        Shape::Map(map) => format!("map[string]{}", go_type(&map.values, None)),
        Shape::Struct(of) => {
            let (package, name) = of.name.rsplit_once('.').unwrap_or(("", &of.name));
            format!("{}.{name}", package.rsplit('/').next().unwrap_or(""))
        }
    }
}
