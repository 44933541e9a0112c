//! The values of object constructors, such as `Object.spec{replicas: 1}` and `JSONPatch{op: "remove", path: "/a"}`.

use std::rc::Rc;

use super::{Host, Result, Val};
use crate::failure::Failure;

pub const JSON_PATCH: &str = "JSONPatch";
/// The fields of a `JSONPatch` that are strings. Its only other field is `value`.
pub const JSON_PATCH_STRINGS: [&str; 3] = ["op", "path", "from"];

#[derive(Debug)]
struct Constructed<'a> {
    name: &'a str,
    fields: Vec<(Val<'a>, Val<'a>)>,
}

impl<'a> Val<'a> {
    pub(crate) fn construct(name: &'a str, fields: Vec<(Val<'a>, Val<'a>)>) -> Result<'a> {
        for (field, value) in fields.iter().filter(|_| name == JSON_PATCH) {
            let reason = match (field.as_text().unwrap_or_default(), value) {
                ("value", _) => continue,
                (field, _) if !JSON_PATCH_STRINGS.contains(&field) => {
                    format!("unexpected JSONPatchType field: {field}")
                }
                (_, Val::Text(_)) => continue,
                (field, _) => format!("unexpected type {} for JSONPatchType '{field}' field", value.type_name()),
            };
            return Err(Failure::new(reason));
        }
        Ok(Val::Host(Rc::new(Constructed { name, fields })))
    }

    /// The type name and the fields of a constructed object.
    pub(crate) fn as_constructed(&self) -> Option<(&str, &[(Val<'a>, Val<'a>)])> {
        if let Val::Host(host) = self { host.constructor().zip(host.map()) } else { None }
    }
}

impl<'a> Host<'a> for Constructed<'a> {
    fn type_name(&self) -> &'static str {
        if self.name == JSON_PATCH { JSON_PATCH } else { "Object" }
    }

    fn field(&self, name: &str) -> Option<Result<'a>> {
        self.fields.iter().find(|(field, _)| field.as_text() == Some(name)).map(|(_, value)| Ok(value.clone()))
    }

    fn call(&self, _: &str, _: &[Val<'a>]) -> Option<Result<'a>> {
        None
    }

    fn map(&self) -> Option<&[(Val<'a>, Val<'a>)]> {
        Some(&self.fields)
    }

    fn constructor(&self) -> Option<&str> {
        Some(self.name)
    }
}
