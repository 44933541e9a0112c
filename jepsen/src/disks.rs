//! The matrix of slow and hung disks. Each case gets three new members, and writes go through those that can serve.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use jepsen::stall::{BALLAST_MIB, Case, Gate, Part, Victim};
use proto::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};
use tokio::{
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep, timeout},
};
use tonic::transport::Channel;

use crate::{
    failover,
    process::{Cluster, Node, Target},
};

const WRITE_INTERVAL: Duration = Duration::from_millis(50);
const HEALTH_INTERVAL: Duration = Duration::from_millis(250);
/// Longer than a member lets a request wait, so that the verdict is the member's own.
const REQUEST_LIMIT: Duration = Duration::from_secs(10);
/// For a health check to change.
const PATIENCE: Duration = Duration::from_secs(40);

#[derive(clap::Args)]
pub struct Arguments {
    /// The server to run: Pintle or etcd
    #[arg(long)]
    binary: PathBuf,
    /// slow-disk-all, or {hung,slow}-{log,tables,backups,disk}-{leader,follower} [default: all]
    #[arg(long, value_delimiter = ',', value_name = "CASE")]
    only: Vec<Case>,
    /// How long each fault lasts at least
    #[arg(long, default_value_t = 8, value_name = "SECONDS")]
    hold: u64,
    /// What a slow disk adds to each sync
    #[arg(long, default_value_t = 400)]
    slow_ms: u64,
    /// Written during a fault of the tables, so that they are used
    #[arg(long, default_value_t = BALLAST_MIB)]
    ballast_mib: usize,
    /// The longest pause of writes that passes
    #[arg(long, default_value_t = 3, value_name = "SECONDS")]
    goal: u64,
}

struct Write {
    key: String,
    sent: Instant,
    ended: Instant,
    is_acknowledged: bool,
}

