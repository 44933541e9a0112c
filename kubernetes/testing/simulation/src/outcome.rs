//! The final state of a run, without what may differ between correct runs: uids, times, generated names, addresses,
//! the choice of nodes, and the order of lists.

use std::net::IpAddr;

use schema::{Object, ObjectExt};

use crate::{kubelet::NODES, objects::Objects};

const IGNORED_FIELDS: [&str; 6] =
    ["uid", "resourceVersion", "generation", "observedGeneration", "message", "nominatedNodeName"];
/// The start of the name of a pod's token volume. The rest is random.
const TOKEN_VOLUME: &str = "kube-api-access-";
const UUID_PATTERN: &[u8] = b"00000000-0000-0000-0000-000000000000";

/// One sorted line for each resource and for each object written after `revision`. `ignored` names resources and
/// fields to leave out.
pub fn describe(objects: &Objects, revision: i64, ignored: &[String]) -> Vec<String> {
    let everything = objects.resources().flat_map(|resource| objects.all(resource));
    let generated = everything.filter_map(|object| Some((object.name(), object["metadata"]["generateName"].as_str()?)));
    let blur = Blur { generated: generated.collect(), ignored };
    let mut lines = Vec::new();
    for resource in objects
        .resources()
        .filter(|name| !matches!(*name, "leases" | "events") && !ignored.iter().any(|one| one == name))
    {
        let count = objects.all(resource).count();
        lines.extend((count > 0).then(|| format!("{count} {resource}")));
        // A fault can rewrite a node that the scene leaves alone.
        let is_compared = |object: &Object| {
            resource == "nodes" || object.resource_version().parse().is_ok_and(|own: i64| own > revision)
        };
        let compared = objects.all(resource).filter(|object| is_compared(object));
        lines.extend(compared.map(|object| format!("{resource} {}", blur.value(object))));
    }
    lines.sort();
    lines
}

/// The lines that only one of the two has.
pub fn difference(expected: &[String], found: &[String]) -> Vec<(&'static str, String)> {
    let mut missing: Vec<&String> = expected.iter().collect();
    let mut surplus = Vec::new();
    for line in found {
        match missing.iter().position(|other| *other == line) {
            Some(at) => drop(missing.remove(at)),
            None => surplus.push(line),
        }
    }
    let lines = missing.into_iter().map(|line| ("without faults", line));
    let lines = lines.chain(surplus.into_iter().map(|line| ("in this run", line)));
    lines.map(|(run, line)| (run, line.clone())).collect()
}

struct Blur<'a> {
    /// Each generated name with its prefix.
    generated: Vec<(&'a str, &'a str)>,
    ignored: &'a [String],
}

impl Blur<'_> {
    fn value(&self, value: &Object) -> String {
        match value {
            Object::Object(fields) => {
                let is_kept =
                    |name: &str| !IGNORED_FIELDS.contains(&name) && !self.ignored.iter().any(|one| one == name);
                let kept = fields.iter().filter(|(name, _)| is_kept(name));
                let fields = kept.map(|(name, value)| format!("{name}: {}", self.value(value)));
                let fields: Vec<_> = fields.filter(|field| !field.ends_with(": {}")).collect();
                format!("{{{}}}", fields.join(", "))
            }
            Object::Array(items) => {
                // An eviction that a fault has interrupted leaves this condition on a pod that stays.
                let is_withdrawn = |item: &Object| item["type"] == "DisruptionTarget" && item["status"] == "False";
                let kept = items.iter().filter(|item| !is_withdrawn(item));
                let mut items: Vec<_> = kept.map(|item| self.value(item)).collect();
                items.sort();
                format!("[{}]", items.join(", "))
            }
            Object::String(text) => self.text(text),
            other => other.to_string(),
        }
    }

    fn text(&self, text: &str) -> String {
        if text.starts_with(|first: char| first.is_ascii_digit()) {
            if schema::time::parse(text).is_some() {
                return "TIME".into();
            }
            if text.split('/').next().is_some_and(|address| address.parse::<IpAddr>().is_ok()) {
                return "ADDRESS".into();
            }
        }
        if text.starts_with(TOKEN_VOLUME) {
            return TOKEN_VOLUME.into();
        }
        if NODES.contains(&text) {
            return "NODE".into();
        }
        let is_uuid = |window: &[u8]| {
            window
                .iter()
                .zip(UUID_PATTERN)
                .all(|(byte, kind)| byte == kind || *kind == b'0' && byte.is_ascii_hexdigit())
        };
        if let Some(at) = text.as_bytes().windows(UUID_PATTERN.len()).position(is_uuid) {
            return format!("{}UID{}", &text[..at], &text[at + UUID_PATTERN.len()..]);
        }
        match self.generated.iter().find(|(name, _)| text.starts_with(name)) {
            Some((name, prefix)) => format!("{prefix}RANDOM{}", &text[name.len()..]),
            None => text.to_owned(),
        }
    }
}
