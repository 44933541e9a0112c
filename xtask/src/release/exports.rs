//! Compares what the library crates export with the last release, from rustdoc's JSON of both.

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{last_release::LastRelease, signatures};
use crate::{
    command::{self, target_directory},
    workspace::packages,
};

/// A package with a library.
#[derive(Debug)]
struct Library {
    /// The name of its JSON file.
    crate_name: String,
    /// `internal = true` under `[package.metadata]`: its exports are not promised.
    is_internal: bool,
}

type Libraries = BTreeMap<String, Library>;

pub fn compare(last_release: &LastRelease) -> Result<()> {
    let old_source = last_release.source()?;
    let new_source = env::current_dir()?;
    let old = libraries(&packages(&old_source)?);
    let new = libraries(&packages(&new_source)?);
    let (promised, removed): (Vec<&str>, Vec<&str>) = promised(&old).partition(|name| new.contains_key(*name));
    let mut broken: Vec<String> = removed.iter().map(|name| format!("{name} (removed)")).collect();

    let old_json = document(&old_source, &last_release.target())?;
    // The dependencies are checked there already, by script/test --all.
    let new_json = document(&new_source, &target_directory()?)?;
    for name in promised {
        println!("---- {name}");
        let old = old_json.join(&old[name].crate_name).with_extension("json");
        let new = new_json.join(&new[name].crate_name).with_extension("json");
        // Without --release-type, the step from 0.1 to 0.2 would allow every change.
        let mut check = Command::new("cargo");
        check.args(["semver-checks", "--release-type", "minor"]);
        check.arg("--baseline-rustdoc").arg(&old).arg("--current-rustdoc").arg(&new);
        let passed = check.status().context("cannot start cargo")?.success();
        let changes = signatures::changes(&read(&old)?, &read(&new)?);
        changes.iter().for_each(|change| println!("{change}"));
        if !passed || !changes.is_empty() {
            broken.push(name.to_owned());
        }
    }
    ensure!(broken.is_empty(), "exports of the last release are broken in {}", broken.join(", "));
    Ok(())
}

fn libraries(packages: &[Value]) -> Libraries {
    let library = |package: &Value| {
        let target = package["targets"].as_array()?.iter().find(|target| target["kind"][0] == "lib")?;
        let crate_name = target["name"].as_str()?.replace('-', "_");
        let is_internal = package["metadata"]["internal"] == true;
        Some((package["name"].as_str()?.to_owned(), Library { crate_name, is_internal }))
    };
    packages.iter().filter_map(library).collect()
}

/// The libraries that the last release did not declare internal. A later declaration does not withdraw its promise.
fn promised(old: &Libraries) -> impl Iterator<Item = &str> {
    old.iter().filter(|(_, library)| !library.is_internal).map(|(name, _)| name.as_str())
}

/// Returns the directory with the JSON of all libraries.
fn document(source: &Path, target: &Path) -> Result<PathBuf> {
    let mut doc = Command::new(source.join("script/build"));
    doc.args(["doc", "--locked", "--no-deps"]);
    // The examples turn on the features that dependencies have in the tests, so that clippy's results can be used.
    doc.args(["--workspace", "--lib", "--examples"]);
    doc.env("RUSTDOC", env::current_dir()?.join("script/rustdoc-json")).env("CARGO_TARGET_DIR", target);
    command::run(&mut doc)?;
    Ok(target.join("doc"))
}

fn read(path: &Path) -> Result<Value> {
    let json = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_slice(&json).with_context(|| format!("cannot parse {}", path.display()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_programs_and_what_the_release_declared_internal_are_left_out() {
        let package = |name: &str, kind: &str, metadata: Value| json!({"name": name, "metadata": metadata, "targets": [{"kind": [kind], "name": name}]});
        let library = |name: &str| package(name, "lib", Value::Null);
        let internal = |name: &str| package(name, "lib", json!({"internal": true}));
        let old =
            [library("kept"), library("gone"), library("closed"), internal("opened"), package("p", "bin", Value::Null)];
        assert_eq!(promised(&libraries(&old)).collect::<Vec<_>>(), ["closed", "gone", "kept"]);
    }
}
