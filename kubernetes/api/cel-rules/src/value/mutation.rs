//! What the value of a mutation expression must satisfy, and its JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::{JSON_PATCH, Val, to_cel_string};

/// Further mismatches are not reported.
const MISMATCHES_MAX: usize = 20;
/// Up to this size, a double holds every integer.
const EXACT_INTEGER_MAX: f64 = (1u64 << 53) as f64;

impl Val<'_> {
    /// Reports the constructors whose type name is not their field path, such as `Object.status` for `spec`. The paths
    /// start at an apply configuration, or at the value of a patch operation.
    pub(crate) fn type_name_mismatch(&self) -> Option<String> {
        let mut found = Vec::new();
        let operations = self.items().unwrap_or_default();
        let is_operation = |item: &&Val<'_>| item.type_name() == JSON_PATCH;
        let values = operations.iter().filter(is_operation).filter_map(|operation| operation.field("value", false));
        for root in values.chain([self.clone()]) {
            if let Some((name, _)) = root.as_constructed() {
                root.check_type_names(&mut name.to_owned(), &mut found);
            }
        }
        (!found.is_empty()).then(|| format!("type mismatch: {}", found.join("\n")))
    }

    fn check_type_names(&self, path: &mut String, found: &mut Vec<String>) {
        match (self, self.as_constructed()) {
            (Val::List(items), _) => items.iter().for_each(|item| item.check_type_names(path, found)),
            (Val::Map(entries), _) => entries.iter().for_each(|(_, value)| value.check_type_names(path, found)),
            (_, Some((name, fields))) => {
                if name != path.as_str() && found.len() < MISMATCHES_MAX {
                    found.push(format!(
                        "unexpected type name {name:?}, expected {path:?}, which matches field name path from root \
                         Object type"
                    ));
                }
                let length = path.len();
                for (field, value) in fields {
                    path.extend([".", field.as_text().unwrap_or_default()]);
                    value.check_type_names(path, found);
                    path.truncate(length);
                }
            }
            _ => {}
        }
    }

    /// Like [`Val::to_json`], but as the fields of an object need it: bytes are in Base64, and `3.0` is an integer.
    pub(crate) fn to_field_value(&self) -> Value {
        let object = |entries: &[(Val<'_>, Val<'_>)]| -> Value {
            entries.iter().map(|(key, value)| (to_cel_string(key), value.to_field_value())).collect()
        };
        match self {
            Val::Bytes(bytes) => STANDARD.encode(bytes).into(),
            Val::Double(double) if double.fract() == 0.0 && double.abs() <= EXACT_INTEGER_MAX => {
                (*double as i64).into()
            }
            Val::List(items) => items.iter().map(Val::to_field_value).collect(),
            Val::Optional(Some(value)) => value.to_field_value(),
            Val::Map(entries) => object(entries),
            _ => self.as_constructed().map_or_else(|| self.to_json(), |(_, fields)| object(fields)),
        }
    }
}
