//! Runs the tests of a program that has the command line of Go's tests.

use std::{
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    process::{self, Command, Stdio},
    sync::atomic::{AtomicUsize, Ordering},
    time::Instant,
};

use anyhow::{Context as _, Result};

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
    executable: PathBuf,
    log: PathBuf,
}

impl Test {
    pub fn list(suite: &str, program: &str, options: &Options) -> Result<Vec<Test>> {
        let executable = options.folder.join(suite).join(format!("{program}.test"));
        let logs = options.logs.join(suite).join(program);
        fs::create_dir_all(&logs).with_context(|| format!("cannot create {}", logs.display()))?;
        let listing = in_sandbox(&executable, options, |command| command::output(command.arg("-test.list=^Test")))?;
        let test = |function: &str| Test {
            program: program.to_owned(),
            function: function.to_owned(),
            executable: executable.clone(),
            log: logs.join(format!("{function}.log")),
        };
        Ok(listing.lines().filter(|line| line.starts_with("Test")).map(test).collect())
    }

    pub fn name(&self) -> String {
        format!("{}/{}", self.program, self.function)
    }

    pub fn run(&self, options: &Options) -> Result<Vec<TestResult>> {
        let began = Instant::now();
        let mut log = File::create(&self.log).with_context(|| format!("cannot create {}", self.log.display()))?;
        let status = in_sandbox(&self.executable, options, |command| {
            command.arg("-test.v").arg(format!("-test.run=^{}$", self.function));
            command.arg(format!("-test.timeout={}s", options.timeout_seconds));
            Ok(command.stdout(log.try_clone()?).stderr(log.try_clone()?).status()?)
        })?;
        writeln!(log, "\n{END_OF_LOG}{}", status.code().unwrap_or(-1))?;
        let results = self.logged_results().with_context(|| format!("cannot read {}", self.log.display()))?;
        println!("{} {} in {} s", self.name(), results[0].outcome.word(), began.elapsed().as_secs());
        Ok(results)
    }

    /// The test's own result, followed by its subtests'. None unless there is a complete log.
    pub fn logged_results(&self) -> Option<Vec<TestResult>> {
        let bytes = fs::read(&self.log).ok()?;
        let log = String::from_utf8_lossy(&bytes);
        let status = log.lines().next_back()?.strip_prefix(END_OF_LOG)?;
        Some(results::parse(&self.program, &self.function, &log, status == "0"))
    }
}

/// Gives `run` the command that starts `executable` with only a loopback network, in a namespace of processes that ends
/// with it, and with a temporary directory that is removed afterwards.
fn in_sandbox<T>(executable: &Path, options: &Options, run: impl FnOnce(&mut Command) -> Result<T>) -> Result<T> {
    static STARTED: AtomicUsize = AtomicUsize::new(0);
    // The name is short because the tests put Unix sockets below it.
    let name = format!("s{}-{}", process::id(), STARTED.fetch_add(1, Ordering::Relaxed));
    let temporary = std::env::temp_dir().join(name);
    fs::create_dir(&temporary).with_context(|| format!("cannot create {}", temporary.display()))?;
    let source = executable.with_extension("dir");

    let mut command = Command::new("timeout");
    command.args(["--foreground", "--signal=KILL", &(options.timeout_seconds + 30).to_string()]);
    command.args(["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]);
    // The shell stays as the namespace's first process, which reaps orphans.
    command.args(["sh", "-c", r#"ip link set lo up && "$@"; exit"#, "sh"]).arg(executable);
    command.current_dir(if source.is_dir() { &source } else { &temporary }).stdin(Stdio::null());
    command.env("TMPDIR", &temporary).env("PROGRAMS", &options.folder);
    for (variable, program) in [("RUDDER", &options.rudder), ("PINTLE", &options.pintle)] {
        command.envs(program.iter().map(|program| (variable, program)));
    }
    let result = run(&mut command);
    command::remove_directory(&temporary)?;
    result
}
