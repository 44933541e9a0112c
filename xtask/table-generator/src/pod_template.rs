//! Generates the Go structs of a pod template. Upstream's template hash covers their field and type names.

use std::collections::BTreeSet;

use crate::{
    go::{Body, Expr},
    source::Source,
};

/// Structs that the hash prints by rules of their own, or that are always empty in a template.
const LEAVES: [&str; 4] = ["IntOrString", "ManagedFieldsEntry", "Quantity", "Time"];

/// One line for each struct: its name, then `GoName type` for each field, or `GoName/jsonName type` if the JSON name
/// differs by more than the first letter.
pub fn generate(source: &Source) -> String {
    let mut table = String::new();
    let root = Expr::Named("k8s.io/api/core/v1".to_owned(), "PodTemplateSpec".to_owned());
    visit(source, &root, &mut BTreeSet::new(), &mut table);
    table
}

fn visit(source: &Source, type_: &Expr, seen: &mut BTreeSet<String>, table: &mut String) {
    let Some((path, name)) = type_.innermost_name() else { return };
    let type_ = &Expr::Named(path.clone(), name.clone());
    if LEAVES.contains(&name.as_str()) || !seen.insert(type_.to_string()) {
        return;
    }
    match source.declaration(type_).map(|declaration| &declaration.body) {
        Some(Body::Struct(fields)) => {
            *table += &type_.to_string();
            for field in fields {
                let json_name = field.json_name().unwrap_or_default();
                let is_regular = json_name == field.name[..1].to_lowercase() + &field.name[1..];
                let suffix = if is_regular { String::new() } else { format!("/{json_name}") };
                *table += &format!("\t{}{suffix} {}", field.name, field.type_);
            }
            table.push('\n');
            fields.iter().for_each(|field| visit(source, &field.type_, seen, table));
        }
        Some(Body::Defined(target) | Body::Alias(target)) => visit(source, target, seen, table),
        None => {}
    }
}
