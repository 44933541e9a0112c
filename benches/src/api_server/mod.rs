//! Rudder's API server beside kube-apiserver: the same flags, each on a store of its own, the same requests in turn.

mod load;
mod process;
mod wrk;

use std::{fmt::Write as _, fs, path::PathBuf, time::Duration};

use clap::Args;

use crate::{
    Times,
    report::{self, Spread, mib, number},
};
use load::{Outcome, Work};
use process::{ApiServer, Credentials};

#[derive(Args)]
pub struct Options {
    /// The stock API server.
    #[arg(long)]
    kube_apiserver: PathBuf,
    #[arg(long)]
    rudder: PathBuf,
    #[arg(long)]
    etcd: PathBuf,
    /// Measures Rudder on this store, too.
    #[arg(long)]
    pintle: Option<PathBuf>,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    #[arg(long, value_delimiter = ',', default_value = "create,update,patch,get,list,list-node,list-protobuf,watch")]
    workloads: Vec<Work>,
    /// Connections, each with one request at a time. Lists have four.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..))]
    clients: u16,
    /// Pods that a list has.
    #[arg(long, default_value_t = 5000)]
    objects: u32,
    #[arg(long, default_value_t = 100)]
    watchers: u16,
    #[command(flatten)]
    times: Times,
    /// Ports are taken from here on.
    #[arg(long, default_value_t = 29_300)]
    base_port: u16,
    /// Where the data directories are made.
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
}

/// One workload on one system in one round; `None`: the start, and a server that nobody asks.
struct Figures {
    round: u32,
    system: &'static str,
    work: Option<Work>,
    rows: Vec<(&'static str, f64)>,
}

const STOCK: &str = "kube-apiserver";

pub async fn run(options: Options) -> anyhow::Result<()> {
    fs::create_dir_all(&options.dir)?;
    let keys = tempfile::tempdir_in(&options.dir)?;
    let credentials = Credentials::make(keys.path())?;
    let mut systems = vec![
        (STOCK, &options.kube_apiserver, &options.etcd, &[][..]),
        ("Rudder", &options.rudder, &options.etcd, &["apiserver"][..]),
    ];
    if let Some(pintle) = &options.pintle {
        systems.push(("Rudder on Pintle", &options.rudder, pintle, &["apiserver"][..]));
    }
    let mut figures = Vec::new();
    for round in 1..=options.rounds {
        let mut running = Vec::new();
        for (index, (name, binary, store, first)) in (0..).zip(&systems) {
            let port = options.base_port + 3 * index;
            let mut server = ApiServer::start(binary, first, store, port, &options.dir, &credentials).await?;
            load::fill(&server.target(&credentials)?, options.objects).await?;
            server.restart(&credentials).await?;
            running.push((*name, server));
        }
        for (name, server) in &running {
            let idle = server.idle(options.times.duration).await?;
            let rows = vec![
                ("restart ms", server.started_in.as_secs_f64() * 1e3),
                ("idle CPU %", idle.as_secs_f64() / options.times.duration.as_secs_f64() * 100.0),
                ("RSS MiB", mib(server.memory()?.rss_bytes)),
            ];
            figures.push(Figures { round, system: name, work: None, rows });
        }
        for work in &options.workloads {
            if round % 2 == 0 {
                running.reverse();
            }
            for (name, server) in &running {
                let outcome = measure(*work, &options, server, &credentials).await?;
                eprintln!("round {round} {work} {name}: {:.0}/s", outcome.0.per_second());
                for (error, count) in &outcome.0.errors {
                    eprintln!("  {count} x {error}");
                }
                figures.push(Figures { round, system: name, work: Some(*work), rows: outcome.1 });
            }
        }
        for (_, server) in running {
            server.stop().await?;
        }
    }
    let names: Vec<_> = systems.iter().map(|(name, ..)| *name).collect();
    println!("{}\n{}", header(&options), table(&options, &names, &figures));
    Ok(())
}

async fn measure(
    work: Work,
    options: &Options,
    server: &ApiServer,
    credentials: &Credentials,
) -> anyhow::Result<(Outcome, Vec<(&'static str, f64)>)> {
    let clients = match work {
        Work::List | Work::ListNode | Work::ListProtobuf => 4,
        _ => options.clients,
    };
    let target = server.target(credentials)?;
    load::run(work, &target, clients, options.watchers, options.times.warmup).await?;
    let before = server.cpu()?;
    let outcome = load::run(work, &target, clients, options.watchers, options.times.duration).await?;
    let after = server.cpu()?;
    anyhow::ensure!(outcome.operations > 0, "{work}: no request was answered");
    let each = |time: Duration| time.as_secs_f64() * 1e6 / outcome.operations as f64;
    let rows = vec![
        ("operations/s", outcome.per_second()),
        ("p50 ms", outcome.quantile_ms(0.5)),
        ("p99 ms", outcome.quantile_ms(0.99)),
        ("API server CPU us/operation", each(after.0 - before.0)),
        ("store CPU us/operation", each(after.1 - before.1)),
        ("RSS MiB", mib(server.memory()?.rss_bytes)),
        ("errors", outcome.errors.values().sum::<u64>() as f64),
    ];
    Ok((outcome, rows))
}

fn header(options: &Options) -> String {
    format!(
        "### API servers, {}\n\n{}- load: pods of about 1 KiB; {} connections with one request at a time (lists of {} pods: 4); \
         watch: {} watchers of what these connections update, an operation is an event received; {} s after {} s of \
         warm-up, {} rounds in turn; load generator on the same machine\n",
        report::today(),
        report::machine(&options.dir),
        options.clients,
        options.objects,
        options.watchers,
        options.times.duration.as_secs_f64(),
        options.times.warmup.as_secs_f64(),
        options.rounds,
    )
}

/// A line for each figure, with each system's median, and its ratio to the stock server's within a round.
fn table(options: &Options, systems: &[&'static str], figures: &[Figures]) -> String {
    let mut text = format!("| | {STOCK} |");
    for system in &systems[1..] {
        write!(text, " {system} | ratio: least / median / greatest |").expect("a string takes all");
    }
    text += "\n|---|---|";
    text += &"---|---|".repeat(systems.len() - 1);
    text += "\n";
    let works = std::iter::once(None).chain(options.workloads.iter().copied().map(Some));
    for work in works {
        let of = |system: &str, row: &str| -> Vec<f64> {
            let mut found: Vec<&Figures> = figures.iter().filter(|f| f.system == system && f.work == work).collect();
            found.sort_by_key(|figures| figures.round);
            let value =
                |figures: &&Figures| figures.rows.iter().find(|(name, _)| *name == row).map(|(_, value)| *value);
            found.iter().filter_map(value).collect()
        };
        let Some(first) = figures.iter().find(|figures| figures.work == work) else { continue };
        for (row, _) in &first.rows {
            let stock = of(STOCK, row);
            let middle = |values: &[f64]| Spread::of(values.iter().copied()).map_or("".into(), |s| number(s.median));
            let name = work.map_or("start and rest".into(), |work| work.to_string());
            write!(text, "| {name}: {row} | {} |", middle(&stock)).expect("a string takes all");
            for system in &systems[1..] {
                let own = of(system, row);
                let ratio = Spread::of(own.iter().zip(&stock).filter(|(_, stock)| **stock > 0.0).map(|(a, b)| a / b));
                let ratio = ratio.map_or("".into(), |ratio| ratio.to_string());
                write!(text, " {} | {ratio} |", middle(&own)).expect("a string takes all");
            }
            text += "\n";
        }
    }
    text
}
