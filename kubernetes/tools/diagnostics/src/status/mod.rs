//! `rudder status`: the cluster as this machine sees it, on one screen. It changes nothing, and waits a bounded time.
//!
//! | module | job |
//! |---|---|
//! | [`screen`] | the text |
//! | [`checks`], [`volume_problems`] | the findings, and the same as problems that can be followed over time |
//! | [`metrics`] | what the servers say of themselves |
//! | [`cluster`] | asks the servers, and finds what is wrong with them |
//! | [`store`], [`nodes`], [`backups`], [`volumes`], [`certificates`], [`refusals`], [`space`], [`sites`] | one part of the report each, with its findings |
//! | [`workloads`] | the problems that `rudder why` finds, and this node's DNS server |
//! | [`machine`] | this machine's role, process and credentials, from its data directory |

#[cfg(feature = "embedded-store")]
mod backups;
pub(crate) mod certificates;
mod checks;
pub(crate) mod cluster;
pub(crate) mod machine;
mod metrics;
mod nodes;
mod refusals;
mod screen;
mod sites;
mod space;
mod store;
#[cfg(feature = "embedded-store")]
mod volume_problems;
#[cfg(feature = "embedded-store")]
mod volumes;
mod workloads;

use std::{path::PathBuf, time::Duration};

use anyhow::Context as _;
use cluster_config::{
    data_dir::{DataDir, listing::Certificate},
    options::ClusterOptions,
};
use host::privileges;
use serde::Serialize;
use time::OffsetDateTime;

use self::{
    checks::{Check, Checks},
    cluster::{Cluster, Server},
    machine::{Machine, Role},
};
pub use self::{
    checks::{Observation, ProblemId, Scope},
    screen::render,
};
use crate::{
    failures,
    findings::{Finding, Severity},
    full_disks,
};

/// The note of a cluster without a backup target.
const ONLY_LOCAL: &str = "the cluster's only backups are on the disks of its own servers";

pub struct Options {
    /// How long a server or the store may take to answer.
    pub timeout: Duration,
    /// The server's `--backup-dir`.
    pub backup_dir: Option<PathBuf>,
    pub backup_s3_interval: Duration,
}

impl Options {
    /// For a running server that checks itself.
    pub fn of_server(options: &ClusterOptions, timeout: Duration) -> Self {
        #[cfg(feature = "embedded-store")]
        {
            let used = backup::cluster_target::in_use(&options.backup, &DataDir::at(&options.node.data.data_dir));
            Self { timeout, backup_dir: used.storage.backup_dir, backup_s3_interval: used.backup_s3_interval }
        }
        #[cfg(not(feature = "embedded-store"))]
        {
            let _ = options;
            Self { timeout, backup_dir: None, backup_s3_interval: Duration::ZERO }
        }
    }
}

/// A part that this machine cannot know is `None`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub result: Severity,
    name: String,
    role: Role,
    version: &'static str,
    /// The process of `rudder`, unless it is stopped.
    pid: Option<i32>,
    servers: Vec<Server>,
    store: Option<store::Store>,
    backups: Option<Vec<Backup>>,
    volumes: Option<Volumes>,
    refusals: Option<Vec<refusals::Refusals>>,
    certificates: Vec<Certificate>,
    nodes: Option<nodes::Nodes>,
    workloads: Option<workloads::Workloads>,
    findings: Vec<Finding>,
    /// They have no effect on `result`.
    notes: Vec<Finding>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Backup {
    /// `directory` or `s3`.
    target: &'static str,
    /// Up to when the backup is complete.
    last_success: Option<String>,
    age_seconds: Option<i64>,
    /// The time since it was last read back without damage.
    read_back_age_seconds: Option<i64>,
}

/// The backups of the claims of the default provisioner.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Volumes {
    claims: usize,
    /// The time between copies; 0 if none are made.
    interval_seconds: u64,
    /// How many claims have a copy, and the age of the oldest of their last ones.
    copied: usize,
    oldest_age_seconds: Option<i64>,
    /// How many have been read back without damage, and the longest time since then.
    read_back: usize,
    read_back_age_seconds: Option<i64>,
    /// The claims without a recent copy, as `NAMESPACE/NAME`.
    overdue: Vec<String>,
    /// The claims whose last copy has another moment than those of the other claims of their pod.
    separate: Vec<String>,
}

