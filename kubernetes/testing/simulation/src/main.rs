//! A deterministic simulation of the control plane. The real API server, controllers and scheduler run on one thread,
//! with a store in memory, simulated kubelets and a simulated clock. Everything follows from a seed.
//!
//! ```text
//! scene ───────┐
//! kubelets ────┤                                      ┌─> invariants
//! controllers ─┼─> link ─> API server ─> store ─> world
//! scheduler ───┘                                      └─> faults
//! ```
//!
//! | module | what it is |
//! |---|---|
//! | `campaign` | which runs are made, and what is printed |
//! | `generated` | runs with generated objects instead of scenes and faults |
//! | `fork` | each run in a copy of the process |
//! | `run` | one run; `outcome` describes its final state |
//! | `scene` | the format of `scenes/*.yaml`, and the user who plays them |
//! | `expectation` | what a scene expects of the stored objects; `pattern` selects and matches them |
//! | `faults` | what goes wrong; `schedule` says when, and `disturbances` what is in effect |
//! | `invariants` | what must hold after every write |
//! | `control_plane` | starts the product's components; `processes` holds and crashes them |
//! | `kubelet` | the simulated nodes; `machine` has their state, and `witness` their votes as servers |
//! | `link` | the way from a client to the API server; `requests` lets a scene count and refuse what takes it, and `in_flight` finds the author of a write |
//! | `world` | the state that all of these share; `objects` has the stored objects |
//! | `actors` | the names of those who send requests, and which host leads |
//! | `store` | the faults of the store, which is that of `testkit-api` |
//! | `host` | randomness and clocks |

mod actors;
mod campaign;
mod control_plane;
mod disturbances;
mod expectation;
mod faults;
mod fork;
mod generated;
mod host;
mod in_flight;
mod invariants;
mod kubelet;
mod link;
mod machine;
mod objects;
mod outcome;
mod pattern;
mod processes;
mod requests;
mod run;
mod scene;
mod schedule;
mod store;
mod witness;
mod world;

use std::{io, num::NonZero, path::PathBuf, process::ExitCode, sync::atomic::Ordering::Relaxed};

use clap::Parser;
use tracing_subscriber::filter::LevelFilter;

/// Unoptimized futures of the API server need a deep stack.
const STACK_BYTES: usize = 64 << 20;

/// Runs Rudder's control plane under simulated faults. Each scene first runs without faults, as the reference.
#[derive(Parser)]
#[command(name = "rudder-simulate", args_conflicts_with_subcommands = true)]
struct Options {
    #[command(subcommand)]
    command: Option<Command>,
    /// The first seed. The seeds take turns among the scenes.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Run the cases in the directory `cases` instead of the scenes.
    #[arg(long)]
    cases: bool,
    /// Only these scenes, or these cases or files of cases.
    #[arg(long, value_delimiter = ',')]
    scene: Vec<String>,
    /// Only these faults.
    #[arg(long, value_delimiter = ',')]
    fault: Vec<schedule::Fault>,
    /// Instead of seeds: crash the controllers after the write with this number, or after each write in turn.
    #[arg(long, value_name = "WRITE", conflicts_with_all = ["seed", "seeds", "fault"])]
    crash_after: Option<Option<usize>>,
    /// Instead of seeds: check that each scene fails without each controller that it names.
    #[arg(long, conflicts_with_all = ["seed", "seeds", "fault", "crash_after"])]
    without_controllers: bool,
    /// Print each step, write, fault and warning. With `--seeds 0`, those of the runs without faults.
    #[arg(long)]
    tell: bool,
    /// Stop after the first run that fails.
    #[arg(long)]
    fail_fast: bool,
    /// The number of concurrent runs [default: the number of cores].
    #[arg(long)]
    jobs: Option<NonZero<usize>>,
    /// The directory of the scenes.
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/scenes"))]
    scenes: PathBuf,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Sends generated objects of every built-in kind, without faults.
    Objects(generated::Options),
}

fn main() -> anyhow::Result<ExitCode> {
    let options = Options::parse();
    // Warnings are formatted even if nobody reads them, so that `--tell` does not change the run.
    let writer = || -> Box<dyn io::Write> {
        if world::IS_TOLD.load(Relaxed) { Box::new(io::stdout()) } else { Box::new(io::sink()) }
    };
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::WARN)
        .with_ansi(false)
        .without_time()
        .with_writer(writer)
        .init();
    // On a new thread, the keys of hash maps do not depend on how many maps the lines above have made.
    let thread = std::thread::Builder::new();
    let campaign = if let Some(Command::Objects(options)) = options.command {
        thread.stack_size(generated::STACK_BYTES).spawn(move || generated::run(&options))?
    } else {
        let scenes = if options.cases { scene::load_cases(&options.scenes) } else { scene::load(&options.scenes) }?;
        thread.stack_size(STACK_BYTES).spawn(move || campaign::run(&options, scenes))?
    };
    let has_passed = campaign.join().map_err(|_| anyhow::anyhow!("the simulation panicked"))??;
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
