//! Runs the tests of a program that has the command line of Go's tests.

use std::{
    fs::{self, File},
    io::Write as _,
    os::unix::fs::MetadataExt as _,
    path::PathBuf,
    process::{self, Command, Stdio},
    sync::atomic::{AtomicUsize, Ordering},
    time::Instant,
};

use anyhow::{Context as _, Result, ensure};

use super::{
    Options,
    results::{self, TestResult},
};
use crate::command;

/// The last line of a complete log begins with this, and ends with the exit status.
const END_OF_LOG: &str = "The test program ended with ";

/// A top-level test. Each has a process of its own, so that a panic or a timeout hides no other result.
pub struct Test {
    program: String,
    function: String,
    command: Program,
    log: PathBuf,
    /// The first line of the log, which tells the builds of the programs apart.
    heading: String,
}

#[derive(Clone)]
struct Program {
    executable: PathBuf,
    /// The script `start` of the suite's adapter, which gets the program and its arguments.
    adapter: Option<PathBuf>,
}

impl Test {
    pub fn list(suite: &str, program: &str, options: &Options) -> Result<Vec<Test>> {
        let executable = options.folder.join(suite).join(format!("{program}.test"));
        let adapter = Some(options.adapters.join(suite).join("start")).filter(|start| start.is_file());
        let command = Program { executable, adapter };
        let logs = options.logs.join(suite).join(program);
        fs::create_dir_all(&logs).with_context(|| format!("cannot create {}", logs.display()))?;
        let listing = in_sandbox(&command, options, |command| command::output(command.arg("-test.list=^Test")))?;
        let pintlectl = options.pintle.as_ref().map(|pintle| pintle.with_file_name("pintlectl"));
        let heading =
            heading([&command.executable].into_iter().chain(&options.rudder).chain(&options.pintle).chain(&pintlectl));
        let test = |function: &str| Test {
            program: program.to_owned(),
            function: function.to_owned(),
            command: command.clone(),
            log: logs.join(format!("{function}.log")),
            heading: heading.clone(),
        };
        Ok(functions(program, &listing)?.into_iter().map(test).collect())
    }

    pub fn program(&self) -> &str {
        &self.program
    }

    pub fn name(&self) -> String {
        format!("{}/{}", self.program, self.function)
    }

    /// An adapter finds `exclusions` in the variable `EXCLUDED`, so that it starts no subtest that would hang.
    pub fn run(&self, exclusions: &[&str], options: &Options) -> Result<Vec<TestResult>> {
        let began = Instant::now();
        let mut log = File::create(&self.log).with_context(|| format!("cannot create {}", self.log.display()))?;
        log.write_all(self.heading.as_bytes())?;
        let status = in_sandbox(&self.command, options, |command| {
            command.env("EXCLUDED", exclusions.join("\n"));
            command.arg("-test.v").arg(format!("-test.run=^{}$", self.function));
            command.arg(format!("-test.timeout={}s", options.timeout_seconds));
            Ok(command.stdout(log.try_clone()?).stderr(log.try_clone()?).status()?)
        })?;
        writeln!(log, "\n{END_OF_LOG}{}", status.code().unwrap_or(-1))?;
        let results = self.logged_results().with_context(|| format!("cannot read {}", self.log.display()))?;
        println!("{} {} in {} s", self.name(), results[0].outcome.word(), began.elapsed().as_secs());
        Ok(results)
    }

    /// The test's own result, followed by its subtests'. None unless there is a complete log of the same programs.
    pub fn logged_results(&self) -> Option<Vec<TestResult>> {
        let bytes = fs::read(&self.log).ok()?;
        let log = String::from_utf8_lossy(&bytes);
        let output = log.strip_prefix(&self.heading)?;
        let status = output.lines().next_back()?.strip_prefix(END_OF_LOG)?.parse().ok()?;
        Some(results::parse(&self.program, &self.function, output, status))
    }
}

fn functions<'a>(program: &str, listing: &'a str) -> Result<Vec<&'a str>> {
    let functions: Vec<&str> = listing.lines().filter(|line| line.starts_with("Test")).collect();
    ensure!(!functions.is_empty(), "{program}.test lists no tests");
    Ok(functions)
}

/// A line with the size of each file and the time of its last change.
fn heading<'a>(programs: impl IntoIterator<Item = &'a PathBuf>) -> String {
    let describe = |path: &PathBuf| {
        let file = fs::metadata(path).ok()?;
        Some(format!("{} ({} bytes, changed at {}.{:09})", path.display(), file.len(), file.mtime(), file.mtime_nsec()))
    };
    format!("Programs: {}\n", programs.into_iter().filter_map(describe).collect::<Vec<_>>().join(", "))
}

/// Gives `run` the command that starts `program` with only a loopback network, in a namespace of processes that ends
/// with it, and with a temporary directory that is removed afterwards.
fn in_sandbox<T>(program: &Program, options: &Options, run: impl FnOnce(&mut Command) -> Result<T>) -> Result<T> {
    static STARTED: AtomicUsize = AtomicUsize::new(0);
    // The name is short because the tests put Unix sockets below it.
    let name = format!("s{}-{}", process::id(), STARTED.fetch_add(1, Ordering::Relaxed));
    let temporary = std::env::temp_dir().join(name);
    fs::create_dir(&temporary).with_context(|| format!("cannot create {}", temporary.display()))?;
    let source = program.executable.with_extension("dir");

    let mut command = Command::new("timeout");
    command.args(["--foreground", "--signal=KILL", &(options.timeout_seconds + 30).to_string()]);
    command.args(["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]);
    // The shell stays as the namespace's first process, which reaps orphans.
    command.args(["sh", "-c", r#"ip link set lo up && "$@"; exit"#, "sh"]);
    command.args(&program.adapter).arg(&program.executable);
    command.current_dir(if source.is_dir() { &source } else { &temporary }).stdin(Stdio::null());
    command.env("TMPDIR", &temporary).env("PROGRAMS", &options.folder).env("PYTHONDONTWRITEBYTECODE", "1");
    for (variable, program) in [("RUDDER", &options.rudder), ("PINTLE", &options.pintle)] {
        command.envs(program.iter().map(|program| (variable, program)));
    }
    let result = run(&mut command);
    command::remove_directory(&temporary)?;
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_without_tests_is_refused() {
        assert_eq!(functions("p", "TestA\nok\n").unwrap(), ["TestA"]);
        assert_eq!(functions("p", "\n").unwrap_err().to_string(), "p.test lists no tests");
    }

    #[test]
    fn the_log_of_another_build_has_no_results() {
        let directory = tempfile::tempdir().unwrap();
        let executable = directory.path().join("p.test");
        fs::write(&executable, "one build").unwrap();
        let mut test = Test {
            program: "p".to_owned(),
            function: "TestA".to_owned(),
            command: Program { executable: executable.clone(), adapter: None },
            log: directory.path().join("TestA.log"),
            heading: heading([&executable]),
        };
        fs::write(&test.log, format!("{}--- PASS: TestA (0s)\n{END_OF_LOG}0\n", test.heading)).unwrap();
        assert!(test.logged_results().is_some());

        fs::write(&executable, "another build").unwrap();
        test.heading = heading([&executable]);
        assert_eq!(test.logged_results(), None);
    }
}
