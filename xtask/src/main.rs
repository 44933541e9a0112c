//! The logic of the scripts in `script/` that has outgrown the shell. The scripts are the interface: they install what is
//! missing, set the variables of `script/env`, and run this program in the repository's root.

mod command;
#[cfg(test)]
mod layout;
#[cfg(test)]
mod links;
mod lint;
mod long_run;
#[cfg(test)]
mod module_cycles;
mod notices;
mod planted;
#[cfg(test)]
mod portable;
mod release;
mod suites;
mod test;
mod workspace;

use std::{env, process::ExitCode};

use anyhow::{Result, bail};

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("pintle: {error:#}");
    ExitCode::FAILURE
}

fn run() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.split_first().map(|(task, rest)| (task.as_str(), rest)) {
        Some(("lint", [])) => lint::run(),
        Some(("long-run", arguments)) => long_run::run(arguments),
        Some(("notices", packages)) => notices::run(packages),
        Some(("operators", arguments)) => test::operators(arguments),
        Some(("release", arguments)) => release::run(arguments),
        Some(("simulate-planted", arguments)) => planted::run(arguments),
        Some(("suites", arguments)) => suites::run_command(arguments),
        Some(("test", selection)) => test::run(selection),
        _ => bail!("unknown task {arguments:?}; run one of the scripts in script/"),
    }
}
