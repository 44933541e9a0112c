//! The resources of the built-in API, from `tables/resources.tsv`.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::gates;
use crate::types::{TypeRef, builtin};

/// One resource in one API version. The core group is `""`.
#[derive(Debug)]
pub struct ResourceInfo {
    pub group: &'static str,
    pub version: &'static str,
    pub plural: &'static str,
    pub singular: &'static str,
    pub kind: &'static str,
    pub namespaced: bool,
    pub short_names: Vec<&'static str>,
    pub categories: Vec<&'static str>,
    pub verbs: Vec<&'static str>,
    pub subresources: Vec<Subresource>,
    /// The storage version, which may be in another group. `None` if the resource is not stored.
    pub stored: Option<Stored>,
    /// Whether a PUT creates a missing object (upstream's `AllowCreateOnUpdate`).
    pub creates_on_update: bool,
    /// Whether an update may omit `resourceVersion` (upstream's `AllowUnconditionalUpdate`).
    pub unconditional_update: bool,
    pub generation: Generation,
    pub deletion: Deletion,
    /// Whether a successful delete returns the object instead of a `Status`.
    pub delete_returns_object: bool,
    /// The default propagation policy: `Background`, `Orphan`, or `""` if the resource cannot have dependents.
    pub propagation: &'static str,
    pub field_selectors: Vec<&'static str>,
    /// The paths that a create clears, such as `status`.
    pub resets: Vec<&'static str>,
    /// Whether serving it requires `--runtime-config=GROUP/VERSION=true`.
    pub is_optional: bool,
    /// The feature gate that it requires, or `""`.
    pub feature_gate: &'static str,
    /// The `storageVersionHash` in discovery, by which clients tell whether two resources share storage.
    pub storage_hash: &'static str,
    pub schema: TypeRef,
}

/// The storage version and key prefix of a resource.
#[derive(Debug)]
pub struct Stored {
    pub group: &'static str,
    pub version: &'static str,
    /// The part of the key between the store's prefix and the namespace or name, such as `services/specs/`.
    pub prefix: &'static str,
}

/// A subresource, such as `status`, `scale` or `exec`.
#[derive(Debug)]
pub struct Subresource {
    pub name: &'static str,
    /// The group of the subresource's kind. It and `version` are empty if they equal those of the parent resource.
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    pub verbs: Vec<&'static str>,
    /// The paths that a write to the subresource cannot change, such as `spec` or `metadata.labels`.
    pub keeps: Vec<&'static str>,
}

/// When `metadata.generation` is incremented.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Generation {
    /// The resource has no generation.
    None,
    /// It starts at `first` and is incremented when one of `fields` changes. `*` stands for everything except metadata.
    Kept { first: i64, fields: Vec<&'static str> },
}

/// How an object without finalizers is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    AtOnce,
    /// Graceful deletion, for pods: the kubelet terminates them first.
    Graceful,
    /// For namespaces: their contents are deleted first.
    SpecFinalizers,
}

impl ResourceInfo {
    /// Returns the `apiVersion`, such as `apps/v1` or `v1`.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.to_owned() } else { format!("{}/{}", self.group, self.version) }
    }

    /// Returns the group-qualified name that messages use, such as `deployments.apps` or `pods`.
    pub fn qualified(&self) -> String {
        if self.group.is_empty() { self.plural.to_owned() } else { format!("{}.{}", self.plural, self.group) }
    }

    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|subresource| subresource.name == name)
    }

    /// Whether the resource is served by default.
    pub fn is_default(&self) -> bool {
        !self.is_optional && (self.feature_gate.is_empty() || gates::is_on_by_default(self.feature_gate))
    }
}

struct Table {
    rows: Vec<ResourceInfo>,
    by_path: HashMap<(&'static str, &'static str, &'static str), usize>,
    by_kind: HashMap<(&'static str, &'static str, &'static str), usize>,
}

static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let mut lines = include_str!("../tables/resources.tsv").lines();
    let columns: Vec<&str> = lines.next().expect("the table has a head").split('\t').collect();
    let rows: Vec<ResourceInfo> = lines.map(|line| read(&columns, line)).collect();
    let by_path = rows.iter().enumerate().map(|(at, row)| ((row.group, row.version, row.plural), at)).collect();
    let by_kind = rows.iter().enumerate().map(|(at, row)| ((row.group, row.version, row.kind), at)).collect();
    Table { rows, by_path, by_kind }
});

/// Returns all resources, including those that are disabled by default.
pub fn resources() -> &'static [ResourceInfo] {
    &TABLE.rows
}

/// Looks up a resource by group, version and plural name: `("apps", "v1", "deployments")`.
pub fn resource(group: &str, version: &str, plural: &str) -> Option<&'static ResourceInfo> {
    TABLE.by_path.get(&(group, version, plural)).map(|&at| &TABLE.rows[at])
}

/// Looks up a resource by group, version and kind: `("apps", "v1", "Deployment")`.
pub fn resource_of_kind(group: &str, version: &str, kind: &str) -> Option<&'static ResourceInfo> {
    TABLE.by_kind.get(&(group, version, kind)).map(|&at| &TABLE.rows[at])
}

/// All versions of a resource, in the order of the table.
pub fn resource_versions(group: &str, plural: &str) -> impl Iterator<Item = &'static ResourceInfo> {
    TABLE.rows.iter().filter(move |row| row.group == group && row.plural == plural)
}

