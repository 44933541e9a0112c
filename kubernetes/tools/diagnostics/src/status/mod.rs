//! `rudder status`: the cluster as this machine sees it, on one screen. It changes nothing, and waits a bounded time.
//!
//! | module | job |
//! |---|---|
//! | [`screen`] | the text |
//! | [`cluster`] | asks the servers, and finds what is wrong with them |
//! | [`store`], [`nodes`], [`backups`], [`volumes`], [`certificates`], [`refusals`] | one part of the report each, with its findings |
//! | [`workloads`] | the problems that `rudder why` finds, and this node's DNS server |
//! | [`machine`] | this machine's role, process and credentials, from its data directory |

#[cfg(feature = "embedded-store")]
mod backups;
pub(crate) mod certificates;
pub(crate) mod cluster;
pub(crate) mod machine;
mod nodes;
mod refusals;
mod screen;
mod store;
#[cfg(feature = "embedded-store")]
mod volumes;
mod workloads;

use std::{path::PathBuf, time::Duration};

use anyhow::Context as _;
use cluster_config::data_dir::{DataDir, listing::Certificate};
use host::privileges;
use http::Method;
use serde::Serialize;
use time::OffsetDateTime;
use tokio::time::timeout;

pub use self::screen::render;
use self::{
    cluster::{Cluster, Health, Server},
    machine::{Machine, Role},
};
use crate::{
    failures,
    findings::{Finding, Severity},
    full_disks,
};

pub struct Options {
    /// How long a server or the store may take to answer.
    pub timeout: Duration,
    /// The server's `--backup-dir`.
    pub backup_dir: Option<PathBuf>,
    pub backup_s3_interval: Duration,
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
    let machine = Machine::open(data_dir)?.with_context(|| {
        let path = data_dir.path().display();
        format!("--data-dir {path} holds no cluster; `rudder doctor` checks a machine before its first start")
    })?;
    let cluster = Cluster::read(&machine, options.timeout).await;
    let mut findings = full_disks::of_claims(&kubelet::inspect::claim_disks().await);
    findings.extend(machine.findings());
    findings.extend(cluster.findings(&machine));
    let metrics = metrics(&cluster, options.timeout).await;
    let refusals = metrics.as_ref().map(|metrics| refusals::read(metrics, OffsetDateTime::now_utc().unix_timestamp()));
    findings.extend(refusals.iter().flatten().filter_map(refusals::Refusals::finding));
    #[cfg(feature = "embedded-store")]
    let (backups, volumes) = {
        let backups = backups::read(&machine, metrics.as_deref(), options, &mut findings).await;
        if let (Some(metrics), Some(Ok(nodes))) = (&metrics, &cluster.nodes) {
            findings.extend(volumes::without_node(metrics, |name| nodes.items.iter().any(|node| node.name == name)));
        }
        (backups, metrics.and_then(|metrics| volumes::read(&metrics, &mut findings)))
    };
    #[cfg(not(feature = "embedded-store"))]
    let (backups, volumes) = (None, None);
    let certificates = certificates::read(&machine, &mut findings);
    if machine.process.is_some() {
        findings.extend(failures::of_this_machine());
    }
    let workloads = workloads::check(&cluster, &machine, options.timeout, &mut findings).await;
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    Ok(Report {
        result: Severity::of(&findings),
        name: machine.name,
        role: machine.role,
        version,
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
    })
}

async fn metrics(cluster: &Cluster, limit: Duration) -> Option<String> {
    let own = cluster.servers.iter().find(|server| server.is_own && server.status == Health::Ready)?;
    let text = timeout(limit, own.client.as_ref()?.request_bytes(Method::GET, "/metrics", None)).await.ok()?.ok()?;
    String::from_utf8(text.to_vec()).ok()
}
