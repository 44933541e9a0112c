//! Builds a large document from many small ones. Each part is encoded at once, because a JSON tree of the whole would
//! take ten times its size.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{merge_v2, protobuf, v2};

/// The version and encoding of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    V3,
    V2,
    V2Protobuf,
}

/// Encoded paths or schemas, by name.
pub(super) type Entries = BTreeMap<String, Box<[u8]>>;

/// A document under construction. Of two paths or schemas with the same name, it keeps the first.
pub struct Assembly {
    format: Format,
    /// The first part, without its paths and schemas.
    frame: Value,
    paths: Entries,
    schemas: Entries,
}

impl Assembly {
    pub fn new(format: Format) -> Assembly {
        Assembly { format, frame: Value::Null, paths: Entries::new(), schemas: Entries::new() }
    }

    /// Adds the paths and schemas of a v3 document.
    pub fn add(&mut self, document: Value) {
        let mut part = if self.format == Format::V3 { document } else { v2([&document]) };
        self.take_entries(&mut part);
        if self.frame.is_null() {
            self.frame = part;
        }
    }

    /// Adds the definitions of an aggregated server's v2 document, and its paths that start with `prefix`.
    pub fn add_aggregated(&mut self, document: &Value, prefix: &str) {
        let mut part = json!({});
        merge_v2(&mut part, document, prefix);
        self.take_entries(&mut part);
    }

    fn schemas_pointer(&self) -> &'static str {
        if self.format == Format::V3 { "/components/schemas" } else { "/definitions" }
    }

    fn take_entries(&mut self, part: &mut Value) {
        let format = self.format;
        let schemas = self.schemas_pointer();
        for (pointer, entries) in [("/paths", &mut self.paths), (schemas, &mut self.schemas)] {
            let Some(Value::Object(found)) = part.pointer_mut(pointer).map(Value::take) else { continue };
            for (name, value) in found {
                entries.entry(name).or_insert_with_key(|name| match (format, pointer) {
                    (Format::V2Protobuf, "/paths") => protobuf::path_entry(name, &value).as_slice().into(),
                    (Format::V2Protobuf, _) => protobuf::definition_entry(name, &value).as_slice().into(),
                    _ => format!("{}:{value}", Value::from(name.as_str())).as_bytes().into(),
                });
            }
        }
    }

    /// Encodes the document. `version` is the server's version.
    pub fn finish(mut self, version: &str) -> Vec<u8> {
        self.frame["info"]["version"] = version.into();
        let entries = self.paths.values().chain(self.schemas.values());
        let mut out = Vec::with_capacity(entries.map(|entry| entry.len() + 1).sum::<usize>() + 1024);
        match self.format {
            Format::V2Protobuf => protobuf::write_document(&self.frame, &self.paths, &self.schemas, &mut out),
            Format::V2 | Format::V3 => self.write_json(&self.frame, "", &mut out),
        }
        out
    }

    /// Writes the part of the frame that is at `pointer`.
    fn write_json(&self, value: &Value, pointer: &str, out: &mut Vec<u8>) {
        let entries = [("/paths", &self.paths), (self.schemas_pointer(), &self.schemas)];
        if let Some((_, entries)) = entries.into_iter().find(|(at, _)| *at == pointer) {
            write_members(entries.values(), out, |entry, out| out.extend_from_slice(entry));
        } else if let Value::Object(fields) = value {
            write_members(fields, out, |(name, field), out| {
                out.extend_from_slice(format!("{}:", Value::from(name.as_str())).as_bytes());
                self.write_json(field, &format!("{pointer}/{name}"), out);
            });
        } else {
            out.extend_from_slice(value.to_string().as_bytes());
        }
    }
}

fn write_members<T>(members: impl IntoIterator<Item = T>, out: &mut Vec<u8>, write: impl Fn(T, &mut Vec<u8>)) {
    out.push(b'{');
    for (at, member) in members.into_iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        write(member, out);
    }
    out.push(b'}');
}

#[cfg(test)]
mod tests {
    use super::super::{of_custom, protobuf::v2_protobuf};
    use super::*;

    fn parts() -> [Value; 2] {
        ["B", "A"].map(|kind| {
            let schema = json!({"type": "object", "description": "\"é\"", "properties": {"n": {"type": "integer"}}});
            let definition = json!({"spec": {"group": "b.io", "names": {"kind": kind, "plural": kind},
                "versions": [{"name": "v1", "schema": {"openAPIV3Schema": schema}}]}});
            of_custom(&definition, "v1").unwrap()
        })
    }

    fn assembly(format: Format) -> Assembly {
        let mut assembly = Assembly::new(format);
        parts().into_iter().for_each(|part| assembly.add(part));
        assembly
    }

    #[test]
    fn a_v2_document_equals_the_one_that_is_built_as_a_tree() {
        let other = json!({"paths": {"/apis/a/v1/x": {}, "/version": {}}, "definitions": {"X": {}, "io.b.v1.A": {}}});
        let mut tree = v2(&parts());
        merge_v2(&mut tree, &other, "/apis/a/v1/");
        tree["info"]["version"] = "v9".into();
        for (format, expected) in
            [(Format::V2, tree.to_string().into_bytes()), (Format::V2Protobuf, v2_protobuf(&tree))]
        {
            let mut assembly = assembly(format);
            assembly.add_aggregated(&other, "/apis/a/v1/");
            assert!(assembly.finish("v9") == expected, "{format:?}");
        }
    }

    #[test]
    fn a_v3_document_has_the_paths_and_schemas_of_all_parts() {
        let [mut tree, second] = parts();
        for pointer in ["/paths", "/components/schemas"] {
            let more = second.pointer(pointer).unwrap().as_object().unwrap().clone();
            tree.pointer_mut(pointer).unwrap().as_object_mut().unwrap().extend(more);
        }
        tree["info"]["version"] = "v9".into();
        assert_eq!(serde_json::from_slice::<Value>(&assembly(Format::V3).finish("v9")).unwrap(), tree);
    }
}
