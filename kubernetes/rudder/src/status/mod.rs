//! `rudder status`: the cluster as this machine sees it, on one screen. It only reads, and each request has a timeout.
//!
//! | module | job |
//! |---|---|
//! | [`screen`] | the text |
//! | [`cluster`] | asks the servers, and finds what is wrong with them |
//! | [`store`], [`nodes`], [`backups`], [`certificates`] | one part of the report each, with its findings |
//! | [`machine`] | this machine's role, process and credentials, from its data directory |

#[cfg(feature = "embedded-store")]
mod backups;
pub mod certificates;
pub mod cluster;
pub mod machine;
mod nodes;
mod screen;
mod store;

use std::{path::PathBuf, time::Duration};

use anyhow::Context as _;
use clap::Args;
use serde::Serialize;

use self::{
    cluster::{Cluster, Server},
    machine::{Machine, Role},
};
use crate::{
    credentials::listing::Certificate,
    data_dir::DataDir,
    findings::{Finding, Output, Severity},
    options::{DataOptions, parse_duration},
    preflight,
};

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    data: DataOptions,

    #[command(flatten)]
    output: Output,

    /// How long a server or the store may take to answer.
    #[arg(long, default_value = "3s", value_parser = parse_timeout)]
    timeout: Duration,

    /// The server's directory of backups, which is read while it is stopped. [default: <data-dir>/backups]
    #[arg(long, env = "RUDDER_BACKUP_DIR")]
    backup_dir: Option<PathBuf>,

    /// How often the server uploads its backups to S3.
    #[arg(long, env = "RUDDER_BACKUP_S3_INTERVAL", default_value = "1m", value_parser = parse_duration)]
    backup_s3_interval: Duration,
}

fn parse_timeout(text: &str) -> Result<Duration, &'static str> {
    let range = Duration::from_millis(1)..=Duration::from_secs(3600);
    flags::duration(text).filter(|timeout| range.contains(timeout)).ok_or("between 1ms and 1h, as in 10s")
}

/// A part that this machine cannot know is `None`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    result: Severity,
    name: String,
    role: Role,
    version: &'static str,
    /// The process of `rudder`, unless it is stopped.
    pid: Option<i32>,
    servers: Vec<Server>,
    store: Option<store::Store>,
    backups: Option<Vec<Backup>>,
    certificates: Vec<Certificate>,
    nodes: Option<nodes::Nodes>,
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
}

pub async fn run(options: &Options) -> anyhow::Result<()> {
    preflight::root()?;
    let data_dir = DataDir::at(&options.data.data_dir);
    let machine = Machine::open(&data_dir)?.with_context(|| {
        let path = data_dir.path().display();
        format!("--data-dir {path} holds no cluster; `rudder doctor` checks a machine before its first start")
    })?;
    let cluster = Cluster::read(&machine, options.timeout).await;
    let mut findings = Vec::from_iter(machine.finding());
    findings.extend(cluster.findings(&machine));
    #[cfg(feature = "embedded-store")]
    let backups = backups::read(&machine, &cluster, options, &mut findings).await;
    #[cfg(not(feature = "embedded-store"))]
    let backups = None;
    let certificates = certificates::read(&machine, &mut findings);
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let report = Report {
        result: Severity::of(&findings),
        name: machine.name,
        role: machine.role,
        version: &crate::version::WITH_KUBERNETES,
        pid: machine.process,
        servers: cluster.servers,
        store: cluster.store,
        backups,
        certificates,
        nodes: cluster.nodes.and_then(Result::ok),
        findings,
    };
    options.output.finish(&report, screen::render, report.result)
}
