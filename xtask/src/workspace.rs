//! The workspace's packages, as `cargo metadata` describes them.

use std::{path::Path, process::Command};

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::command;

pub fn packages(root: &Path) -> Result<Vec<Value>> {
    let mut metadata = Command::new("cargo");
    metadata.args(["metadata", "--no-deps", "--format-version", "1"]).current_dir(root);
    let mut metadata: Value = serde_json::from_str(&command::output(&mut metadata)?)?;
    serde_json::from_value(metadata["packages"].take()).context("cargo has listed no packages")
}

/// The arguments of the runs of `cargo check` or `cargo clippy` that together read all code of these packages.
/// `--all-targets` leaves out the programs with `test = false`, even if they are named beside it.
pub fn all_code(packages: &[Value]) -> [Vec<String>; 2] {
    let features = packages.iter().flat_map(|package| {
        let declared = ["system-tests", "stock"].into_iter().filter(|feature| package["features"][feature].is_array());
        declared.map(|feature| format!("--features={}/{feature}", name(package)))
    });
    let programs = packages.iter().flat_map(system_programs).map(|program| format!("--test={program}"));
    [features.clone().chain(["--all-targets".to_owned()]).collect(), features.chain(programs).collect()]
}

pub fn name(package: &Value) -> &str {
    package["name"].as_str().unwrap_or_default()
}

pub fn targets<'a>(package: &'a Value, kind: &'a str) -> impl Iterator<Item = &'a Value> {
    package["targets"].as_array().into_iter().flatten().filter(move |target| target["kind"][0] == kind)
}

/// The test programs with `test = false`, which cargo builds only when they are named.
pub fn system_programs(package: &Value) -> impl Iterator<Item = &str> {
    targets(package, "test").filter(|target| target["test"] == false).map(name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Each package that a selection compiles, with its features. Build scripts and macros have features of their own.
    fn resolved(edges: &str, selection: &str) -> BTreeSet<String> {
        let mut tree = Command::new("cargo");
        tree.args([
            "tree",
            "--locked",
            "--prefix=none",
            "--format={p} [{f}]",
            "--edges=no-proc-macro",
            "--edges",
            edges,
        ]);
        let tree = command::output(tree.args(selection.split(' '))).unwrap();
        tree.lines().filter(|line| !line.starts_with("features ")).map(|line| line.replace(" (*)", "")).collect()
    }

    fn assert_shared(selected: &BTreeSet<String>, shared: &BTreeSet<String>) {
        let package = |line: &str| line.split(" [").next().unwrap_or_default().to_owned();
        let known: BTreeSet<String> = shared.iter().map(|line| package(line)).collect();
        let others: Vec<_> = selected.difference(shared).filter(|line| known.contains(&package(line))).collect();
        assert!(others.is_empty(), "add what turns these features on to xtask/features/Cargo.toml: {others:#?}");
    }

    #[test]
    fn the_programs_share_one_set_of_features_without_the_test_clock() {
        let programs = resolved("normal", "-p features -p server -p pintlectl -p rudder -p benches");
        assert_shared(&programs, &resolved("normal", "-p features"));
        assert!(programs.iter().any(|line| line.starts_with("tokio v")));
        assert!(!programs.iter().any(|line| line.contains("test-util")));
    }

    #[test]
    fn the_tests_of_one_package_have_the_features_of_all() {
        let one = resolved("normal", "-p features --features tests");
        assert_shared(&resolved("normal,dev", "--workspace --features features/tests"), &one);
    }
}
