//! One run: start a cluster, load it, make the faults, let it converge, and judge what was recorded.

use std::{
    fs::{self, File},
    io::BufWriter,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use jepsen::{
    check::{
        history::{Answer, Event, History, Response},
        verdict::Verdict,
    },
    recorder::Recorder,
};
use parking_lot::Mutex;
use rand::{SeedableRng as _, rngs::StdRng};
use testkit::lan::{Lan, print_logs};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    check::{self, pods::Census, resumption::Activity},
    cluster::{self, Cluster, SERVERS, patiently},
    convergence,
    nemesis::{self, Fault, Round},
    planted::Bug,
    witness::Witness,
    workload::{Load, objects, probes, rollouts, services, watches},
};

const WRITES_GOAL: Duration = Duration::from_secs(3);
const CONTROL_GOAL: Duration = Duration::from_secs(5);
const SHOWN_OF_EACH_ANOMALY: usize = 3;

#[derive(clap::Args)]
pub struct Arguments {
    /// The rudder to test
    #[arg(long)]
    binary: PathBuf,
    /// The faults, which are made in turn [default: all]
    #[arg(long, value_delimiter = ',', value_name = "FAULT")]
    nemesis: Vec<Fault>,
    /// How many faults are made [default: each once]
    #[arg(long)]
    rounds: Option<usize>,
    /// How long each fault lasts
    #[arg(long, default_value_t = 8, value_name = "SECONDS")]
    hold: u64,
    /// How long the cluster may take to converge at the end
    #[arg(long, default_value_t = 120, value_name = "SECONDS")]
    patience: u64,
    /// Fails if writes pause for more than 3 s, or controllers or scheduler for more than 5 s, while a majority is healthy
    #[arg(long)]
    enforce_goals: bool,
    /// Decides the requests and the victims [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// A new directory for the machines' disks, the logs and the history [default: in memory, not kept]
    #[arg(long)]
    store: Option<PathBuf>,
    /// Makes the cluster misbehave, to see that it is found
    #[arg(long, value_delimiter = ',', value_name = "BUG")]
    plant: Vec<Bug>,
}

impl Arguments {
    fn faults(&self) -> Vec<Fault> {
        if self.nemesis.is_empty() { nemesis::all() } else { self.nemesis.clone() }
    }
}

/// What is known when the cluster is no longer needed.
struct Recording {
    began: Instant,
    history: History,
    rounds: Vec<Round>,
    watchers: Verdict,
    pods: Verdict,
    convergence: Verdict,
}

/// Returns whether the run has passed.
pub fn run(arguments: &Arguments) -> Result<bool> {
    let binary = arguments.binary.canonicalize().with_context(|| arguments.binary.display().to_string())?;
    let directory = std::path::absolute(arguments.store.as_deref().unwrap_or(Path::new("/run/lan")))?;
    ensure!(arguments.store.is_none() || !directory.exists(), "{} exists already", directory.display());
    let status = testkit::status_of(|| {
        let seed = arguments.seed.unwrap_or_else(|| rand::random::<u32>().into());
        println!("seed {seed}");
        let lan = Lan::new(&directory);
        let outcome = testkit::block_on(test(arguments, &lan, &binary, &directory, seed));
        let Err(error) = outcome else { return 0 };
        if arguments.store.is_none() && arguments.plant.is_empty() {
            print_logs(&lan.logs());
        }
        println!("FAILED with seed {seed}: {error:#}");
        1
    });
    Ok(status.success())
}

async fn test(arguments: &Arguments, lan: &Lan, binary: &Path, directory: &Path, seed: u64) -> Result<()> {
    let cluster = Cluster::start(lan, binary, nemesis::needs(&arguments.faults()), seed).await?;
    let witness = Witness::start().await?;
    let recording = record(arguments, &cluster, &witness, StdRng::seed_from_u64(seed)).await?;
    let mut failed = Vec::new();
    for (promise, verdict) in judge(arguments, &cluster, &witness, recording, directory)? {
        println!("{promise}: {}", if verdict.passes() { "ok" } else { "FAILED" });
        show(&verdict);
        if !verdict.passes() {
            failed.push(promise);
        }
    }
    ensure!(failed.is_empty(), "{}", failed.join(", "));
    Ok(())
}

