//! `script/long-run`: lists the long runs, and runs one or all. Each is a directory in [`RUNS`] with a program `run`.

mod declaration;

use std::{
    collections::BTreeSet,
    env,
    fs::{self, File},
    os::unix::process::CommandExt as _,
    path::{self, Path, PathBuf},
    process::{Command, Stdio},
    time::Instant,
};

use anyhow::{Context as _, Result, bail, ensure};

use self::declaration::{Case, Run};
use crate::command::{caller_directory, target_directory};

const RUNS: &str = "kubernetes/testing/testbed/runs";
const HELP: &str = "Usage:
  script/long-run                    lists the runs, with what each tests and needs
  script/long-run NAME [ARGUMENT…]   runs one
  script/long-run --all DIR [NAME…]  runs all, or the named ones, with the arguments that they declare

DIR has other projects' programs, sources and charts, under the names that the list shows. --all keeps the logs in
long-runs below the build directory, and fails if a run has failed or could not be run.

Most runs need root. RUDDER and PINTLE name the programs to test; by default they are built.
The top of kubernetes/testing/testbed/runs/NAME/run says more about each run.";

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Passed,
    Failed { log: PathBuf },
    NotRun { missing: Vec<String> },
}

pub fn run(arguments: &[String]) -> Result<()> {
    let directory = path::absolute(RUNS)?;
    let runs = declaration::read_all(&directory)?;
    let find = |name: &String| {
        let run = runs.iter().find(|run| run.name == *name);
        run.with_context(|| format!("there is no run {name}; script/long-run lists them"))
    };
    match arguments {
        [] => println!("{}\n{HELP}", runs.iter().map(describe).collect::<Vec<_>>().join("\n")),
        [flag] if flag == "--help" || flag == "-h" => println!("{HELP}"),
        [flag, inputs, names @ ..] if flag == "--all" => {
            let inputs = path::absolute(caller_directory().join(inputs))?;
            ensure!(inputs.is_dir(), "{} is not a directory", inputs.display());
            let selected =
                if names.is_empty() { runs.iter().collect() } else { names.iter().map(find).collect::<Result<_>>()? };
            report(&run_all(&directory, selected, &inputs, &target_directory()?.join("long-runs"))?)?;
        }
        [flag, ..] if flag.starts_with('-') => bail!("{HELP}"),
        [name, arguments @ ..] => {
            let error = in_caller_directory(&directory, find(name)?).args(arguments).exec();
            return Err(error).with_context(|| format!("cannot start {name}"));
        }
    }
    Ok(())
}

/// The program of a run, for a caller in the repository's root.
pub fn program(name: &str) -> Command {
    Command::new(Path::new(RUNS).join(name).join("run"))
}

/// Relative paths in the arguments and in variables such as `RUDDER` begin where the script was called.
fn in_caller_directory(directory: &Path, run: &Run) -> Command {
    let mut command = Command::new(directory.join(&run.name).join("run"));
    command.current_dir(Path::new(".").join(caller_directory()));
    command
}

fn describe(run: &Run) -> String {
    let inputs: BTreeSet<&str> = run.cases.iter().flat_map(Case::inputs).collect();
    let tools: BTreeSet<&str> = run.cases.iter().flat_map(Case::tools).collect();
    let mut text = format!("{} {}\n    {}.\n", run.name, run.usage, run.purpose);
    for (place, names) in [("In DIR", inputs), ("On the PATH", tools)] {
        if !names.is_empty() {
            text += &format!("    {place}: {}\n", Vec::from_iter(names).join(" "));
        }
    }
    text
}

