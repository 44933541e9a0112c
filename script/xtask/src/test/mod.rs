//! `script/test`: builds the test programs of a tier, and runs them side by side.
//!
//! The quick tier is what `cargo test` runs. The system tier needs root, other programs or many minutes. It has the
//! programs with `test = false`, the tests behind a package's feature `system-tests`, and the lint.
//!
//! Most tests wait for timers, elections and containers. Pintle's have timeouts of a second or less, and run one at a
//! time; Rudder's follow, a few at a time, and those with whole clusters come last, alone. The work that only computes
//! runs beside Pintle's at the lowest priority.

mod jobs;
mod options;
mod queue;
mod report;

use std::{fs, path::Path};

use anyhow::{Context as _, Result};
use serde_json::Value;

use self::{
    options::{Options, Tiers},
    queue::{Job, Queue},
    report::Report,
};
use crate::{
    command::{self, setup, target_directory, test_build},
    workspace,
};

/// Prefixes of the names of Rudder's programs, and how many of them run at a time.
const RUDDER: [&str; 2] = ["kubernetes/", "jepsen/cluster:"];
const RUDDER_PROGRAMS: usize = 3;
/// These start several unoptimized servers, which fill two cores. Beside other programs they lose their leaders.
const CLUSTERS: [&str; 2] = ["jepsen/cluster:short", "kubernetes/rudder:servers"];
/// How many programs that only compute run at a time.
const COMPUTING_PROGRAMS: usize = 2;
/// The programs that take longest start first, in this order, so that the run does not end with one of them alone.
const LONGEST: [&str; 5] = [
    "lint",
    "kubernetes/simulation:seeds",
    "kubernetes/apiserver:serving",
    "kubernetes/kubelet:containers",
    "kubernetes/apiserver:answers",
];
/// Prefixes of the names of programs that compute, and depend on no clock.
const COMPUTING: [&str; 7] = [
    "lint",
    "documentation",
    "server:instructions",
    "kubernetes/simulation:",
    "kubernetes/schema:",
    "kubernetes/cel:",
    "kubernetes/api-types:",
];

pub fn run(arguments: &[String]) -> Result<()> {
    let Some(options) = Options::parse(arguments) else {
        print!("{}", options::HELP);
        return Ok(());
    };
    let packages = workspace::packages(Path::new("."))?;
    if !options.selection.is_empty() {
        return run_selection(&options, &packages);
    }
    if options.tiers != Tiers::Quick {
        setup(&["--test"])?;
    }
    let mut selected = jobs::quick(&packages)?;
    if options.tiers != Tiers::Quick {
        let system = jobs::system(&packages, &selected)?;
        selected.retain(|_| options.tiers == Tiers::Both);
        selected.extend(system);
    }
    selected.sort_by_key(|job| LONGEST.iter().position(|name| job.name.starts_with(name)).unwrap_or(LONGEST.len()));

    let logs = target_directory()?.join("test-logs");
    fs::create_dir_all(&logs).with_context(|| format!("cannot create {}", logs.display()))?;
    let mut report = Report::new(selected.len(), options.show_output);
    let matches = |job: &Job, prefixes: &[&str]| prefixes.iter().any(|prefix| job.name.starts_with(prefix));
    let (computing, waiting): (Vec<Job>, Vec<Job>) = selected.into_iter().partition(|job| matches(job, &COMPUTING));
    let (rudder, pintle): (Vec<Job>, Vec<Job>) = waiting.into_iter().partition(|job| matches(job, &RUDDER));
    let (clusters, rudder): (Vec<Job>, Vec<Job>) = rudder.into_iter().partition(|job| matches(job, &CLUSTERS));
    queue::run(&[Queue::new(pintle, 1, 0), Queue::new(computing, COMPUTING_PROGRAMS, 19)], &logs, &mut report);
    queue::run(&[Queue::new(rudder, RUDDER_PROGRAMS, 0)], &logs, &mut report);
    queue::run(&[Queue::new(clusters, 1, 0)], &logs, &mut report);
    report.finish(&left_out(options.tiers, &packages))
}

/// One `cargo test` with the caller's arguments.
fn run_selection(options: &Options, packages: &[Value]) -> Result<()> {
    let named = options.values(&["-p", "--package"]);
    let programs = options.values(&["--test"]);
    let is_selected = |package: &&Value| named.is_empty() || named.contains(&workspace::name(package));
    let selected: Vec<&Value> = packages.iter().filter(is_selected).collect();
    let system_programs = || selected.iter().flat_map(|package| workspace::system_programs(package));
    if options.tiers != Tiers::Quick || system_programs().any(|program| programs.contains(&program)) {
        setup(&["--test"])?;
        // These tests start the programs of other packages.
        command::run(test_build("build").args(["--workspace", "--bins"]))?;
        if !programs.is_empty() && programs.iter().all(|program| jobs::OPTIMIZED.contains(program)) {
            command::run(jobs::optimized("build")?.args(["--bin", "pintle"]))?;
            return command::run(jobs::optimized("test")?.args(&options.selection));
        }
    }

    let mut test = test_build("test");
    test.arg("--no-fail-fast").args(named.is_empty().then_some("--workspace"));
    test.args(named.iter().map(|name| format!("--config=profile.dev.package.{name}.incremental=true")));
    if options.tiers != Tiers::Quick {
        let mixed = selected.iter().filter(|package| jobs::mixed_targets(package).is_some());
        test.args(mixed.map(|package| format!("--features={}/system-tests", workspace::name(package))));
        if !options.names_targets() {
            // Cargo ignores `--test` beside `--tests`, so each kind of target is named.
            let targets =
                |kind: &'static str| selected.iter().flat_map(move |package| workspace::targets(package, kind));
            test.args(targets("lib").next().map(|_| "--lib")).args(targets("bin").next().map(|_| "--bins"));
            let programs = targets("test").filter(|target| target["required-features"].is_null()).map(workspace::name);
            let programs = programs.filter(|program| !jobs::OPTIMIZED.contains(program));
            test.args(programs.map(|program| format!("--test={program}")));
        }
    }
    test.args(&options.selection);
    if options.show_output {
        test.args((!options.selection.iter().any(|argument| argument == "--")).then_some("--")).arg("--nocapture");
    }
    command::run(&mut test)
}

fn left_out(tiers: Tiers, packages: &[Value]) -> String {
    const LONG_RUNS: &str = "conformance, soaks and benchmarks are separate commands: see docs/development/testing.md.";
    match tiers {
        Tiers::Both => format!("Left out: {LONG_RUNS}"),
        Tiers::System => format!("Left out: the quick tier, which `script/test` runs. Also, {LONG_RUNS}"),
        Tiers::Quick => {
            let programs = packages.iter().flat_map(|package| {
                workspace::system_programs(package).map(|program| format!("{}:{program}", workspace::name(package)))
            });
            let mixed = packages.iter().filter(|package| jobs::mixed_targets(package).is_some()).map(workspace::name);
            format!(
                "Left out, because they need root, other programs or many minutes (`script/test --all` adds them):\n  \
                 the programs {}\n  some tests of {}\n  the alert rules and the lint",
                programs.collect::<Vec<_>>().join(", "),
                mixed.collect::<Vec<_>>().join(", "),
            )
        }
    }
}

/// `script/test-operators`.
pub fn operators(arguments: &[String]) -> Result<()> {
    command::run(test_build("test").args(["-p", "rudder", "--test", "servers", "--", "--operators"]).args(arguments))
}
