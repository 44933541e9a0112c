//! A bug for each check. Each makes an ordinary `rudder` misbehave from the outside, so the binary needs no switch.

mod proxy;
mod sabotage;

use std::{env, path::PathBuf, process::Command, time::Instant};

use anyhow::Result;
use clap::ValueEnum;
use jepsen::network::faults::Kind;

use crate::nemesis::Fault;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Bug {
    /// All members go back to an earlier copy of their data
    StoresRolledBack,
    /// Some patches are acknowledged and not stored
    WritesNotStored,
    /// Reads are answered from the API server's cache, however old
    StaleReads,
    /// A resumed watch begins too late
    WatchGap,
    /// A resumed watch begins too early
    WatchRepeats,
    /// Watch events overtake each other
    WatchReordered,
    /// The API servers lose their record of allocated node ports
    NodePortsForgotten,
    /// A deleted Service returns to the store after its address was given to another
    ServiceResurrected,
    /// A StatefulSet's pod is deleted by force while its runtime hangs
    PodDeletedEarly,
    /// Controllers run on a second server without the Lease
    SecondControllers,
    /// A scheduler runs on a second server without the Lease
    SecondScheduler,
    /// The container runtimes hang for good
    RuntimeHangs,
    /// The loss of one server stalls the others
    SlowFailover,
}

impl Bug {
    /// The anomaly that a run has to report.
    fn anomaly(self) -> &'static str {
        match self {
            Self::StoresRolledBack | Self::StaleReads => "not linearizable",
            Self::WritesNotStored => "lost",
            Self::WatchGap => "resumable",
            Self::WatchRepeats => "unique",
            Self::WatchReordered => "ordered",
            Self::NodePortsForgotten => "node port given twice",
            Self::ServiceResurrected => "address given twice",
            Self::PodDeletedEarly => "pod runs twice",
            Self::SecondControllers | Self::SecondScheduler => "two leaders",
            Self::RuntimeHangs => "not converged",
            Self::SlowFailover => "resumed late",
        }
    }

    /// The fault of that run: a harmless one, unless the bug needs a partition to show.
    fn fault(self) -> Fault {
        Fault::Network(if matches!(self, Self::StaleReads | Self::SlowFailover) {
            Kind::Leader
        } else {
            Kind::Duplicating
        })
    }
}

#[derive(clap::Args)]
pub struct Arguments {
    /// An ordinary rudder
    #[arg(long)]
    binary: PathBuf,
    /// Only these bugs
    #[arg(long, value_delimiter = ',')]
    bug: Vec<Bug>,
}

/// Returns whether all bugs were found.
pub fn run(arguments: &Arguments) -> Result<bool> {
    let mut all_found = true;
    println!("| bug | seconds | found as |\n|---|---|---|");
    for bug in if arguments.bug.is_empty() { Bug::value_variants() } else { &arguments.bug } {
        let name = bug.to_possible_value().expect("none is hidden");
        let mut run = Command::new(env::current_exe()?);
        run.args([
            "run",
            "--plant",
            name.get_name(),
            "--nemesis",
            &bug.fault().name(),
            "--patience",
            "40",
            "--enforce-goals",
        ]);
        let began = Instant::now();
        let output = run.arg("--binary").arg(&arguments.binary).output()?;
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let report = printed.lines().map(str::trim).find(|line| line.starts_with(&format!("{}: ", bug.anomaly())));
        let found = report.filter(|_| !output.status.success());
        println!("| {} | {} | {:.200} |", name.get_name(), began.elapsed().as_secs(), found.unwrap_or("NOT FOUND"));
        if found.is_none() {
            eprintln!("{printed}");
            all_found = false;
        }
    }
    Ok(all_found)
}
