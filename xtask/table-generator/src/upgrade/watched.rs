//! Reads the parts of upstream that Rudder follows by hand, as named items whose changes can be reported.

use std::{collections::BTreeMap, path::Path};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::Value;

use super::{
    files,
    report::{self, Topic},
    resources::Resources,
};
use crate::{
    go::{Body, Markers},
    source::Source,
};

const ROLES: &str = "plugin/pkg/auth/authorizer/rbac/bootstrappolicy/testdata";
/// The policy with default gates.
const ROLE_FILES: [&str; 6] = [
    "cluster-role-bindings.yaml",
    "cluster-roles.yaml",
    "controller-role-bindings.yaml",
    "controller-roles.yaml",
    "namespace-role-bindings.yaml",
    "namespace-roles.yaml",
];
const SPECS: &str = "test/conformance/testdata/conformance.yaml";
const API: &str = "staging/src/k8s.io/api";
/// The directories with validation and defaulting code.
const API_CODE: [&str; 5] = [
    "pkg/apis",
    "staging/src/k8s.io/apiextensions-apiserver/pkg/apis",
    "staging/src/k8s.io/apimachinery/pkg/api",
    "staging/src/k8s.io/apimachinery/pkg/apis/meta",
    "staging/src/k8s.io/kube-aggregator/pkg/apis",
];
const COLUMN_FILES: [&str; 3] = [
    "pkg/printers/internalversion/printers.go",
    "staging/src/k8s.io/apiextensions-apiserver/pkg/registry/customresourcedefinition/etcd.go",
    "staging/src/k8s.io/kube-aggregator/pkg/registry/apiservice/etcd/etcd.go",
];
/// The beginnings of `+k8s:` markers that reject no value, or that repeat what `types.txt` has.
const OTHER_MARKERS: [&str; 10] = [
    "conversion-gen",
    "deepcopy-gen",
    "defaulter-gen",
    "deprecated",
    "listMapKey",
    "listType",
    "opaqueType",
    "openapi-gen",
    "optional",
    "prerelease-lifecycle-gen",
];

/// One subject, such as the default roles, with those of its files that the source has.
pub struct Part {
    pub name: &'static str,
    pub topic: Topic,
    pub files: BTreeMap<String, Items>,
}

/// By a name that is safe to keep in the table.
pub type Items = BTreeMap<String, Item>;

pub struct Item {
    /// How the report names the item.
    pub label: String,
    pub checksum: String,
}

fn checksum(text: &str) -> String {
    format!("{:08x}", crc32fast::hash(text.as_bytes()))
}

fn item(name: String, content: &str) -> (String, Item) {
    (name.clone(), Item { label: name, checksum: checksum(content) })
}

pub fn read(tree: &Path, source: &Source, resources: &Resources) -> Result<Vec<Part>> {
    let mut code = Vec::new();
    for directory in API_CODE {
        code.extend(files::below(tree, directory)?);
    }
    code.retain(|file| file.ends_with(".go") && !file.ends_with("_test.go") && !file.contains("/zz_generated"));
    let validations = code.iter().map(String::as_str).filter(|file| file.contains("/validation/"));
    let defaults = code.iter().map(String::as_str).filter(|file| file.ends_with("/defaults.go"));
    Ok(vec![
        Part { name: "columns", topic: report::COLUMNS, files: go_files(tree, COLUMN_FILES)? },
        Part { name: "defaults", topic: report::DEFAULTS, files: go_files(tree, defaults)? },
        Part { name: "markers", topic: report::MARKERS, files: [(API.to_owned(), markers(source, resources))].into() },
        Part { name: "roles", topic: report::ROLES, files: roles(tree)? },
        Part { name: "specs", topic: report::SPECS, files: specs(tree)? },
        Part { name: "validations", topic: report::VALIDATIONS, files: go_files(tree, validations)? },
    ])
}

fn roles(tree: &Path) -> Result<BTreeMap<String, Items>> {
    let mut found = BTreeMap::new();
    for file in ROLE_FILES.map(|name| format!("{ROLES}/{name}")) {
        let Some(mut list) = files::yaml::<Value>(tree, &file)? else { continue };
        list.sort_all_objects();
        let objects = list["items"].as_array().with_context(|| format!("{file} is not a list of objects"))?;
        let named = |object: &Value| {
            let names = ["namespace", "name"].iter().filter_map(|field| object["metadata"][field].as_str());
            item(names.collect::<Vec<&str>>().join("/"), &object.to_string())
        };
        found.insert(file, objects.iter().map(named).collect());
    }
    Ok(found)
}

