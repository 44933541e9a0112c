//! Reads the objects of a manifest file.

use anyhow::{anyhow, bail, ensure};
use cluster_config::yaml::{self, Node, Place};
use schema::{Encoding, Object, ObjectExt as _, Strictness};
use serde::de::IgnoredAny;

pub const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

#[derive(Debug)]
pub struct Manifest {
    pub place: Place,
    pub object: Object,
}

impl Manifest {
    /// The group, kind, namespace and name as they are written.
    pub fn id(&self) -> [String; 4] {
        [self.group(), self.kind(), self.object.namespace(), self.object.name()].map(str::to_owned)
    }

    /// The API group, which is empty for the core group.
    pub fn group(&self) -> &str {
        self.object.text("/apiVersion").split_once('/').map_or("", |(group, _)| group)
    }

    pub fn kind(&self) -> &str {
        self.object.text("/kind")
    }
}

/// Takes what kubectl takes. Of a key that is repeated, the last value counts.
pub fn parse(file: &str, text: &str) -> anyhow::Result<Vec<Manifest>> {
    let mut manifests = Vec::new();
    for (skipped, document) in json_documents(text).unwrap_or_else(|| documents(text)) {
        let has_content = |line: &str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
        let Some(first) = document.lines().position(has_content) else { continue };
        // With the empty lines, the parsers' line numbers are the file's.
        let document = "\n".repeat(skipped) + &document;
        let place = Place { file: file.into(), line: skipped + first + 1 };
        // The API server's decoder gives the values kubectl's meaning. The tree only has the lines.
        let tree = yaml::parse(file, &document);
        if tree.as_ref().is_ok_and(Node::is_null) {
            continue;
        }
        let decoded = match schema::codec::decode_untyped(document.as_bytes(), Encoding::Yaml, Strictness::Warn) {
            Ok(decoded) => decoded,
            Err(error) => return Err(tree.err().unwrap_or_else(|| anyhow!("{place}: {error}"))),
        };
        decoded.warnings.iter().for_each(|warning| tracing::warn!("{file}: {warning}; the last value counts"));
        let object = decoded.object;
        add(Manifest { place, object }, tree.as_ref().ok(), &mut manifests)?;
    }
    Ok(manifests)
}

/// Splits a text that consists of JSON objects, like [`documents`].
fn json_documents(text: &str) -> Option<Vec<(usize, String)>> {
    if !text.trim_start().starts_with('{') {
        return None;
    }
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let mut documents = Vec::new();
    let mut start = 0;
    let mut skipped = 0;
    while let Some(value) = values.next() {
        if value.is_err() {
            // A later object that is cut off gets its error from the decoder. Anything else may be YAML.
            let is_cut_off = start > 0 && text[start..].trim_start().starts_with('{');
            documents.push((skipped, text[start..].to_owned()));
            return is_cut_off.then_some(documents);
        }
        let document = &text[start..values.byte_offset()];
        documents.push((skipped, document.to_owned()));
        (start, skipped) = (values.byte_offset(), skipped + document.matches('\n').count());
    }
    Some(documents)
}

/// Splits at `---`. Each document comes with the number of lines before it.
fn documents(text: &str) -> Vec<(usize, String)> {
    let mut documents = vec![(0, String::new())];
    for (index, line) in text.split_inclusive('\n').enumerate() {
        match line.strip_prefix("---").filter(|rest| rest.chars().next().is_none_or(char::is_whitespace)) {
            Some(rest) => documents.push((index, rest.to_owned())),
            None => documents.last_mut().into_iter().for_each(|(_, document)| document.push_str(line)),
        }
    }
    documents
}

/// Adds an object, or the items of a List.
fn add(mut manifest: Manifest, tree: Option<&Node>, manifests: &mut Vec<Manifest>) -> anyhow::Result<()> {
    let place = manifest.place.clone();
    if manifest.kind().ends_with("List") && manifest.object.get("items").is_some() {
        let nodes = tree.and_then(|tree| tree.get("items")).map_or(&[][..], Node::items);
        for (index, item) in manifest.object.items("/items").iter().enumerate() {
            let mut object = item.clone();
            // The API leaves the type out of the items of a PodList and the like.
            if object.is_object() && object.get("kind").is_none() {
                object["kind"] = manifest.kind().trim_end_matches("List").into();
                object["apiVersion"] = manifest.object["apiVersion"].clone();
            }
            let place = nodes.get(index).map_or(&place, |node| &node.place).clone();
            add(Manifest { place, object }, nodes.get(index), manifests)?;
        }
        return Ok(());
    }
    for field in ["/apiVersion", "/kind", "/metadata/name"] {
        ensure!(!manifest.object.text(field).is_empty(), "{place}: the object has no {}", field[1..].replace('/', "."));
    }
    // It becomes part of a URL.
    let is_name = |part: &str| {
        part.starts_with(|letter: char| letter.is_ascii_alphanumeric())
            && part.chars().all(|letter| letter.is_ascii_alphanumeric() || "-.".contains(letter))
    };
    if !manifest.object.text("/apiVersion").splitn(2, '/').all(is_name) {
        bail!("{place}: apiVersion is not of the form GROUP/VERSION");
    }
    for field in ["labels", "annotations"] {
        let value = &manifest.object["metadata"][field];
        ensure!(value.is_null() || value.is_object(), "{place}: metadata.{field} is not a mapping");
    }
    // `kubectl get -o yaml` prints these, and they would tie the manifest to one version of one object.
    if let Some(metadata) = manifest.object["metadata"].as_object_mut() {
        for field in ["creationTimestamp", "generation", "managedFields", "resourceVersion", "uid"] {
            metadata.remove(field);
        }
    }
    manifests.push(manifest);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAP: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a, uid: x}}";

    #[test]
    fn documents_and_lists_have_their_lines() {
        let text =
            format!("# one\n---\n{MAP}\n--- # none\n---\n\napiVersion: v1\nkind: List\nitems:\n- {MAP}\n- {MAP}\n");
        let manifests = parse("m.yaml", &text).unwrap();
        assert_eq!(manifests.iter().map(|manifest| manifest.place.line).collect::<Vec<_>>(), [3, 10, 11]);
        assert_eq!(manifests[2].object["metadata"], serde_json::json!({"name": "a"}));
    }

    #[test]
    fn errors_have_file_and_line() {
        for (second, expected) in [
            ("a: 1\n  b: 2\n", "m.yaml:4: "),
            ("apiVersion: v1\nkind: Pod\n", "m.yaml:3: the object has no metadata.name"),
            ("text\n", "m.yaml:3: "),
            ("{apiVersion: '../x?', kind: A, metadata: {name: a}}", "m.yaml:3: apiVersion is not"),
        ] {
            let error = parse("m.yaml", &format!("{MAP}\n---\n{second}")).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn what_kubectl_takes_is_taken() {
        let json = r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}}"#;
        for (text, lines) in [
            (format!("null\n---\n{MAP}\n---\n~\n"), vec![3]),
            (format!("{json}\n\n{json}{json}\nnull\n"), vec![1, 3, 3]),
            (format!("{json}\n---\n{json}\n"), vec![1, 3]),
            ("apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: b\n  name: a\n".into(), vec![1]),
        ] {
            let manifests = parse("m.yaml", &text).unwrap();
            assert_eq!(manifests.iter().map(|manifest| manifest.place.line).collect::<Vec<_>>(), lines, "{text}");
            assert!(manifests.iter().all(|manifest| manifest.object.name() == "a"), "{text}");
        }
        assert!(parse("m.yaml", &format!("{json}\n{}", &json[..30])).is_err());
    }
}
