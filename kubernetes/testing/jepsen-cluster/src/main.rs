//! Whole Rudder clusters under load and faults, judged by the checkers of `jepsen` and a few more.
//!
//! | module | holds |
//! |---|---|
//! | [`run`] | one run, from the first server to the verdict |
//! | [`cluster`], [`disk`], [`stall`], [`nemesis`] | three servers and a worker, and the faults that they suffer |
//! | [`workload`] | what the clients do meanwhile |
//! | [`witness`] | every change in the store, read past the API servers |
//! | [`convergence`] | the state that the cluster must reach after the faults |
//! | [`check`] | the verdicts on what was recorded |
//! | [`planted`] | a bug for each check |

mod check;
mod cluster;
mod convergence;
mod disk;
mod nemesis;
mod planted;
mod run;
mod stall;
mod witness;
mod workload;

use std::process::ExitCode;

use clap::Parser;

#[derive(Parser)]
#[command(name = "rudder-jepsen", about = "Whole Rudder clusters under load and faults; needs root", version)]
enum Command {
    /// Runs three servers and a worker under load and faults, and checks what happened
    Run(run::Arguments),
    /// Runs once with each planted bug, and fails if one is not found
    Planted(planted::Arguments),
}

fn main() -> anyhow::Result<ExitCode> {
    let passed = match Command::parse() {
        Command::Run(arguments) => run::run(&arguments)?,
        Command::Planted(arguments) => planted::run(&arguments)?,
    };
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
