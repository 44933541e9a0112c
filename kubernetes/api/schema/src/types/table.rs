//! Loads the built-in types from `tables/types.txt`, whose format is described in `tables/README.md`.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use super::{Field, List, ListKind, Map, Shape, Text, Type, TypeRef};

struct Table {
    types: Vec<Type>,
    by_name: HashMap<&'static str, u16>,
}

static TABLE: LazyLock<Table> = LazyLock::new(|| read(include_str!("../../tables/types.txt")));

/// All built-in types.
pub fn types() -> &'static [Type] {
    &TABLE.types
}

/// Looks up a built-in type by name: `apps/v1.Deployment`, or `core/v1.Pod` for the core group.
pub fn builtin(name: &str) -> Option<TypeRef> {
    TABLE.by_name.get(name).map(|&position| TypeRef::Builtin(position))
}

/// The unparsed lines of a type, kept until references to other types can be resolved.
struct Draft {
    package: &'static str,
    prefix: &'static str,
    line: &'static str,
    fields: Vec<&'static str>,
}

impl Draft {
    fn name(&self) -> &'static str {
        self.line.split('\t').next().expect("a line has a first column")
    }
}

fn read(text: &'static str) -> Table {
    let mut drafts: Vec<Draft> = Vec::with_capacity(1200);
    let mut package = "";
    let mut prefix = "";
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        if let Some(field) = line.strip_prefix("  ") {
            drafts.last_mut().expect("a field stands below its type").fields.push(field);
        } else if let Some(line) = line.strip_prefix(' ') {
            drafts.push(Draft { package, prefix, line, fields: Vec::new() });
        } else {
            (package, prefix) = line.split_once('\t').expect("a package has a prefix");
        }
    }
    let full: Vec<String> = drafts.iter().map(|draft| format!("{}.{}", draft.package, draft.name())).collect();
    // The table is never dropped, so leaking its names is harmless.
    let names: Vec<&'static str> = split_leaked(full);
    let by_name: HashMap<&'static str, u16> = names.iter().copied().zip(0..).collect();
    let reader = Reader { drafts: &drafts, by_name: &by_name };
    let types = drafts.iter().zip(&names).map(|(draft, name)| reader.read_type(draft, name)).collect();
    Table { types, by_name }
}

/// Leaks all names as one allocation.
fn split_leaked(names: Vec<String>) -> Vec<&'static str> {
    let all: &'static str = names.join("\n").leak();
    all.split('\n').collect()
}

struct Reader<'a> {
    drafts: &'a [Draft],
    by_name: &'a HashMap<&'static str, u16>,
}

