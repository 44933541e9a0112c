//! Pintle beside etcd under load from ordinary client libraries, whose programs are in `benches/clients`.
//!
//! A program is called with `ENDPOINT put|get CLIENTS CONNECTIONS SECONDS`. Each client has one request at a time, on
//! 10,000 keys with values of 256 bytes; gets are linearizable. The program prints how many requests succeeded, and
//! fails at the first error.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use clap::Args;
use tokio::process::Command;

use crate::{
    node::{self, Cluster},
    report::{Spread, number},
};

const OPERATIONS: [&str; 2] = ["put", "get"];

#[derive(Args)]
pub struct Options {
    #[arg(long)]
    etcd: PathBuf,
    #[arg(long)]
    pintle: PathBuf,
    /// The programs that send the load, separated by commas.
    #[arg(long, value_delimiter = ',', required = true)]
    programs: Vec<PathBuf>,
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    clients: u32,
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..))]
    connections: u32,
    /// Time per operation and round, seconds. The puts must have time to write every key.
    #[arg(long, default_value = "3", value_parser = crate::seconds)]
    duration: Duration,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    #[arg(long, default_value_t = 29_400)]
    base_port: u16,
    /// Where the data directories are made.
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
}

/// One operation on one server in one round.
struct Sample {
    per_second: f64,
    server_micros: f64,
}

pub async fn run(options: Options) -> anyhow::Result<()> {
    println!("| program | operation | Pintle /s | etcd /s | ratio | server CPU, µs | etcd's | ratio |");
    println!("|---|---|---:|---:|---:|---:|---:|---:|");
    for program in &options.programs {
        let mut rounds = Vec::new();
        for _ in 0..options.rounds {
            let pintle = measure(&options.pintle, program, &options).await?;
            rounds.push((pintle, measure(&options.etcd, program, &options).await?));
        }
        for (index, operation) in OPERATIONS.iter().enumerate() {
            let median = |value: fn(&Sample, &Sample) -> f64| {
                let values = rounds.iter().map(|(pintle, etcd)| value(&pintle[index], &etcd[index]));
                Spread::of(values).map_or_else(String::new, |spread| number(spread.median))
            };
            let cells = [
                median(|pintle, _| pintle.per_second),
                median(|_, etcd| etcd.per_second),
                median(|pintle, etcd| pintle.per_second / etcd.per_second),
                median(|pintle, _| pintle.server_micros),
                median(|_, etcd| etcd.server_micros),
                median(|pintle, etcd| pintle.server_micros / etcd.server_micros),
            ];
            let name = program.file_name().unwrap_or_default().display();
            println!("| {name} | {operation} | {} |", cells.join(" | "));
        }
    }
    Ok(())
}

/// Runs the `OPERATIONS` in turn on a new server.
async fn measure(server: &Path, program: &Path, options: &Options) -> anyhow::Result<Vec<Sample>> {
    let mut cluster = Cluster::start(server, 1, options.base_port, &options.dir).await?;
    let mut samples = Vec::new();
    for operation in OPERATIONS {
        let start = Instant::now();
        let cpu_before = node::cpu_time(&cluster.pids())?;
        let output = Command::new(program)
            .args(cluster.endpoints())
            .args([operation, &options.clients.to_string(), &options.connections.to_string()])
            .arg(options.duration.as_secs_f64().to_string())
            .kill_on_drop(true)
            .output()
            .await
            .with_context(|| format!("cannot run {}", program.display()))?;
        let elapsed = start.elapsed();
        let cpu = node::cpu_time(&cluster.pids())?.saturating_sub(cpu_before);
        ensure!(output.status.success(), "{}: {}", program.display(), String::from_utf8_lossy(&output.stderr));
        let count: f64 = String::from_utf8_lossy(&output.stdout).trim().parse().context("the output is no count")?;
        samples
            .push(Sample { per_second: count / elapsed.as_secs_f64(), server_micros: cpu.as_secs_f64() * 1e6 / count });
    }
    cluster.stop().await?;
    Ok(samples)
}
