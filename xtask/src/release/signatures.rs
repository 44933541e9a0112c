//! Finds exported functions, fields, constants and aliases whose types have changed. cargo-semver-checks does not
//! compare types.
//!
//! A type is compared by its last name and its arguments, so moving it to another module or crate is no change.

use std::collections::BTreeMap;

use serde_json::Value;

/// Re-exports can form cycles.
const DEPTH_MAX: usize = 12;

/// One line for each path that both crates export with different types. The arguments are rustdoc's JSON.
pub fn changes(old: &Value, new: &Value) -> Vec<String> {
    let new = signatures(new);
    let change = |(path, old): (String, String)| {
        new.get(&path).filter(|new| **new != old).map(|new| format!("{path} was\n  {old}\nand is\n  {new}"))
    };
    signatures(old).into_iter().filter_map(change).collect()
}

fn signatures(json: &Value) -> BTreeMap<String, String> {
    let mut walk = Walk { index: &json["index"], found: BTreeMap::new() };
    let root = walk.item(&json["root"]);
    walk.visit(root, root["name"].as_str().unwrap_or_default(), 0);
    walk.found
}

struct Walk<'a> {
    index: &'a Value,
    found: BTreeMap<String, String>,
}

impl<'a> Walk<'a> {
    /// Null for an item of another crate.
    fn item(&self, id: &Value) -> &'a Value {
        &self.index[id.to_string()]
    }

    fn visit(&mut self, item: &'a Value, path: &str, depth: usize) {
        let Some((kind, inner)) = item["inner"].as_object().and_then(|inner| inner.iter().next()) else { return };
        let signature = match kind.as_str() {
            "function" => {
                let inputs: Vec<String> = list(&inner["sig"]["inputs"]).map(|input| text(&input[1])).collect();
                let prefix = if inner["header"]["is_async"] == true { "async " } else { "" };
                format!("{prefix}fn({}) -> {}", inputs.join(", "), text(&inner["sig"]["output"]))
            }
            "struct_field" => text(inner),
            "constant" | "static" | "assoc_const" | "type_alias" => text(&inner["type"]),
            _ if depth < DEPTH_MAX => return self.visit_members(kind, inner, path, depth + 1),
            _ => return,
        };
        self.found.insert(path.to_owned(), signature);
    }

    fn visit_members(&mut self, kind: &str, inner: &'a Value, path: &str, depth: usize) {
        let shape = &inner["kind"];
        let lists = [
            &inner["items"],
            &inner["variants"],
            &shape["tuple"],
            &shape["plain"]["fields"],
            &shape["struct"]["fields"],
        ];
        let implementations = list(&inner["impls"]).map(|id| &self.item(id)["inner"]["impl"]);
        let methods = implementations.filter(|block| block["trait"].is_null()).flat_map(|block| list(&block["items"]));
        let members: Vec<&Value> = lists.into_iter().flat_map(list).chain(methods).map(|id| self.item(id)).collect();
        // The members of these have no visibility of their own.
        let inherits = matches!(kind, "enum" | "variant" | "trait");
        let is_exported =
            |member: &&Value| member["visibility"] == "public" || inherits && member["visibility"] == "default";
        for member in members.into_iter().filter(is_exported) {
            let import = &member["inner"]["use"];
            if import["is_glob"] == true {
                self.visit(self.item(&import["id"]), path, depth);
            } else if let Some(name) = import["name"].as_str() {
                self.visit(self.item(&import["id"]), &format!("{path}::{name}"), depth);
            } else if let Some(name) = member["name"].as_str() {
                // A field and a method may have the same name.
                let separator = if member["inner"].get("struct_field").is_some() { "." } else { "::" };
                self.visit(member, &format!("{path}{separator}{name}"), depth);
            }
        }
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// A type without its ids and modules. It is close enough to Rust's syntax to be recognized.
fn text(value: &Value) -> String {
    let joined = |parts: Vec<String>| parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(", ");
    match value {
        Value::Null | Value::Bool(false) => String::new(),
        Value::String(name) if name == "none" => String::new(),
        Value::String(name) => name.clone(),
        Value::Bool(true) | Value::Number(_) => value.to_string(),
        Value::Array(values) => joined(values.iter().map(text).collect()),
        Value::Object(fields) => {
            if let Some(path) = value["path"].as_str() {
                let name = path.rsplit("::").next().unwrap_or(path);
                let arguments = text(&value["args"]);
                return if arguments.is_empty() { name.to_owned() } else { format!("{name}<{arguments}>") };
            }
            let field = |(key, value): (&String, &Value)| match (key.as_str(), text(value)) {
                ("borrowed_ref", inner) => format!("&{inner}"),
                ("is_mutable", _) if value == true => "mut".to_owned(),
                ("tuple" | "slice" | "array" | "raw_pointer" | "impl_trait" | "dyn_trait" | "output", inner) => {
                    format!("{key}({inner})")
                }
                (_, inner) => inner,
            };
            joined(fields.iter().map(field).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use super::*;
    use crate::command;

    fn json(source: &str) -> Value {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("lib.rs"), source).unwrap();
        let mut rustdoc = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../script/rustdoc-json"));
        rustdoc.args(["--crate-name", "a", "--edition=2024"]).arg(directory.path().join("lib.rs"));
        command::run(rustdoc.arg("-o").arg(directory.path())).unwrap();
        serde_json::from_slice(&fs::read(directory.path().join("a.json")).unwrap()).unwrap()
    }

    #[test]
    fn only_the_types_of_exported_items_count() {
        let source = "
            pub struct Profile { pub nodes: Vec<T>, private: T, pub time: TIME }
            impl Profile { pub fn nodes(&self) {} pub fn add(&self, NAME: &T) {} fn own(_: T) {} }
            pub enum Error { Code(T), Named { code: T }, Same(i8) }
            pub trait Plugin { fn score(&self) -> Option<T>; }
            mod inner { pub fn exported(_: impl Fn(T)) {} pub fn unreachable(_: T) {} }
            mod all { pub const MAX: T = 0; }
            pub use {all::*, inner::exported as renamed};
            use std::time::Duration;";
        let version = |time: &str, name: &str, number: &str| {
            let source = source.replace("TIME", time).replace("NAME", name);
            json(&source.replace('T', number))
        };
        let changes = changes(&version("Duration", "a", "u32"), &version("std::time::Duration", "b", "u64"));
        let paths: Vec<&str> = changes.iter().map(|change| change.split(' ').next().unwrap()).collect();
        let members = ["Error::Code.0", "Error::Named.code", "MAX", "Plugin::score", "Profile.nodes", "Profile::add"];
        assert_eq!(
            paths,
            [&members[..], &["renamed"]].concat().iter().map(|path| format!("a::{path}")).collect::<Vec<_>>()
        );
        assert_eq!(changes[4], "a::Profile.nodes was\n  Vec<u32>\nand is\n  Vec<u64>");
    }
}