async fn record(
    arguments: &Arguments,
    cluster: &Arc<Cluster>,
    witness: &Witness,
    mut random: StdRng,
) -> Result<Recording> {
    let client = cluster.client(0)?;
    probes::create(&client).await?;
    rollouts::create(&client).await?;
    let mut servers = Vec::new();
    for server in 0..SERVERS {
        let client = cluster.client(server)?;
        servers.push((
            cluster.name(server).to_owned(),
            arguments.plant.iter().fold(client, |client, bug| bug.proxy(client)),
        ));
    }
    let began = Instant::now();
    let load = Load { servers, recorder: Arc::new(Recorder::new()), stop: CancellationToken::new() };
    let (clients, watchers) = start_load(&load, witness, &mut random);
    let census = start_census(cluster);

    for bug in &arguments.plant {
        bug.plant(cluster, witness).await.with_context(|| format!("planting {bug:?}"))?;
    }
    let faults = arguments.faults();
    let mut rounds = Vec::new();
    for fault in faults.iter().cycle().take(arguments.rounds.unwrap_or(faults.len())) {
        let round = fault.run(cluster, witness, Duration::from_secs(arguments.hold), &mut random).await?;
        println!("{:.0?} {fault}: {}", round.begin - began, round.description);
        rounds.push(round);
    }
    let patience = Duration::from_secs(arguments.patience);
    // If one of these waits fails, a verdict says what is missing.
    let _ = patiently(patience, async || has_resumed(witness, rounds.last())).await;
    load.stop.cancel();
    clients.join_all().await;
    let convergence = convergence::check(cluster, patience).await?;
    let watchers = read_everything(&load, witness, watchers, patience).await?;
    let pods = census.lock().verdict();
    Ok(Recording { began, history: load.recorder.take(), rounds, watchers, pods, convergence })
}

/// Returns the clients, which end at `load.stop`, and the positions of the watchers, which go on.
fn start_load(load: &Load, witness: &Witness, random: &mut StdRng) -> (JoinSet<()>, Vec<watch::Receiver<i64>>) {
    let start = witness.revision();
    let mut clients = JoinSet::new();
    let mut watchers = Vec::new();
    for server in 0..SERVERS {
        for timeout_ms in objects::TIMEOUTS_MS {
            clients.spawn(objects::run(load.clone(), server, timeout_ms, StdRng::from_rng(random)));
        }
        clients.spawn(services::run(load.clone(), server, StdRng::from_rng(random)));
        clients.spawn(probes::run(load.clone(), server, witness.clone()));
        for restless in [None, Some(StdRng::from_rng(random))] {
            let (position, watcher) = watch::channel(start);
            tokio::spawn(watches::run(load.clone(), server, restless, position));
            watchers.push(watcher);
        }
    }
    for (resource, name) in rollouts::WORKLOADS {
        clients.spawn(rollouts::run(load.clone(), resource, name));
    }
    (clients, watchers)
}

fn start_census(cluster: &Arc<Cluster>) -> Arc<Mutex<Census>> {
    let census = Arc::new(Mutex::new(Census::default()));
    let cluster = Arc::clone(cluster);
    let taken = Arc::clone(&census);
    tokio::spawn(async move {
        loop {
            tokio::task::block_in_place(|| taken.lock().take(&cluster.hosts));
            sleep(Duration::from_millis(150)).await;
        }
    });
    census
}

