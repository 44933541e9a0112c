//! `script/test`: builds the test programs, and runs them side by side.
//!
//! Most of them wait for timers, elections and containers. Pintle's have timeouts of a second or less, and run one at a
//! time; Rudder's follow, a few at a time. The work that only computes runs beside Pintle's at the lowest priority.

use std::{
    env,
    ffi::OsString,
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Mutex, mpsc},
    thread,
    time::{Duration, Instant},
    vec,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::command::{self, ROOT_FEATURES, target_directory, test_build};

/// Prefixes of the names of Rudder's programs, and how many of them run at a time.
const RUDDER: [&str; 2] = ["kubernetes/", "jepsen/cluster:"];
const RUDDER_PROGRAMS: usize = 3;
/// How many programs that only compute run at a time.
const COMPUTING_PROGRAMS: usize = 2;
/// The programs that take longest start first, in this order, so that the run does not end with one of them alone.
const LONGEST: [&str; 3] =
    ["kubernetes/rudder:servers", "kubernetes/kubelet:containers", "kubernetes/apiserver:answers"];
/// Prefixes of the names of programs that compute, and depend on no clock.
const COMPUTING: [&str; 4] =
    ["kubernetes/simulation:", "kubernetes/schema:", "kubernetes/cel:", "kubernetes/api-types:"];
/// After this many seconds a program is ended, so that its output is shown.
const TIMEOUT_SECONDS: &str = "2700";
const ALERT_TESTS: [&str; 2] =
    ["server/packaging/monitoring/alerts_test.yaml", "kubernetes/rudder/packaging/monitoring/alerts_test.yaml"];

struct Job {
    /// For a test program, its package's directory and its target: `storage:golden`.
    name: String,
    command: Command,
}

struct Outcome {
    name: String,
    took: Duration,
    result: Result<()>,
}

pub fn run(selection: &[String]) -> Result<()> {
    command::run(Command::new("cargo").args(["fmt", "--all", "--check"]))?;
    if !selection.is_empty() {
        command::run(test_build("build").arg("--all-targets"))?;
        return command::run(test_build("test").arg("--no-fail-fast").args(selection));
    }
    command::run(test_build("build").args(["--all-targets", "--features", ROOT_FEATURES]))?;
    let mut list = test_build("test");
    list.args(["--features", ROOT_FEATURES, "--no-run", "--quiet", "--message-format", "json-render-diagnostics"]);
    let programs = programs(&command::output(&mut list)?, &env::current_dir()?);
    ensure!(!programs.is_empty(), "cargo has listed no test program");

    let matches = |job: &Job, prefixes: &[&str]| prefixes.iter().any(|prefix| job.name.starts_with(prefix));
    let (computing, waiting): (Vec<Job>, Vec<Job>) = programs.into_iter().partition(|job| matches(job, &COMPUTING));
    let (mut rudder, pintle): (Vec<Job>, Vec<Job>) = waiting.into_iter().partition(|job| matches(job, &RUDDER));
    rudder.sort_by_key(|job| LONGEST.iter().position(|name| *name == job.name).unwrap_or(LONGEST.len()));
    let computing = checks()?.into_iter().chain(computing).collect();

    let logs = target_directory()?.join("test-logs");
    fs::create_dir_all(&logs).with_context(|| format!("cannot create {}", logs.display()))?;
    let mut outcomes = run_queues(vec![Queue::new(pintle, 1, 0), Queue::new(computing, COMPUTING_PROGRAMS, 19)], &logs);
    outcomes.extend(run_queues(vec![Queue::new(rudder, RUDDER_PROGRAMS, 0)], &logs));
    summarize(&outcomes, &logs)
}

/// `script/test-operators`. The features are those of [`run`], so that its build is used.
pub fn operators(arguments: &[String]) -> Result<()> {
    let selection = ["--features", ROOT_FEATURES, "--test", "servers", "--", "--operators"];
    command::run(test_build("test").args(selection).args(arguments))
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

/// What is checked besides the test programs.
fn checks() -> Result<Vec<Job>> {
    // A directory of its own keeps clippy off the lock that the documentation tests hold.
    let mut lint = Command::new(env::current_exe()?);
    lint.arg("lint").env("CARGO_TARGET_DIR", target_directory()?.join("lint"));
    let mut documentation = test_build("test");
    documentation.args(["--features", ROOT_FEATURES, "--doc", "--no-fail-fast"]);
    let mut alerts = Command::new(env::var_os("PINTLE_TEST_PROMTOOL").context("PINTLE_TEST_PROMTOOL is not set")?);
    alerts.args(["test", "rules"]).args(ALERT_TESTS);
    let checks = [("clippy", lint), ("documentation", documentation), ("alerts", alerts)];
    Ok(checks.into_iter().map(|(name, command)| Job { name: name.to_owned(), command }).collect())
}

struct Queue {
    jobs: Mutex<vec::IntoIter<Job>>,
    workers: usize,
    niceness: u8,
}

impl Queue {
    fn new(jobs: Vec<Job>, workers: usize, niceness: u8) -> Self {
        Queue { jobs: jobs.into_iter().into(), workers, niceness }
    }

    fn next(&self) -> Option<Job> {
        self.jobs.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).next()
    }
}