fn list(text: &'static str) -> Vec<&'static str> {
    text.split(',').filter(|item| !item.is_empty()).collect()
}

/// The tables write the empty group as `core`.
fn group(name: &'static str) -> &'static str {
    if name == "core" { "" } else { name }
}

fn paths(text: &'static str) -> Vec<&'static str> {
    list(text).into_iter().map(|path| path.trim_start_matches('.')).collect()
}

fn read(columns: &[&str], line: &'static str) -> ResourceInfo {
    let cells: Vec<&'static str> = line.split('\t').collect();
    let cell = |name: &str| {
        let at = columns.iter().position(|column| *column == name).unwrap_or_else(|| panic!("no column {name}"));
        cells.get(at).copied().unwrap_or("")
    };
    let served = cell("served");
    ResourceInfo {
        group: group(cell("group")),
        version: cell("version"),
        plural: cell("plural"),
        singular: cell("singular"),
        kind: cell("kind"),
        namespaced: cell("scope") == "namespace",
        short_names: list(cell("shortNames")),
        categories: list(cell("categories")),
        verbs: list(cell("verbs")),
        subresources: cell("subresources").split("; ").filter(|text| !text.is_empty()).map(subresource).collect(),
        stored: cell("stored").split_once('/').map(|(stored_group, version)| {
            let key = cell("key").trim_start_matches("/registry/");
            let end = key.find('{').unwrap_or(key.len());
            Stored { group: group(stored_group), version, prefix: &key[..end] }
        }),
        creates_on_update: cell("createOnUpdate") == "yes",
        unconditional_update: cell("unconditionalUpdate") == "yes",
        generation: generation(cell("generation")),
        deletion: match cell("delete") {
            "grace period" => Deletion::Graceful,
            "spec.finalizers" => Deletion::SpecFinalizers,
            _ => Deletion::AtOnce,
        },
        delete_returns_object: cell("deleteReturns") == "object",
        propagation: cell("propagation").trim_start_matches("none"),
        field_selectors: list(cell("fieldSelectors")),
        resets: paths(cell("resets")),
        is_optional: served.contains("--runtime-config="),
        feature_gate: served
            .split_once("--feature-gates=")
            .and_then(|(_, gates)| gates.split('=').next())
            .unwrap_or(""),
        storage_hash: cell("hash"),
        schema: builtin(&format!("{}/{}.{}", cell("group"), cell("version"), cell("kind")))
            .unwrap_or_else(|| panic!("no type for {line}")),
    }
}

/// Parses a cell such as `0`, `1`, `1; +1 if spec changes` or `1; +1 if spec or metadata.annotations change`.
fn generation(text: &'static str) -> Generation {
    let (first, rule) = text.split_once("; +1 if ").unwrap_or((text, ""));
    let fields: Vec<&'static str> = match rule {
        "" => Vec::new(),
        "anything but metadata changes, or labels" => vec!["*", "metadata.labels"],
        _ => rule.trim_end_matches(" changes").trim_end_matches(" change").split(" or ").collect(),
    };
    match first.parse() {
        Ok(first) if first > 0 || !fields.is_empty() => Generation::Kept { first, fields },
        _ => Generation::None,
    }
}

/// Parses a cell such as `scale=autoscaling/v1.Scale(get,patch,update)-.spec,.metadata`.
fn subresource(text: &'static str) -> Subresource {
    let (name, rest) = text.split_once('=').expect("a subresource has a type");
    let (of, rest) = rest.split_once('(').expect("a subresource has verbs");
    let (verbs, keeps) = rest.split_once(')').expect("the verbs end");
    let (package, kind) = of.rsplit_once('.').unwrap_or(("", of));
    let (of_group, version) = package.split_once('/').unwrap_or(("", ""));
    Subresource {
        name,
        group: group(of_group),
        version,
        kind,
        verbs: list(verbs),
        keeps: paths(keeps.trim_start_matches('-')),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resource_is_found_by_path_and_by_kind() {
        let deployments = resource("apps", "v1", "deployments").unwrap();
        assert_eq!(deployments.schema.name, "apps/v1.Deployment");
        assert!(std::ptr::eq(deployments, resource_of_kind("apps", "v1", "Deployment").unwrap()));
        let scale = deployments.subresource("scale").unwrap();
        assert_eq!((scale.group, scale.version, scale.kind), ("autoscaling", "v1", "Scale"));
        assert_eq!(deployments.subresource("status").unwrap().keeps, ["spec", "metadata.labels"]);
        assert_eq!(deployments.generation, Generation::Kept { first: 1, fields: vec!["spec", "metadata.annotations"] });
    }

    #[test]
    fn irregular_storage_prefixes_match_upstream() {
        let prefix = |group, plural| resource(group, "v1", plural).unwrap().stored.as_ref().unwrap().prefix;
        assert_eq!(prefix("", "services"), "services/specs/");
        assert_eq!(prefix("", "nodes"), "minions/");
        assert_eq!(prefix("networking.k8s.io", "ingresses"), "ingress/");
        let events = resource("events.k8s.io", "v1", "events").unwrap();
        assert_eq!(
            (events.stored.as_ref().unwrap().group, events.qualified()),
            ("", "events.events.k8s.io".to_owned())
        );
        assert!(resource("", "v1", "bindings").unwrap().stored.is_none());
    }
}
