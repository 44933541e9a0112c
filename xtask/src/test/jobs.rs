//! Builds the test programs of each tier, and lists them with the other checks.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{queue::Job, slow::tests_of};
use crate::{
    command::{self, target_directory, test_build},
    workspace,
};

/// The programs that need the release build: one counts instructions, and the other simulates days of a cluster.
pub const OPTIMIZED: [&str; 2] = [INSTRUCTIONS, "jepsen"];
pub const INSTRUCTIONS: &str = "instructions";
/// These packages are test harnesses and benchmarks. Their own tests are in the system tier, since they are large.
pub const HARNESSES: [&str; 4] = ["benches", "histories", "jepsen", "jepsen-cluster"];
/// The feature `system-tests` compiles a package once more. CI has the time for these.
pub const MIXED_IN_CI: [&str; 3] = ["ingress", "network", "server"];
/// The job that runs the README's first command.
pub const DEMO: &str = "demo";
const ALERT_TESTS: [&str; 2] =
    ["server/packaging/monitoring/alerts_test.yaml", "kubernetes/rudder/packaging/monitoring/alerts_test.yaml"];

pub fn quick(packages: &[Value]) -> Result<Vec<Job>> {
    let excluded = HARNESSES.map(|name| format!("--exclude={name}"));
    let mut jobs = build(test_build("test").args(["--workspace", "--tests"]).args(excluded))?;
    let mut documentation = test_build("test");
    documentation.args(["--doc", "--no-fail-fast"]);
    // rustdoc takes seconds to find out that a crate has no example.
    for package in packages {
        let manifest = Path::new(package["manifest_path"].as_str().context("a package has no manifest")?);
        let source = manifest.with_file_name("src");
        if source.join("lib.rs").exists() && has_example(&source)? {
            documentation.args(["-p", workspace::name(package)]);
        }
    }
    jobs.push(Job { name: "documentation".to_owned(), command: documentation });
    // Cargo has built `rudder` and `pintle` for their packages' integration tests.
    let mut reference = Command::new("script/reference");
    reference.arg("--check").arg(target_directory()?.join("debug"));
    jobs.push(Job { name: "documentation:reference".to_owned(), command: reference });
    Ok(jobs)
}

/// The tests that are not among the `quick` ones. For CI, nothing is optimized or built for slow tests alone.
pub fn system(packages: &[Value], quick: &[Job], is_for_ci: bool) -> Result<Vec<Job>> {
    let mut jobs = Vec::new();
    let mut programs: Vec<&str> = packages.iter().flat_map(workspace::system_programs).collect();
    if is_for_ci {
        programs.retain(|program| *program != INSTRUCTIONS);
    } else {
        programs.retain(|program| !OPTIMIZED.contains(program));
        jobs = build(optimized("test")?.args(OPTIMIZED.map(|program| format!("--test={program}"))))?;
    }
    let built = target_directory()?.join(if is_for_ci { "debug/pintle" } else { "release/pintle" });
    let pintle = env::var_os("PINTLE_TEST_BIN").unwrap_or(built.into());

    command::run(test_build("build").args(["--workspace", "--bins"]))?;
    let mut test = test_build("test");
    jobs.extend(build(test.arg("--workspace").args(programs.iter().map(|program| format!("--test={program}"))))?);
    for job in &mut jobs {
        job.command.env("PINTLE_TEST_BIN", &pintle).env("PINTLE_TEST_PINTLECTL", pintlectl()?);
    }
    jobs.extend(build(test_build("test").arg("--tests").args(HARNESSES.map(|name| format!("--package={name}"))))?);

    // One package at a time, because a feature would otherwise compile all that depends on the package again.
    for package in packages {
        let name = workspace::name(package);
        let Some(targets) = mixed_targets(package).filter(|_| !is_for_ci || MIXED_IN_CI.contains(&name)) else {
            continue;
        };
        let mut test = test_build("test");
        test.args(["-p", name, "--features", &format!("{name}/system-tests")]).args(targets);
        for mut job in build(&mut test)? {
            let repeated = quick.iter().find(|other| other.name == job.name).map_or(Ok(Vec::new()), tests_of)?;
            let added: Vec<String> = tests_of(&job)?.into_iter().filter(|test| !repeated.contains(test)).collect();
            ensure!(!added.is_empty(), "the feature system-tests adds no test to {}", job.name);
            job.command.arg("--exact").args(added);
            jobs.push(Job { name: format!("{}+system", job.name), ..job });
        }
    }

    let lint = Command::new("script/lint");
    let mut alerts = Command::new(env::var_os("PINTLE_TEST_PROMTOOL").context("PINTLE_TEST_PROMTOOL is not set")?);
    alerts.args(["test", "rules"]).args(ALERT_TESTS);
    let mut demo = Command::new("unshare");
    demo.args(["--net", "sh", "-ec", "ip link set lo up; exec script/demo"]);
    let checks = [("lint", lint), ("alerts", alerts), (DEMO, demo)];
    jobs.extend(checks.map(|(name, command)| Job { name: name.to_owned(), command }));
    Ok(jobs)
}