pub async fn run(arguments: Arguments) -> Result<()> {
    let target = Target::new(&arguments.binary)?;
    let cases = if arguments.only.is_empty() { Case::all() } else { arguments.only.clone() };
    let mut failed = Vec::new();
    for case in cases.into_iter().filter(|case| target.is_pintle() || case.part != Part::Backups) {
        let dir = tempfile::Builder::new().prefix("pintle-disks-").tempdir()?;
        let path = dir.path().canonicalize()?;
        let backups = (case.part == Part::Backups).then(|| format!("--backup-dir={}/backups", path.display()));
        let mut cluster = Cluster::new(&target, 3, &path, backups.as_slice())?;
        let gates: Vec<Gate> = cluster.nodes.iter_mut().map(Node::put_behind_gate).collect();
        cluster.start_stopped().await?;
        if let Err(error) = test(&arguments, case, &cluster.nodes, &gates).await {
            eprintln!("{}", cluster.log_tails());
            println!("FAILED {case}: {error:#}");
            failed.push(case.to_string());
        }
    }
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

async fn test(arguments: &Arguments, case: Case, nodes: &[Node], gates: &[Gate]) -> Result<()> {
    let leader = failover::leader(nodes).await?;
    let (term_before, _) = read(&nodes[leader]).await?;
    let victim = (leader + usize::from(case.victim == Victim::Follower)) % nodes.len();
    let struck = if case.victim == Victim::All { gates } else { &gates[victim..=victim] };
    let mut serving: Vec<&Node> = nodes.iter().collect();
    if case.stops_victim() {
        serving.remove(victim);
    }
    let check = if case.part == Part::Backups { "/health/backup" } else { "/health" };
    ensure!(health_becomes(&nodes[victim], check, true).await, "{check} fails before the fault");

    let begin = Instant::now();
    let sync_delay = (!case.hangs).then_some(Duration::from_millis(arguments.slow_ms));
    struck.iter().for_each(|gate| gate.strike(case.part, sync_delay));
    let hold = async {
        if case.part == Part::Tables {
            write_ballast(serving[0], arguments.ballast_mib).await;
        }
        let notice =
            async { (case.hangs && health_becomes(&nodes[victim], check, false).await).then(|| begin.elapsed()) };
        tokio::join!(notice, sleep(Duration::from_secs(arguments.hold))).0
    };
    let mut writes = JoinSet::new();
    let mut false_alarms = 0;
    let noticed = tokio::select! {
        noticed = hold => noticed,
        () = write(&serving, &mut writes) => unreachable!("it has no end"),
        () = count_unhealthy(&serving, &mut false_alarms) => unreachable!("it has no end"),
    };
    let end = Instant::now();
    let calls_held: u64 = struck.iter().map(Gate::heal).sum();

    let writes = writes.join_all().await;
    let elections = verify(nodes, &writes).await? - term_before;
    let pause = longest_pause(&writes, begin, end);
    println!(
        "{case}: writes paused for {pause:.1?}, the slowest took {:.1?}, {} of {} failed; {elections} elections{}",
        writes.iter().map(|write| write.ended - write.sent).max().unwrap_or_default(),
        writes.iter().filter(|write| !write.is_acknowledged).count(),
        writes.len(),
        noticed.map_or_else(String::new, |after| format!("; {check} failed after {after:.1?}")),
    );
    ensure!(calls_held > 0, "the fault had no effect");
    ensure!(pause <= Duration::from_secs(arguments.goal), "writes paused for too long");
    ensure!(noticed.is_some() == case.hangs, "{check} did not fail");
    ensure!(case.allows_election() || elections == 0, "a needless election");
    ensure!(case.allows_election() || false_alarms == 0, "{false_alarms} health checks of working members failed");
    ensure!(health_becomes(&nodes[victim], check, true).await, "{check} fails after the fault");
    Ok(())
}

/// Sends writes at a fixed rate, without waiting for answers.
async fn write(nodes: &[&Node], writes: &mut JoinSet<Write>) {
    let channels: Vec<Channel> = nodes.iter().map(|node| node.channel()).collect();
    let mut ticks = interval(WRITE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for (number, channel) in channels.into_iter().cycle().enumerate() {
        ticks.tick().await;
        writes.spawn(put(channel, format!("key/{number}"), 1));
    }
}

async fn write_ballast(node: &Node, mib: usize) {
    let channel = node.channel();
    let mut written = Instant::now();
    for _ in 0..mib {
        if put(channel.clone(), "ballast".into(), 1 << 20).await.is_acknowledged {
            written = Instant::now();
        } else if written.elapsed() > 2 * REQUEST_LIMIT {
            return;
        }
    }
}

async fn put(channel: Channel, key: String, bytes: usize) -> Write {
    let request = PutRequest { key: key.clone().into(), value: vec![0; bytes].into(), ..PutRequest::default() };
    let sent = Instant::now();
    let is_acknowledged = matches!(timeout(REQUEST_LIMIT, KvClient::new(channel).put(request)).await, Ok(Ok(_)));
    Write { key, sent, ended: Instant::now(), is_acknowledged }
}

fn longest_pause(writes: &[Write], begin: Instant, end: Instant) -> Duration {
    let acknowledged = writes.iter().filter(|write| write.is_acknowledged).map(|write| write.ended.min(end));
    let mut times: Vec<Instant> = acknowledged.chain([begin, end]).collect();
    times.sort();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

async fn is_healthy(node: &Node, check: &str) -> bool {
    matches!(timeout(REQUEST_LIMIT, node.get(check)).await, Ok(Ok(_)))
}

async fn health_becomes(node: &Node, check: &str, expected: bool) -> bool {
    let poll = async {
        while is_healthy(node, check).await != expected {
            sleep(HEALTH_INTERVAL).await;
        }
    };
    timeout(PATIENCE, poll).await.is_ok()
}

async fn count_unhealthy(nodes: &[&Node], count: &mut usize) {
    loop {
        let checks = join_all(nodes.iter().map(|node| is_healthy(node, "/health"))).await;
        *count += checks.into_iter().filter(|is_healthy| !is_healthy).count();
        sleep(HEALTH_INTERVAL).await;
    }
}

/// Checks that every member recovers and has all acknowledged writes. Returns the newest term.
async fn verify(nodes: &[Node], writes: &[Write]) -> Result<u64> {
    let mut newest = 0;
    for node in nodes {
        ensure!(health_becomes(node, "/health", true).await, "{} does not recover", node.name());
        let (term, keys) = read(node).await?;
        let lost = writes.iter().filter(|write| write.is_acknowledged && !keys.contains(&write.key)).count();
        ensure!(lost == 0, "{} lacks {lost} acknowledged writes", node.name());
        newest = newest.max(term);
    }
    Ok(newest)
}

/// A member's term and keys.
async fn read(node: &Node) -> Result<(u64, BTreeSet<String>)> {
    let request = RangeRequest { key: "key/".into(), range_end: "key0".into(), ..RangeRequest::default() };
    let found = timeout(REQUEST_LIMIT, KvClient::new(node.channel()).range(request)).await??.into_inner();
    let keys = found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect();
    Ok((found.header.context("no header")?.raft_term, keys))
}