#[derive(Deserialize)]
struct Spec {
    codename: String,
    #[serde(default)]
    description: String,
}

/// A spec's name is a sentence of upstream's, so the table has only its checksum.
fn specs(tree: &Path) -> Result<BTreeMap<String, Items>> {
    let Some(specs) = files::yaml::<Vec<Spec>>(tree, SPECS)? else { return Ok(BTreeMap::new()) };
    ensure!(!specs.is_empty(), "{SPECS} lists no spec");
    let named = |spec: Spec| {
        let name = checksum(&with_sorted_tags(&spec.codename));
        (name, Item { checksum: checksum(&spec.description), label: spec.codename })
    };
    Ok([(SPECS.to_owned(), specs.into_iter().map(named).collect())].into())
}

/// Moves tags such as `[Serial]` to the end, because their positions in a spec's name differ between releases.
fn with_sorted_tags(name: &str) -> String {
    let (mut tags, words): (Vec<&str>, Vec<&str>) = name.split_whitespace().partition(|word| word.starts_with('['));
    tags.sort_unstable();
    [words, tags].concat().join(" ")
}

fn go_files<'a>(tree: &Path, paths: impl IntoIterator<Item = &'a str>) -> Result<BTreeMap<String, Items>> {
    let mut found = BTreeMap::new();
    for path in paths {
        if let Some(text) = files::text(tree, path)? {
            found.insert(path.to_owned(), functions(&text));
        }
    }
    Ok(found)
}

/// The functions of a Go file, and its other declarations as one item. Comments, imports and spacing do not count.
fn functions(text: &str) -> Items {
    const DECLARATIONS: &str = "(declarations)";
    let mut bodies: BTreeMap<&str, String> = BTreeMap::new();
    let mut lines = text.lines().skip_while(|line| !line.starts_with("package ")).skip(1);
    let mut current = DECLARATIONS;
    while let Some(line) = lines.next() {
        if line == "import (" {
            lines.find(|line| *line == ")");
            continue;
        }
        if let Some(signature) = line.strip_prefix("func ") {
            let without_receiver = signature.strip_prefix('(').and_then(|rest| Some(rest.split_once(") ")?.1));
            current = without_receiver.unwrap_or(signature).split(['(', '[']).next().unwrap_or_default();
        }
        let words = line.split_whitespace().take_while(|word| !word.starts_with("//"));
        bodies.entry(current).or_default().extend(words);
        if line.ends_with('}') && !line.starts_with('\t') {
            current = DECLARATIONS;
        }
    }
    bodies.into_iter().filter(|(_, body)| !body.is_empty()).map(|(name, body)| item(name.to_owned(), &body)).collect()
}

/// The validation markers of each type and field, in the packages that are served.
fn markers(source: &Source, resources: &Resources) -> Items {
    let mut items = Items::new();
    let mut add = |name: String, markers: &Markers| {
        let mut rules: Vec<&str> = markers.lines().iter().filter_map(|line| validation_rule(line)).collect();
        rules.sort_unstable();
        if !rules.is_empty() {
            let rules = rules.join(" ");
            items.insert(name.clone(), Item { label: format!("{name}: {rules}"), checksum: checksum(&rules) });
        }
    };
    for (name, declaration) in source.declarations() {
        if !name.rsplit_once('.').is_some_and(|(package, _)| package == "meta/v1" || resources.serves(package)) {
            continue;
        }
        if let Body::Struct(fields) = &declaration.body {
            fields.iter().for_each(|field| add(format!("{name}.{}", field.name), &field.markers));
        }
        add(name, &declaration.markers);
    }
    items
}

/// A marker's rule without a prefix such as `k8s:beta(since: "1.30")=+`, whose promotion changes no validation.
fn validation_rule(marker: &str) -> Option<&str> {
    let rule = marker.strip_prefix("k8s:")?;
    if rule.starts_with("alpha(") || rule.starts_with("beta(") {
        return validation_rule(rule.split_once("=+")?.1);
    }
    OTHER_MARKERS.iter().all(|other| !rule.starts_with(other)).then_some(rule)
}
