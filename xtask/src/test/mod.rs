//! `script/test`: builds the test programs of a tier, and runs them side by side.
//!
//! The quick tier needs neither root nor other programs. The system tier has the programs with `test = false`, the
//! tests behind a package's feature `system-tests`, those of the harnesses, the slow ones, and the lint.
//!
//! Most tests wait for timers, elections and containers. Pintle's have timeouts of a second or less, and run one at a
//! time, as does the kubelet with real containers. Rudder's others follow, a few at a time, and those with whole
//! clusters come last, alone. The work that only computes runs at the lowest priority beside all but those last ones.

mod jobs;
mod options;
mod queue;
mod report;
mod slow;

use std::{fs, path::Path};

use anyhow::{Context as _, Result};
use serde_json::Value;

use self::{
    options::{Options, Tiers},
    queue::{Job, Queue},
    report::Report,
    slow::{NOT_IN_CI, NOT_QUICK},
};
use crate::{
    command::{self, setup, target_directory, test_build},
    workspace,
};

/// Prefixes of the names of Rudder's programs, and how many of them run at a time.
const RUDDER: [&str; 4] = ["kubernetes/", "lib/", "jepsen/test-machine:", "xtask/table-generator:"];
const RUDDER_PROGRAMS: usize = 3;
/// It starts dozens of containers in a cgroup, which the kernel gives the CPU of one thread of another busy program.
const CONTAINERS: &str = "kubernetes/components/kubelet:containers";
/// These start several unoptimized servers, which fill two cores. Beside other programs they lose their leaders.
/// The demo calls cargo, and would wait for the lint's lock on the build directory.
const CLUSTERS: [&str; 3] = [jobs::DEMO, "kubernetes/testing/jepsen-cluster:short", "kubernetes/rudder:servers"];
/// How many programs that only compute run at a time.
const COMPUTING_PROGRAMS: usize = 2;
/// The programs that take longest start first, in this order, so that the run does not end with one of them alone.
const LONGEST: [&str; 4] = [
    "lint",
    "kubernetes/testing/simulation:seeds",
    "kubernetes/components/apiserver:serving",
    "kubernetes/components/apiserver:answers",
];
/// Prefixes of the names of programs that compute, and depend on no clock.
const COMPUTING: [&str; 7] = [
    "lint",
    "documentation",
    "server:instructions",
    "kubernetes/testing/simulation:",
    "kubernetes/api/schema:",
    "kubernetes/api/cel-rules:",
    "kubernetes/api/api-types:",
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
    let mut quick = jobs::quick(&packages)?;
    let system = match options.tiers {
        Tiers::Quick => Vec::new(),
        tiers => jobs::system(&packages, &quick, tiers == Tiers::Ci)?,
    };
    if options.tiers == Tiers::System {
        quick = slow::only(NOT_QUICK, quick)?;
    }
    let too_slow = match options.tiers {
        Tiers::Quick => NOT_QUICK,
        Tiers::Ci => NOT_IN_CI,
        Tiers::System | Tiers::Both => &[],
    };
    let selected: Vec<Job> = quick.into_iter().chain(system).collect();
    let left_out = left_out(options.tiers, &packages, slow::describe(too_slow, &selected));
    let selected = slow::without(too_slow, selected)?;

    let logs = target_directory()?.join("test-logs");
    fs::create_dir_all(&logs).with_context(|| format!("cannot create {}", logs.display()))?;
    let mut report = Report::new(selected.len(), options.show_output);
    run_jobs(selected, &logs, &mut report);
    report.finish(&left_out)
}

fn run_jobs(mut jobs: Vec<Job>, logs: &Path, report: &mut Report) {
    jobs.sort_by_key(|job| LONGEST.iter().position(|name| job.name.starts_with(name)).unwrap_or(LONGEST.len()));
    let mut take = |prefixes: &[&str]| -> Vec<Job> {
        jobs.extract_if(.., |job| prefixes.iter().any(|prefix| job.name.starts_with(prefix))).collect()
    };
    let computing = [Queue::new(take(&COMPUTING), COMPUTING_PROGRAMS, 19)];
    let clusters = Queue::new(take(&CLUSTERS), 1, 0);
    let containers = Queue::new(take(&[CONTAINERS]), 1, 0);
    let rudder = Queue::new(take(&RUDDER), RUDDER_PROGRAMS, 0);
    let pintle = Queue::new(jobs, 1, 0);
    queue::run(&[&[containers, pintle, rudder], &computing], logs, report);
    queue::run(&[&[clusters]], logs, report);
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

/// What a run does not test. `slow` has the lines about its slow tests.
fn left_out(tiers: Tiers, packages: &[Value], slow: Vec<String>) -> String {
    const LONG_RUNS: &str = "conformance, soaks and benchmarks are long runs: `script/long-run` lists them.";
    let mixed = packages.iter().filter(|package| jobs::mixed_targets(package).is_some());
    let mut mixed: Vec<&str> = mixed.map(workspace::name).collect();
    let mut lines = match tiers {
        Tiers::Both => return format!("Left out: {LONG_RUNS}"),
        Tiers::System => return format!("Left out: the quick tier, which `script/test` runs. Also, {LONG_RUNS}"),
        Tiers::Ci => {
            mixed.retain(|name| !jobs::MIXED_IN_CI.contains(name));
            vec![format!("the optimized build of Pintle, and with it the program server:{}", jobs::INSTRUCTIONS)]
        }
        Tiers::Quick => {
            let programs = packages.iter().flat_map(|package| {
                workspace::system_programs(package).map(|program| format!("{}:{program}", workspace::name(package)))
            });
            vec![
                format!("the programs {}", programs.collect::<Vec<_>>().join(", ")),
                format!("the tests of the harnesses {}", jobs::HARNESSES.join(", ")),
                "the alert rules, script/demo and the lint".to_owned(),
            ]
        }
    };
    lines.push(format!("the tests behind the feature system-tests in {}", mixed.join(", ")));
    lines.extend(slow);
    format!("Left out (`script/test --all` adds them):\n  {}\nAlso, {LONG_RUNS}", lines.join("\n  "))
}

/// `script/long-run operators`.
pub fn operators(arguments: &[String]) -> Result<()> {
    command::run(test_build("test").args(["-p", "rudder", "--test", "servers", "--", "--operators"]).args(arguments))
}