/// Runs one case at a time, since most need the whole machine. Returns each with its outcome and its seconds.
fn run_all(directory: &Path, runs: Vec<&Run>, inputs: &Path, logs: &Path) -> Result<Vec<(String, Outcome, u64)>> {
    fs::create_dir_all(logs).with_context(|| format!("cannot create {}", logs.display()))?;
    let search_path = env::var_os("PATH").context("PATH is not set")?;
    let mut rows = Vec::new();
    for run in runs {
        for (number, case) in (1..).zip(&run.cases) {
            let title = format!("{} {}", run.name, case.arguments.join(" "));
            let missing = case.missing(inputs, &search_path);
            if !missing.is_empty() {
                rows.push((title, Outcome::NotRun { missing }, 0));
                continue;
            }
            let log = logs.join(format!("{}-{number}.log", run.name));
            println!("running {title}; its log is {}", log.display());
            let output = File::create(&log).with_context(|| format!("cannot create {}", log.display()))?;
            let mut command = in_caller_directory(directory, run);
            command.args(case.arguments_with(inputs)).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
            let began = Instant::now();
            let status = command.status().with_context(|| format!("cannot start {}", run.name))?;
            let outcome = if status.success() { Outcome::Passed } else { Outcome::Failed { log } };
            rows.push((title, outcome, began.elapsed().as_secs()));
        }
    }
    Ok(rows)
}

fn report(rows: &[(String, Outcome, u64)]) -> Result<()> {
    let width = rows.iter().map(|(title, ..)| title.len()).max().unwrap_or_default();
    println!();
    for (title, outcome, seconds) in rows {
        let result = match outcome {
            Outcome::Passed => format!("passed in {seconds} s"),
            Outcome::Failed { log } => format!("FAILED after {seconds} s: see {}", log.display()),
            Outcome::NotRun { missing } => format!("NOT RUN, missing: {}", missing.join(" ")),
        };
        println!("{title:width$}  {result}");
    }
    let count = |is_counted: fn(&Outcome) -> bool| rows.iter().filter(|(_, outcome, _)| is_counted(outcome)).count();
    let failed = count(|outcome| matches!(outcome, Outcome::Failed { .. }));
    let not_run = count(|outcome| matches!(outcome, Outcome::NotRun { .. }));
    ensure!(failed + not_run == 0, "of {} cases, {failed} failed and {not_run} could not be run", rows.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn every_entry_of_the_directory_is_a_declared_run() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(RUNS);
        let runs = declaration::read_all(&directory).unwrap();
        assert!(!runs.is_empty());
        for run in runs {
            let mode = fs::metadata(directory.join(&run.name).join("run")).unwrap().permissions().mode();
            assert_ne!(mode & 0o100, 0, "{}/run is not executable", run.name);
        }
    }

    #[test]
    fn all_cases_are_tried_and_only_passes_count() {
        let work = tempfile::tempdir().unwrap();
        let directory = work.path().join("runs");
        let program = directory.join("shell/run");
        fs::create_dir_all(directory.join("shell")).unwrap();
        let header =
            "\n# Runs: script/long-run shell FILE\n# All: -c false\n# All: DIR/absent\n# All: DIR/script DIR\n";
        fs::write(&program, header).unwrap();
        fs::write(work.path().join("script"), "echo $1 >&2").unwrap();
        let runs = declaration::read_all(&directory).unwrap();
        // A program that was just written may be busy, if another test forks at that moment.
        fs::remove_file(&program).unwrap();
        symlink("/bin/sh", &program).unwrap();

        let logs = work.path().join("logs");
        let rows = run_all(&directory, runs.iter().collect(), work.path(), &logs).unwrap();
        assert_eq!(rows[0].1, Outcome::Failed { log: logs.join("shell-1.log") });
        assert_eq!(rows[1].1, Outcome::NotRun { missing: vec!["DIR/absent".to_owned()] });
        assert_eq!(rows[2].1, Outcome::Passed);
        assert_eq!(fs::read_to_string(logs.join("shell-3.log")).unwrap(), format!("{}\n", work.path().display()));
        assert_eq!(report(&rows[1..]).unwrap_err().to_string(), "of 2 cases, 0 failed and 1 could not be run");
        assert!(report(&rows[2..]).is_ok());
    }
}
