//! `table-generator upgrade`: moves the tables to another version of Kubernetes, and reports what is left to do by hand.
//!
//! Each submodule merges one table with the source. None removes what a release has served or accepted. Nothing is
//! written until all tables have been computed.

mod checksums;
mod files;
mod gated_fields;
mod gates;
mod report;
mod resources;
mod type_table;
mod version;
mod watched;

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};

use crate::{source::Source, types};
use checksums::Checksums;
use gated_fields::GatedFields;
use gates::Gates;
use report::Report;
use resources::Resources;
use type_table::TypeTable;
use version::Version;

const TABLES: &str = "kubernetes/api/schema/tables";
/// The marker of a kind that names the release which added it.
const INTRODUCED: &str = "k8s:prerelease-lifecycle-gen:introduced";

/// Rewrites the tables below the current directory, and returns the report.
pub fn run(version: &str, tree: &Path) -> Result<String> {
    let version: Version = version.parse()?;
    let current: Version = read("version", |text| text.trim().parse())?;
    ensure!(version >= current, "{version} is older than {current}, the version of the tables");
    let source = Source::read(tree)?;
    check_not_newer(&source, version)?;
    let mut report = Report::default();

    let old_types = read("types.txt", TypeTable::parse)?;
    let mut types = TypeTable::parse(&types::generate(&source)?)?;
    types.merge(&old_types, version, &mut report)?;

    let mut resources = read("resources.tsv", Resources::parse)?;
    let defaults = read("defaults.tsv", |text| Ok(text.to_owned()))?;
    let change = resources::Change { source: &source, old_types: &old_types, types: &types, defaults: &defaults };
    resources.merge(&change, version, &mut report);

    let old_gates = read("gates.tsv", Gates::parse)?;
    let gates = old_gates.merged(tree, version, &mut report)?;

    let mut gated_fields = read("gated-fields.tsv", GatedFields::parse)?;
    gated_fields.merge(&source, &old_gates, &gates, &mut report);
    for (type_name, field) in types.fields_since(version) {
        let gates = gated_fields.gates_of(&type_name, field).join(", ");
        let fate = if gates.is_empty() { "has no gate there".to_owned() } else { format!("dropped without {gates}") };
        report.add(report::NEW_FIELDS, format!("{type_name}.{field}: {fate}"));
    }

    let mut checksums = read("upstream.txt", Checksums::parse)?;
    checksums.merge(watched::read(tree, &source, &resources)?, version, &mut report);

    write(&[
        ("types.txt", types.to_string()),
        ("resources.tsv", resources.to_string()),
        ("gates.tsv", gates.to_string()),
        ("gated-fields.tsv", gated_fields.to_string()),
        ("upstream.txt", checksums.to_string()),
        ("version", format!("{version}\n")),
    ])?;
    Ok(format!("The tables are at {version}. {TABLES}/README.md has the remaining steps.\n{report}"))
}

/// Refuses the source of a later release, whose additions would be dated too early.
fn check_not_newer(source: &Source, version: Version) -> Result<()> {
    for (name, declaration) in source.declarations() {
        let Some(release) = declaration.markers.get(INTRODUCED) else { continue };
        ensure!(version.includes(release), "the source is newer than {version}: {name} was introduced in {release}");
    }
    Ok(())
}

fn read<T>(name: &str, parse: impl Fn(&str) -> Result<T>) -> Result<T> {
    let path = Path::new(TABLES).join(name);
    let text = fs::read_to_string(&path)
        .with_context(|| format!("cannot read {}; run this at the repository's root", path.display()))?;
    parse(&text).with_context(|| path.display().to_string())
}

/// Writes all tables beside the old ones first, so that a full disk leaves the old ones as they are.
fn write(tables: &[(&str, String)]) -> Result<()> {
    let staged = |name: &str| Path::new(TABLES).join(format!("{name}.new"));
    for (name, text) in tables {
        fs::write(staged(name), text).with_context(|| format!("cannot write {}", staged(name).display()))?;
    }
    for (name, _) in tables {
        fs::rename(staged(name), Path::new(TABLES).join(name)).with_context(|| format!("cannot replace {name}"))?;
    }
    Ok(())
}