impl Reader<'_> {
    fn read_type(&self, draft: &Draft, name: &'static str) -> Type {
        let mut read = Type { name: Text::Borrowed(name), ..Type::default() };
        let mut in_openapi = true;
        for mark in draft.line.split('\t').skip(1) {
            match mark.split_once('=').unwrap_or((mark, "")) {
                ("kind", _) => read.is_kind = true,
                ("atomic", _) => read.is_atomic = true,
                ("union", union) => read.unions.push(Text::Borrowed(union)),
                ("inner", _) => in_openapi = false,
                ("form" | "removed", _) => {}
                _ => unreachable!("mark {mark} of {name}"),
            }
        }
        if in_openapi {
            read.openapi = Text::Owned(format!("{}.{}", draft.prefix, draft.name()));
        }
        self.add_fields(draft, &mut read, "");
        read.indexed()
    }

    fn add_fields(&self, draft: &Draft, read: &mut Type, embedded_in: &str) {
        for line in &draft.fields {
            let mut columns = line.splitn(4, '\t');
            let mut column = || columns.next().unwrap_or("");
            let json = column();
            let number = column();
            let form = column();
            let marks = column();
            let number: u32 = number.parse().expect("a field has a number");
            if json != "." {
                let mut field = self.read_field(draft.package, json, form, marks);
                if embedded_in.is_empty() {
                    field.number = number;
                } else {
                    field.embedded_in = Text::Owned(embedded_in.to_owned());
                }
                read.fields.push(field);
                continue;
            }
            let position = self.position(draft.package, form);
            // `TypeMeta` has no field number, because `kind` and `apiVersion` are in the protobuf envelope.
            if number != 0 && embedded_in.is_empty() {
                read.embedded.push((number, TypeRef::Builtin(position)));
            }
            let inner = &self.drafts[usize::from(position)];
            let separator = if embedded_in.is_empty() { "" } else { "." };
            self.add_fields(inner, read, &format!("{embedded_in}{separator}{}", inner.name()));
        }
    }

    fn read_field(&self, package: &str, json: &'static str, form: &'static str, marks: &'static str) -> Field {
        let mut kind: Option<ListKind> = None;
        let mut field = Field::new(json, Shape::Any);
        for mark in marks.split('\t').filter(|mark| !mark.is_empty()) {
            match mark.split_once('=').unwrap_or((mark, "")) {
                ("ptr", _) => field.is_pointer = true,
                ("shown", _) => field.is_shown = true,
                ("required", _) => field.is_required = true,
                ("default", value) => field.default = Some(Text::Borrowed(value)),
                ("enum", values) => field.allowed = values.split(',').map(Text::Borrowed).collect(),
                ("patch", strategy) => {
                    field.patch.merge = strategy.contains("merge");
                    field.patch.replace = strategy == "replace";
                    field.patch.retain_keys = strategy.contains("retainKeys");
                }
                ("go", name) => field.go_type = Text::Borrowed(name),
                ("key", key) => field.merge_key = Text::Borrowed(key),
                ("map", how) => field.atomic = Some(how == "atomic"),
                ("list", how) => {
                    kind = Some(match how.split_once(':').unwrap_or((how, "")) {
                        ("map", keys) => ListKind::Map(keys.split(',').map(Text::Borrowed).collect()),
                        ("set", _) => ListKind::Set,
                        _ => ListKind::Atomic,
                    });
                }
                ("since" | "removed", _) => {}
                _ => unreachable!("mark {mark} of {json}"),
            }
        }
        // Without an explicit list type, the patch strategy decides.
        let kind = kind.unwrap_or_else(|| match (field.patch.merge, &field.merge_key) {
            (false, _) => ListKind::Atomic,
            (true, key) if key.is_empty() => ListKind::Set,
            (true, key) => ListKind::Map(vec![key.clone()]),
        });
        field.shape = self.shape(package, form, kind);
        field
    }

    fn shape(&self, package: &str, form: &'static str, kind: ListKind) -> Shape {
        if let Some(items) = form.strip_prefix("[]") {
            let items = self.shape(package, items, ListKind::Atomic);
            return Shape::List(Arc::new(List { items, kind, is_nullable: false }));
        }
        if let Some(values) = form.strip_prefix("map<") {
            let values = self.shape(package, values.trim_end_matches('>'), ListKind::Atomic);
            return Shape::Map(Arc::new(Map { values, is_atomic: false, is_nullable: false }));
        }
        match form {
            "string" => Shape::String,
            "bytes" => Shape::Bytes,
            "bool" => Shape::Bool,
            "int32" => Shape::Int32,
            "int64" => Shape::Int64,
            "double" => Shape::Double,
            "any" => Shape::Any,
            "meta/v1.Duration" => Shape::Duration,
            _ => self.named(self.position(package, form)),
        }
    }

    fn named(&self, position: u16) -> Shape {
        let line = self.drafts[usize::from(position)].line;
        match line.split('\t').find_map(|mark| mark.strip_prefix("form=")) {
            None => Shape::Struct(TypeRef::Builtin(position)),
            Some("quantity") => Shape::Quantity,
            Some("rfc3339") => Shape::Time,
            Some("rfc3339micro") => Shape::MicroTime,
            Some("int|string") => Shape::IntOrString,
            Some("rawjson") => Shape::Any,
            Some("list") => Shape::Strings,
            Some("schema|list") => Shape::SchemaOrList,
            Some("schema|names") => Shape::SchemaOrNames,
            Some("bool|schema") => Shape::SchemaOrBool,
            Some(form) => unreachable!("form {form} of {line}"),
        }
    }

    /// Returns the position of a type that a field in `package` refers to.
    fn position(&self, package: &str, name: &str) -> u16 {
        let found = match name.strip_prefix('.') {
            Some(name) => self.by_name.get(format!("{package}.{name}").as_str()),
            None => self.by_name.get(name),
        };
        *found.unwrap_or_else(|| panic!("{package} refers to {name}, which the table lacks"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_knows_its_shape_and_how_it_is_merged() {
        let pod = builtin("core/v1.Pod").unwrap();
        assert_eq!(pod.openapi, "io.k8s.api.core.v1.Pod");
        assert_eq!(
            pod.fields.iter().map(|field| &*field.name).collect::<Vec<_>>(),
            ["kind", "apiVersion", "metadata", "spec", "status"]
        );
        let containers = pod.field("spec").unwrap().shape.object().unwrap().field("containers").unwrap();
        assert_eq!((containers.number, &*containers.merge_key, containers.patch.merge), (2, "name", true));
        let Shape::List(list) = &containers.shape else { panic!("{containers:?}") };
        assert_eq!(list.kind, ListKind::Map(vec!["name".into()]));
        assert!(list.items.object().unwrap().field("resources").is_some());
    }

    #[test]
    fn embedded_fields_are_inline_in_json_and_nested_in_protobuf() {
        let probe = builtin("core/v1.Probe").unwrap();
        assert_eq!(probe.field("httpGet").unwrap().number, 0);
        assert_eq!(probe.embedded[0].1.name, "core/v1.ProbeHandler");
        assert_eq!(probe.field("periodSeconds").unwrap().number, 4);
    }
}
