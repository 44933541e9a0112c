//! Reads the tables of `schema`; `schema/tables/README.md` describes their format.

use std::collections::BTreeMap;

/// A package and a type name, such as `("core/v1", "Pod")`.
pub type TypeId = (&'static str, &'static str);

#[derive(Default)]
pub struct Type {
    pub marks: Vec<&'static str>,
    pub fields: Vec<Field>,
}

#[derive(Clone)]
pub struct Field {
    /// The type that declares the field.
    pub owner: TypeId,
    pub name: &'static str,
    pub form: &'static str,
    pub marks: Vec<&'static str>,
}

/// The value of the mark `key=value`.
pub fn mark(marks: &[&'static str], key: &str) -> Option<&'static str> {
    marks.iter().find_map(|mark| mark.strip_prefix(key)?.strip_prefix('='))
}

impl Field {
    /// The form without its list or map.
    pub fn element(&self) -> &'static str {
        self.form.trim_start_matches("[]").trim_start_matches("map<").trim_end_matches('>')
    }

    /// The type of the element, unless it is a scalar.
    pub fn target(&self) -> Option<TypeId> {
        let (package, name) = self.element().rsplit_once('.')?;
        Some((if package.is_empty() { self.owner.0 } else { package }, name))
    }
}

pub fn types() -> BTreeMap<TypeId, Type> {
    let mut types: BTreeMap<TypeId, Type> = BTreeMap::new();
    let mut owner: TypeId = ("", "");
    for line in include_str!("../../schema/tables/types.txt").lines().filter(|line| !line.starts_with('#')) {
        let columns: Vec<&str> = line.trim_start().split('\t').collect();
        if line.starts_with("  ") {
            let field = Field { owner, name: columns[0], form: columns[2], marks: columns[3..].to_vec() };
            types.entry(owner).or_default().fields.push(field);
        } else if line.starts_with(' ') {
            owner.1 = columns[0];
            types.entry(owner).or_default().marks = columns[1..].to_vec();
        } else {
            owner.0 = columns[0];
        }
    }
    types
}

/// The plural of the kind's resource and whether it is namespaced. Kinds of subresources have none.
pub fn resource((package, kind): TypeId) -> Option<(&'static str, bool)> {
    let rows = include_str!("../../schema/tables/resources.tsv").lines();
    let mut rows = rows.map(|line| line.split('\t').collect::<Vec<&str>>());
    let row = rows.find(|row| row.len() > 7 && format!("{}/{}", row[0], row[1]) == package && row[4] == kind)?;
    Some((row[2], row[7] == "namespace"))
}