/// `version` is this program's.
pub async fn read(data_dir: &DataDir, options: &Options, version: &'static str) -> anyhow::Result<Report> {
    privileges::root()?;
    let report = examine(open(data_dir)?, options, &mut Checks::default()).await;
    Ok(Report { version, ..report })
}

/// Runs the checks of one scope in the process of the server.
pub async fn observe(data_dir: &DataDir, options: &Options, scope: Scope) -> anyhow::Result<Observation> {
    let machine = Machine { process: i32::try_from(std::process::id()).ok(), ..open(data_dir)? };
    let mut checks = Checks::of(scope);
    examine(machine, options, &mut checks).await;
    Ok(checks.observation)
}

fn open(data_dir: &DataDir) -> anyhow::Result<Machine> {
    Machine::open(data_dir)?.with_context(|| {
        let path = data_dir.path().display();
        format!("--data-dir {path} holds no cluster; `rudder doctor` checks a machine before its first start")
    })
}

/// The report takes the findings and the notes out of `checks`, and has no version yet.
async fn examine(machine: Machine, options: &Options, checks: &mut Checks) -> Report {
    let cluster = Cluster::read(&machine, options.timeout).await;
    // The failures of this node are shown from its files. They are problems by way of its Node, as those of any other.
    checks.findings.extend(full_disks::of_claims(&kubelet::inspect::claim_disks().await));
    machine.check(checks);
    cluster.check(&machine, checks);
    let asks_others = machine.role == Role::Server && checks.covers(Scope::Cluster);
    let asked = Vec::from_iter(cluster.servers.iter().filter(|server| server.is_own || asks_others));
    let pages = metrics::read(&asked, options.timeout).await;
    let metrics = pages.iter().find(|page| page.is_own).map(|page| page.text.as_str());
    let now = OffsetDateTime::now_utc().unix_timestamp();
    let refusals = metrics.map(|metrics| refusals::check(metrics, now, checks));
    #[cfg(feature = "embedded-store")]
    let backups = backups::check(&machine, &cluster.servers, &pages, options, checks).await;
    #[cfg(feature = "embedded-store")]
    let volumes = metrics.and_then(|metrics| check_volumes(metrics, &cluster, checks));
    #[cfg(not(feature = "embedded-store"))]
    let backups = None;
    #[cfg(not(feature = "embedded-store"))]
    let volumes = None;
    sites::check(&pages, now, checks);
    let certificates = check_certificates(&machine, checks);
    if machine.process.is_some() {
        checks.findings.extend(failures::of_this_machine());
    }
    let workloads = workloads::check(&cluster, &machine, options.timeout, checks).await;
    let mut findings = std::mem::take(&mut checks.findings);
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    Report {
        result: Severity::of(&findings),
        name: machine.name,
        role: machine.role,
        version: "",
        pid: machine.process,
        servers: cluster.servers,
        store: cluster.store,
        backups,
        volumes,
        refusals,
        certificates,
        nodes: cluster.nodes.and_then(Result::ok),
        workloads,
        findings,
        notes: std::mem::take(&mut checks.notes),
    }
}

#[cfg(feature = "embedded-store")]
fn check_volumes(metrics: &str, cluster: &Cluster, checks: &mut Checks) -> Option<Volumes> {
    let mut findings = Vec::new();
    let volumes = volumes::read(metrics, &mut findings)?;
    if let Some(Ok(nodes)) = &cluster.nodes {
        let lost = volumes::without_node(metrics, |name| nodes.items.iter().any(|node| node.name == name));
        volume_problems::add(checks, Check::VOLUME_NODES, Vec::from_iter(lost), true);
    }
    volume_problems::add(checks, Check::VOLUME_BACKUPS, findings, true);
    Some(volumes)
}

/// All findings are one problem, so that "expires soon" does not end when the certificate expires.
fn check_certificates(machine: &Machine, checks: &mut Checks) -> Vec<Certificate> {
    let mut findings = Vec::new();
    let certificates = certificates::read(machine, &mut findings);
    for finding in findings {
        checks.add(Check::CERTIFICATES, "", "", finding);
    }
    checks.complete(Check::CERTIFICATES);
    certificates
}