/// The arguments that select the targets in which the package's feature `system-tests` adds tests.
pub fn mixed_targets(package: &Value) -> Option<Vec<&str>> {
    Some(package["metadata"]["system-tests"].as_array()?.iter().filter_map(Value::as_str).collect())
}

/// A cargo command for the programs of [`OPTIMIZED`].
pub fn optimized(verb: &str) -> Result<Command> {
    let mut command = test_build(verb);
    command.args(["--release", "-p", "server", "-p", "jepsen"]).env("PINTLE_TEST_PINTLECTL", pintlectl()?);
    // The harness is large, and little of the time is spent in it.
    command
        .args(["opt-level=1", "codegen-units=16"].map(|key| format!("--config=profile.release.package.jepsen.{key}")));
    Ok(command)
}

fn pintlectl() -> Result<PathBuf> {
    Ok(target_directory()?.join("debug/pintlectl"))
}

/// Builds what a `cargo test` would run.
fn build(test: &mut Command) -> Result<Vec<Job>> {
    test.args(["--no-run", "--message-format", "json-render-diagnostics"]);
    let programs = programs(&command::output(test)?, &env::current_dir()?);
    ensure!(!programs.is_empty(), "{test:?} has listed no test program");
    Ok(programs)
}

/// The test programs in cargo's JSON messages, each with the directory and variable that `cargo test` gives it.
fn programs(messages: &str, root: &Path) -> Vec<Job> {
    let program = |message: Value| -> Option<Job> {
        let executable = message["executable"].as_str().filter(|_| message["profile"]["test"] == true)?;
        let package = Path::new(message["manifest_path"].as_str()?).parent()?;
        let target = &message["target"];
        let kind = target["kind"][0].as_str()?;
        let target =
            if kind == "test" { target["name"].as_str()? } else { &format!("{kind}-{}", target["name"].as_str()?) };
        let mut command = Command::new(executable);
        command.current_dir(package).env("CARGO_MANIFEST_DIR", package);
        Some(Job { name: format!("{}:{target}", package.strip_prefix(root).unwrap_or(package).display()), command })
    };
    let mut jobs: Vec<Job> = messages.lines().filter_map(|line| program(serde_json::from_str(line).ok()?)).collect();
    jobs.sort_by(|a, b| a.name.cmp(&b.name));
    jobs
}

/// Whether a doc comment below `path` has a code block that is not marked as text.
fn has_example(path: &Path) -> Result<bool> {
    let unreadable = || format!("cannot read {}", path.display());
    if path.is_dir() {
        let mut entries = fs::read_dir(path).with_context(unreadable)?;
        return entries.try_fold(false, |found, entry| Ok(found || has_example(&entry?.path())?));
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return Ok(false);
    }
    let source = fs::read_to_string(path).with_context(unreadable)?;
    let comments =
        source.lines().map(str::trim).filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    let mut openings = comments.filter_map(|comment| comment.trim().strip_prefix("```")).step_by(2);
    Ok(source.contains("doc = include_str!") || openings.any(|language| language != "text"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn test_programs_are_told_from_other_artifacts() {
        let artifact = |kind: &str, name: &str, is_test: bool| -> String {
            let target = json!({"kind": [kind], "name": name});
            let profile = json!({"test": is_test});
            json!({"executable": "/t/x", "manifest_path": "/r/a/b/Cargo.toml", "target": target, "profile": profile})
                .to_string()
        };
        let messages = [artifact("test", "b", true), artifact("bin", "b", false), artifact("lib", "b", true)];
        let jobs = programs(&messages.join("\n"), Path::new("/r"));
        assert_eq!(jobs.iter().map(|job| job.name.as_str()).collect::<Vec<_>>(), ["a/b:b", "a/b:lib-b"]);
        assert_eq!(jobs[0].command.get_current_dir(), Some(Path::new("/r/a/b")));
    }

    #[test]
    fn the_end_of_a_block_of_text_is_no_example() {
        let source = tempfile::tempdir().unwrap();
        let text = "//! ```text\n//! a\n//! ```\n";
        fs::write(source.path().join("lib.rs"), text).unwrap();
        assert!(!has_example(source.path()).unwrap());
        fs::write(source.path().join("a.rs"), format!("{text}    /// ```\n    /// a();\n    /// ```\n")).unwrap();
        assert!(has_example(source.path()).unwrap());
    }

    #[test]
    fn the_quick_tier_has_all_examples_in_doc_comments_without_building_a_harness() {
        for package in workspace::packages(Path::new(".")).unwrap() {
            let source = Path::new(package["manifest_path"].as_str().unwrap()).with_file_name("src");
            if HARNESSES.contains(&workspace::name(&package)) {
                assert!(!has_example(&source).unwrap(), "{}", source.display());
            }
        }
    }

    #[test]
    fn every_package_with_system_tests_says_where_they_are() {
        for package in workspace::packages(Path::new(".")).unwrap() {
            let has_feature = package["features"]["system-tests"].is_array();
            assert_eq!(mixed_targets(&package).is_some(), has_feature, "{}", package["name"]);
        }
    }
}