/// Runs all jobs, and prints the whole output of each when it has ended.
fn run_queues(queues: Vec<Queue>, logs: &Path) -> Vec<Outcome> {
    let (sender, outcomes) = mpsc::channel();
    thread::scope(|scope| {
        for queue in queues.iter().flat_map(|queue| std::iter::repeat_n(queue, queue.workers)) {
            let sender = sender.clone();
            scope.spawn(move || {
                while let Some(job) = queue.next() {
                    let began = Instant::now();
                    let result = execute(&job, queue.niceness, &log_path(logs, &job.name));
                    // The receiver ends only after the last sender.
                    let _ = sender.send(Outcome { name: job.name, took: began.elapsed(), result });
                }
            });
        }
        drop(sender);
        outcomes.into_iter().inspect(|outcome| print_log(outcome, logs)).collect()
    })
}

fn execute(job: &Job, niceness: u8, log: &Path) -> Result<()> {
    let log = File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
    let mut command = Command::new("nice");
    command.arg(format!("-n{niceness}")).args(["timeout", "--verbose", "--foreground", "-k10", TIMEOUT_SECONDS]);
    command.arg(job.command.get_program()).args(job.command.get_args());
    command.envs(job.command.get_envs().filter_map(|(name, value)| Some((name, OsString::from(value?)))));
    command.current_dir(job.command.get_current_dir().unwrap_or(Path::new(".")));
    let status = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).status()?;
    ensure!(status.success(), "{status}");
    Ok(())
}

fn log_path(logs: &Path, name: &str) -> PathBuf {
    logs.join(name.replace(['/', ':'], "-")).with_extension("log")
}

fn print_log(outcome: &Outcome, logs: &Path) {
    let mut stdout = io::stdout().lock();
    let printed = writeln!(stdout, "\n==== {} ({} s)", outcome.name, outcome.took.as_secs())
        .and_then(|()| io::copy(&mut File::open(log_path(logs, &outcome.name))?, &mut stdout));
    if let Err(error) = printed {
        eprintln!("cannot print the output of {}: {error}", outcome.name);
    }
}

fn summarize(outcomes: &[Outcome], logs: &Path) -> Result<()> {
    let mut failures = 0;
    for outcome in outcomes {
        // `testkit::skip` writes these lines.
        let log = fs::read(log_path(logs, &outcome.name)).unwrap_or_default();
        for check in String::from_utf8_lossy(&log).lines().filter_map(|line| Some(line.split_once("SKIPPED ")?.1)) {
            println!("SKIPPED in {}: {check}", outcome.name);
        }
        if let Err(error) = &outcome.result {
            failures += 1;
            eprintln!("FAILED {}: {error:#}; see {}", outcome.name, log_path(logs, &outcome.name).display());
        }
    }
    ensure!(failures == 0, "{failures} of {} test programs and checks failed", outcomes.len());
    println!("\nAll {} test programs and checks passed.", outcomes.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn test_programs_are_told_from_other_artifacts() {
        let artifact = |kind: &str, name: &str, is_test: bool| -> String {
            let (target, profile) = (json!({"kind": [kind], "name": name}), json!({"test": is_test}));
            json!({"executable": "/t/x", "manifest_path": "/r/a/b/Cargo.toml", "target": target, "profile": profile})
                .to_string()
        };
        let messages = [artifact("test", "b", true), artifact("bin", "b", false), artifact("lib", "b", true)];
        let jobs = programs(&messages.join("\n"), Path::new("/r"));
        assert_eq!(jobs.iter().map(|job| job.name.as_str()).collect::<Vec<_>>(), ["a/b:b", "a/b:lib-b"]);
        assert_eq!(jobs[0].command.get_current_dir(), Some(Path::new("/r/a/b")));
    }

    #[test]
    fn a_failure_stops_no_other_job_and_fails_the_run() {
        let logs = tempfile::tempdir().unwrap();
        let job = |name: &str| Job { name: name.to_owned(), command: Command::new(name) };
        let queues = vec![Queue::new(vec![job("false"), job("true")], 1, 0), Queue::new(vec![job("missing")], 2, 19)];
        let outcomes = run_queues(queues, logs.path());
        let error = summarize(&outcomes, logs.path()).unwrap_err();
        assert_eq!(error.to_string(), "2 of 3 test programs and checks failed");
    }
}