fn has_resumed(witness: &Witness, last: Option<&Round>) -> Result<()> {
    let changes = witness.changes();
    for times in [probes::controller_actions(&changes), probes::scheduler_actions(&changes)] {
        ensure!(times.last() > last.map(|round| &round.end), "controllers or scheduler stand still");
    }
    Ok(())
}

/// Lists the objects through each server, and lets the witness and the watchers catch up. The verdict is on the latter.
async fn read_everything(
    load: &Load,
    witness: &Witness,
    watchers: Vec<watch::Receiver<i64>>,
    patience: Duration,
) -> Result<Verdict> {
    for server in 0..SERVERS {
        let list =
            async || objects::record(load, server, 10_000, objects::Operation::List, "").await.context("no list");
        patiently(patience, list).await.with_context(|| format!("the last list from {}", load.server(server).0))?;
    }
    let stored = cluster::store(0)?.get(client::Get::key("none")).await?.header.map_or(0, |header| header.revision);
    let has_caught_up = async || (witness.revision() >= stored).then_some(()).context("the store's watches lag behind");
    patiently(patience, has_caught_up).await?;
    let last = check::objects::truth(&witness.changes()).revision();
    let caught_up = async {
        for mut watcher in watchers {
            watcher.wait_for(|position| *position >= last).await.expect("the watchers go on");
        }
    };
    let mut verdict = Verdict::default();
    if timeout(patience, caught_up).await.is_err() {
        verdict.found("caught up", [], format!("a watcher never reached revision {last}"));
    }
    Ok(verdict)
}

fn judge(
    arguments: &Arguments,
    cluster: &Cluster,
    witness: &Witness,
    recording: Recording,
    directory: &Path,
) -> Result<Vec<(&'static str, Verdict)>> {
    let lost = witness.lost();
    let changes = witness.changes();
    let truth = check::objects::truth(&changes);
    let history = check::objects::complete(&recording.history, &truth);
    history.write(BufWriter::new(File::create(directory.join("history.jsonl"))?))?;
    let mut audit_logs = Vec::new();
    for server in 0..SERVERS {
        audit_logs
            .push((cluster.name(server), String::from_utf8_lossy(&fs::read(cluster.audit_log(server))?).into_owned()));
    }
    let writes = history
        .entries()
        .iter()
        .filter(|entry| matches!(entry.event, Event::Ok(Response { answer: Answer::Txn { succeeded: true, .. }, .. })));
    let writes = writes.map(|entry| recording.began + Duration::from_nanos(entry.time_ns)).collect();
    let activities = [
        Activity { name: "writes", goal: WRITES_GOAL, times: writes },
        Activity { name: "controllers", goal: CONTROL_GOAL, times: probes::controller_actions(&changes) },
        Activity { name: "scheduler", goal: CONTROL_GOAL, times: probes::scheduler_actions(&changes) },
    ];
    let (resumption, pauses) = check::resumption::check(&recording.rounds, &activities, arguments.enforce_goals);
    println!("\n{pauses}\n");
    Ok(vec![
        ("durability", check::objects::durability(&history, &truth)?.and(lost)),
        ("linearizability", check::objects::linearizability(&history, &truth)?),
        ("watches", check::objects::watches(&history, &truth).and(recording.watchers)),
        ("services", check::services::check(&changes)),
        ("stateful pods", recording.pods),
        ("leaders", check::leaders::check(&changes, &audit_logs)),
        ("resumption", resumption),
        ("convergence", recording.convergence),
    ])
}

/// Prints the first anomalies of each name, and what was looked at.
fn show(verdict: &Verdict) {
    let first = |name| verdict.anomalies.iter().filter(move |anomaly| anomaly.name == name).take(SHOWN_OF_EACH_ANOMALY);
    let anomalies = verdict.names().into_iter().flat_map(first).cloned().collect();
    let shown = Verdict { anomalies, undecided: verdict.undecided.clone(), looked_at: verdict.looked_at.clone() };
    shown.to_string().lines().for_each(|line| println!("  {line}"));
}
