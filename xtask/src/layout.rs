//! Keeps the directories true to the architecture: which group of packages may depend on which, and their names.

use std::{
    collections::HashSet,
    path::{Path, PathBuf},
};

use serde_json::Value;

use crate::workspace;

/// A group's directories, and the directories of the other packages that it may depend on.
type Group = (&'static [&'static str], &'static [&'static [&'static str]]);

const LIB: &[&str] = &["lib"];
const PINTLE: &[&str] = &["proto", "storage", "raft", "server", "client"];
const API: &[&str] = &["kubernetes/api"];
const COMPONENTS: &[&str] = &["kubernetes/components"];
const CLUSTER: &[&str] = &["kubernetes/cluster"];
const DATA: &[&str] = &["kubernetes/data"];
const TOOLS: &[&str] = &["kubernetes/tools"];
const RUDDER: &[&str] = &["kubernetes/rudder"];
const SHARED_TESTS: &[&str] = &["jepsen", "benches"];
const RUDDER_TESTS: &[&str] = &["kubernetes/testing"];

/// Each group depends only on earlier ones, so the groups have no cycle.
const GROUPS: &[Group] = &[
    (LIB, &[]),
    (PINTLE, &[LIB]),
    (API, &[LIB]),
    // The components know the store only by etcd's API.
    (COMPONENTS, &[LIB, &["client"], API]),
    (CLUSTER, &[LIB, PINTLE, API, COMPONENTS]),
    (DATA, &[LIB, PINTLE, API, COMPONENTS, CLUSTER]),
    (TOOLS, &[LIB, PINTLE, API, COMPONENTS, CLUSTER, DATA]),
    (RUDDER, &[LIB, PINTLE, API, COMPONENTS, CLUSTER, DATA, TOOLS]),
    (SHARED_TESTS, &[LIB, PINTLE]),
    (RUDDER_TESTS, &[LIB, PINTLE, API, COMPONENTS, SHARED_TESTS]),
    // `xtask/features` names packages only for their features.
    (&["xtask"], &[LIB, DATA, TOOLS, SHARED_TESTS]),
];

/// Packages that must not reach these directories, even through other packages, although their groups would allow it.
const APART: &[(&str, &[&str])] = &[
    ("client", &["storage", "raft", "server"]),
    ("kubernetes/cluster/addons", &["storage", "raft", "server"]),
    ("kubernetes/cluster/node-agent", &["storage", "raft", "server"]),
    ("kubernetes/data/volume-backup", &["kubernetes/data/backup"]),
];

fn is_below(package: &Path, directories: &[&str]) -> bool {
    directories.iter().any(|directory| package.starts_with(directory))
}

fn may_depend(package: &Path, dependency: &Path, is_for_tests: bool) -> bool {
    let Some((own, others)) = GROUPS.iter().find(|(directories, _)| is_below(package, directories)) else {
        return false;
    };
    let is_harness =
        is_below(dependency, SHARED_TESTS) || (package.starts_with("kubernetes") && is_below(dependency, RUDDER_TESTS));
    is_below(dependency, own) || others.iter().any(|group| is_below(dependency, group)) || (is_for_tests && is_harness)
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

fn relative(path: &Value) -> Option<&Path> {
    Some(Path::new(path.as_str()?).strip_prefix(root()).unwrap())
}

fn directory(package: &Value) -> &Path {
    relative(&package["manifest_path"]).unwrap().parent().unwrap()
}

#[test]
fn groups_depend_only_on_the_groups_below_them() {
    let packages = workspace::packages(&root()).unwrap();
    let mut faults = Vec::new();
    let mut checked = 0;
    for package in &packages {
        let from = directory(package);
        if !GROUPS.iter().any(|(directories, _)| is_below(from, directories)) {
            faults.push(format!("{} is in no group", from.display()));
        }
        for dependency in package["dependencies"].as_array().unwrap() {
            let Some(to) = relative(&dependency["path"]) else { continue };
            checked += 1;
            if !may_depend(from, to, dependency["kind"] == "dev") {
                faults.push(format!("{} must not depend on {}", from.display(), to.display()));
            }
        }
    }
    assert!(checked > 100, "the dependencies were not found");
    assert!(faults.is_empty(), "kubernetes/README.md has the rules: {faults:#?}");
}

#[test]
fn packages_that_must_stay_apart_do_not_reach_each_other() {
    let packages = workspace::packages(&root()).unwrap();
    for (start, forbidden) in APART {
        let mut open = vec![Path::new(start)];
        let mut seen = HashSet::new();
        while let Some(from) = open.pop() {
            assert!(!is_below(from, forbidden), "{start} must not depend on {}", from.display());
            let package = packages.iter().find(|package| directory(package) == from).unwrap();
            let dependencies = package["dependencies"].as_array().unwrap().iter();
            let linked =
                dependencies.filter(|dependency| dependency["kind"].is_null() && dependency["optional"] == false);
            open.extend(linked.filter_map(|dependency| relative(&dependency["path"])).filter(|to| seen.insert(*to)));
        }
    }
}

#[test]
fn dependencies_against_the_direction_are_refused() {
    let refused = [
        ("server", "kubernetes/api/schema", true),
        ("server", "kubernetes/testing/testkit", true),
        ("lib/host", "proto", false),
        ("kubernetes/components/apiserver", "storage", false),
        ("kubernetes/components/kubelet", "kubernetes/testing/testkit", false),
        ("kubernetes/cluster/node-agent", "kubernetes/data/target", true),
    ];
    for (package, dependency, is_for_tests) in refused {
        assert!(!may_depend(package.as_ref(), dependency.as_ref(), is_for_tests), "{package} on {dependency}");
    }
}

#[test]
fn a_package_is_named_after_its_directory() {
    for package in workspace::packages(&root()).unwrap() {
        assert_eq!(directory(&package).file_name().unwrap(), workspace::name(&package));
    }
}

#[test]
fn the_scripts_fit_on_a_screen() {
    let entries = root().join("script").read_dir().unwrap().count();
    assert!(entries <= 20, "script/ has {entries} entries; script/README.md says where the others belong");
}
