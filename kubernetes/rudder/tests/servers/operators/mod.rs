//! `script/long-run operators`: generated sequences of commands and accidents, on real processes.
//!
//! | module | what it is |
//! |---|---|
//! | `sequence` | the steps that follow from a seed |
//! | `cluster` | the machines, what they must hold, and the invariants |
//! | `commands`, `accidents`, `harmless` | the steps |
//! | `cures` | what the operator does about a refusal |
//! | `model`, `replay` | with `--model`: the model of restores, and its histories on real servers |
//! | `claim` | with `--claim`: sequences of operations on a claim whose pod keeps writing |

mod accidents;
mod claim;
mod cluster;
mod commands;
mod cures;
mod harmless;
#[allow(dead_code, reason = "the model's checker uses the rest")]
#[path = "../../../../cluster/lifecycle/tests/restores/model/mod.rs"]
mod model;
mod replay;
mod sequence;

use std::{env, iter, ops::RangeInclusive, process::ExitCode, time::Instant};

use testkit::{Lab, runner};

use self::{
    cluster::Cluster,
    model::{histories::HISTORIES, world::World},
    sequence::{Command, Sequence, Step},
};
use crate::{PROGRAM, upgrade::PREVIOUS_VARIABLE};

/// As the first argument, it selects the sequences instead of the scenarios.
pub const FLAG: &str = "--operators";
/// Names the `rudder` to test.
const PROGRAM_VARIABLE: &str = "RUDDER";
const CASE_PREFIX: &str = "seed-";
/// In the place of the seeds, it selects the model's histories: the known ones by their names, and random ones.
const MODEL_FLAG: &str = "--model";
/// Before the seeds, it selects the sequences of [`claim`].
const CLAIM_FLAG: &str = "--claim";
const CLAIM_PREFIX: &str = "claim-";
const WALK_PREFIX: &str = "walk-";
const WALKS: RangeInclusive<u64> = 1..=30;

/// The arguments after [`FLAG`] are the seeds, and then the runner's.
pub fn main() -> ExitCode {
    let mut arguments = env::args().skip(2).peekable();
    if arguments.next_if_eq(MODEL_FLAG).is_some() {
        let walks = WALKS.map(|seed| -> &str { format!("{WALK_PREFIX}{seed:02}").leak() });
        let names = HISTORIES.iter().map(|history| history.name).chain(walks);
        let cases: Vec<runner::Case> = names.map(|name| -> runner::Case { (name, replay_case) }).collect();
        return runner::main_with(arguments, &cases);
    }
    // A sequence of servers mostly waits, so more of them run at a time than of the scenarios.
    let (prefix, run, threads): (_, fn(), _) = match arguments.next_if_eq(CLAIM_FLAG) {
        Some(_) => (CLAIM_PREFIX, claim_case, 1),
        None => (CASE_PREFIX, run_case, 4),
    };
    let Some(seeds) = arguments.next().and_then(|text| parse_seeds(&text)) else {
        eprintln!("error: the first argument must be a seed or a range of seeds, such as 1-100, or {MODEL_FLAG}");
        return ExitCode::FAILURE;
    };
    let case = |seed: u64| -> runner::Case { (format!("{prefix}{seed}").leak(), run) };
    let arguments = iter::once(format!("--test-threads={threads}")).chain(arguments);
    runner::main_with(arguments, &seeds.map(case).collect::<Vec<_>>())
}

fn parse_seeds(text: &str) -> Option<RangeInclusive<u64>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|seeds| !seeds.is_empty())
}

fn program() -> &'static str {
    env::var(PROGRAM_VARIABLE).unwrap_or_else(|_| PROGRAM.into()).leak()
}

fn replay_case() {
    let name: &str = runner::current_case().unwrap().leak();
    let (world, steps) = match HISTORIES.iter().find(|history| history.name == name) {
        Some(history) => (World::new(history.servers, history.target), history.steps.to_vec()),
        None => replay::walk(name.strip_prefix(WALK_PREFIX).unwrap().parse().unwrap()),
    };
    println!("\n{name}: {} servers, target {:?}", world.serving().count(), world.target);
    Lab::run(program(), name, async |lab| replay::run(lab, world, &steps).await);
}

fn claim_case() {
    let name: &str = runner::current_case().unwrap().leak();
    let seed = name.strip_prefix(CLAIM_PREFIX).unwrap().parse().unwrap();
    Lab::run(program(), name, async |lab| claim::run(lab, seed).await);
}

fn run_case() {
    let name: &str = runner::current_case().unwrap().leak();
    let seed = name.strip_prefix(CASE_PREFIX).unwrap().parse().unwrap();
    let program = program();
    let previous = env::var(PREVIOUS_VARIABLE).ok();
    let sequence = Sequence::generate(seed, previous.is_some());
    println!("\n{name}: {sequence}");
    Lab::run(program, name, async |lab| run(lab, &sequence, program, previous).await);
}

async fn run(lab: Lab, sequence: &Sequence, program: &'static str, previous: Option<String>) {
    let began = Instant::now();
    let previous = previous.filter(|_| sequence.starts_with_upgrade());
    let mut cluster = Cluster::found(lab, sequence.servers, previous.as_deref()).await;
    for step in &sequence.steps {
        println!("{:>4} s  {step}", began.elapsed().as_secs());
        match *step {
            Step::Command { command, manner, server } => match command {
                Command::Join => cluster.join(server, manner).await,
                Command::Leave => cluster.leave(server, manner).await,
                Command::Remove => cluster.remove(server, manner).await,
                Command::Reset => cluster.reset(server, manner).await,
                Command::Recover => cluster.recover(server, manner).await,
                Command::Restore { moment } => cluster.restore(server, moment, manner).await,
                Command::Rotate(key) => cluster.rotate(server, key, manner).await,
                Command::Undelete => cluster.undelete(server, manner).await,
                Command::Set(flags) => cluster.restart(server, flags, manner).await,
                Command::Upgrade => cluster.upgrade(server, program, manner).await,
            },
            Step::Accident { accident, server } => cluster.suffer(server, accident).await,
            Step::Harmless(event) => cluster.pass(event, program).await,
        }
        cluster.check().await;
    }
    println!("{:>4} s  every moment is restored in a dry run", began.elapsed().as_secs());
    cluster.check_restores().await;
}
