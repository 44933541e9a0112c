//! A slow or hung disk on a server. Only a server that cannot serve may fail `/readyz` or lose the store's leadership.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use http::Method;
use jepsen::stall::{BALLAST_MIB, Case, Gate, Part, Victim};
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{self, Cluster, SERVERS, patiently};

const SYNC_DELAY: Duration = Duration::from_millis(300);
const REQUEST_LIMIT: Duration = Duration::from_secs(10);
const PATIENCE: Duration = Duration::from_secs(30);

/// Makes the fault, lets it last and ends it. Returns a description, and the promises that were broken.
pub async fn run(case: Case, cluster: &Cluster, victim: usize, hold: Duration) -> Result<(String, Vec<&'static str>)> {
    let other = (victim + 1) % SERVERS;
    let term_before = term(other).await?;
    let logged = cluster.hosts[victim].log().len();
    let (struck, name) = match case.victim {
        Victim::All => (&cluster.gates[..], "all servers"),
        _ => (&cluster.gates[victim..=victim], cluster.name(victim)),
    };
    let begin = Instant::now();
    struck.iter().for_each(|gate| gate.strike(case.part, (!case.hangs).then_some(SYNC_DELAY)));
    if case.part == Part::Tables {
        write_ballast(other).await?;
    }
    let is_reported = async || {
        match case.part {
            Part::Backups => ensure!(cluster.hosts[victim].log()[logged..].contains("the backup directory hangs")),
            _ => ensure!(ready(cluster, victim).await.is_err()),
        }
        Ok(begin.elapsed())
    };
    let report = async { if case.hangs { patiently(PATIENCE, is_reported).await.ok() } else { None } };
    let ((), reported) = tokio::join!(sleep(hold), report);
    let is_ready = ready(cluster, if case.stops_victim() { other } else { victim }).await.is_ok();
    ensure!(struck.iter().map(Gate::heal).sum::<u64>() > 0, "{case} had no effect");

    let elections = term(other).await? - term_before;
    let checks = [
        ("hang not reported", case.hangs && reported.is_none()),
        ("working server not ready", !is_ready),
        ("needless election", elections > 0 && !case.allows_election()),
    ];
    let broken = checks.into_iter().filter_map(|(name, is_broken)| is_broken.then_some(name)).collect();
    let reported = reported.map_or_else(String::new, |after| format!(", reported after {after:.1?}"));
    Ok((format!("{name}, {elections} elections{reported}"), broken))
}

async fn write_ballast(server: usize) -> Result<()> {
    let store = cluster::store(server)?;
    let mut written = Instant::now();
    for _ in 0..BALLAST_MIB {
        match timeout(REQUEST_LIMIT, store.put(client::Put::new("ballast", vec![0_u8; 1 << 20]))).await {
            Ok(Ok(_)) => written = Instant::now(),
            // The workload measures how long writes fail.
            _ if written.elapsed() > PATIENCE => break,
            _ => {}
        }
    }
    Ok(())
}

async fn ready(cluster: &Cluster, server: usize) -> Result<()> {
    timeout(REQUEST_LIMIT, cluster.client(server)?.request_bytes(Method::GET, "/readyz", None)).await??;
    Ok(())
}

async fn term(server: usize) -> Result<u64> {
    let status = cluster::store(server)?.status(&cluster::store_endpoint(server)).await;
    Ok(status.context("the store's status")?.raft_term)
}
