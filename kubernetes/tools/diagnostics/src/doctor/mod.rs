//! `rudder doctor`: checks a machine before or after the start. It changes nothing, and contacts only the cluster,
//! and a backup target that has no passphrase.
//!
//! [`setup`] works out what `rudder` or `rudder join` would run with. Then the checks of [`CHECKS`] run side by side.
//!
//! | module | checks |
//! |---|---|
//! | [`servers`] | the other servers, the clock and the certificates |
//! | [`firewall`], [`ports`], [`ranges`], [`mtu`], [`resolver`] | the network. [`openings`] words a firewall's cure |
//! | [`pod_network`] | connections to the pods of other nodes |
//! | [`runtime`] | the container runtime and its CNI plugins. [`containerd_config`] words its cures |
//! | [`kernel`], [`disk`] | cgroups, modules and sysctls; space, inodes and sync latency |

mod containerd_config;
mod disk;
mod firewall;
mod kernel;
mod mtu;
mod openings;
mod pod_network;
mod ports;
mod ranges;
mod resolver;
mod runtime;
mod servers;
mod setup;

use std::{sync::Arc, time::Duration};

use cluster_config::options::JoinOptions;
use futures::future::join_all;
use host::privileges;
use serde::Serialize;
use tokio::{runtime::Handle, task::spawn_blocking, time::timeout};

use self::setup::Setup;
use crate::{
    failures,
    findings::{self, Finding, Severity, printable},
    status::machine::Role,
};

/// A check may block, since each has a thread of its own.
type Check = fn(&Setup) -> anyhow::Result<Outcome>;

const CHECKS: [(&str, Check); 16] = [
    ("settings", setup::check),
    ("servers", servers::check),
    ("firewall", firewall::check),
    ("ports", ports::check),
    ("ranges", ranges::check),
    ("mtu", mtu::check),
    ("pod-network", pod_network::check),
    ("resolver", resolver::check),
    ("runtime", runtime::check),
    ("cni", runtime::check_cni),
    ("cgroups", kernel::check_cgroups),
    ("kernel", kernel::check),
    ("clock", servers::check_clock),
    ("certificates", servers::check_certificates),
    ("disk", disk::check),
    ("parts", check_parts),
];

const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a server or the container runtime may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize)]
struct Outcome {
    result: Severity,
    /// What the check has seen, or why it was skipped.
    summary: String,
    findings: Vec<Finding>,
}

impl Outcome {
    fn new(summary: impl Into<String>, findings: Vec<Finding>) -> Self {
        Self { result: Severity::of(&findings), summary: summary.into(), findings }
    }

    fn skipped(reason: &str) -> Self {
        Self { result: Severity::Skipped, summary: reason.into(), findings: Vec::new() }
    }
}

#[derive(Serialize)]
struct Checked {
    name: &'static str,
    #[serde(flatten)]
    outcome: Outcome,
}

#[derive(Serialize)]
pub struct Report {
    pub result: Severity,
    name: String,
    role: Role,
    /// The process of `rudder`, if it runs.
    pid: Option<i32>,
    checks: Vec<Checked>,
}

/// Runs all checks for a machine with these flags. Their server is empty unless it is to join.
pub async fn examine(options: JoinOptions) -> anyhow::Result<Report> {
    privileges::root()?;
    let setup = Arc::new(Setup::read(options).await?);
    let checks = join_all(CHECKS.map(|(name, check)| run_check(name, check, setup.clone()))).await;
    let result = Severity::of(checks.iter().flat_map(|checked| &checked.outcome.findings));
    Ok(Report { result, name: setup.name.clone(), role: setup.role, pid: setup.process, checks })
}

/// A check that fails or hangs is a finding, so that it does not pass for a healthy machine.
async fn run_check(name: &'static str, check: Check, setup: Arc<Setup>) -> Checked {
    let ended = timeout(CHECK_TIMEOUT, spawn_blocking(move || check(&setup))).await;
    let ended = ended.map_err(|_| anyhow::anyhow!("no result within {CHECK_TIMEOUT:?}"));
    let outcome = ended.and_then(|joined| joined?).unwrap_or_else(|error| {
        let cure = "remove that cause, and run `rudder doctor` again";
        Outcome::new("not checked", vec![Finding::warning(format!("could not be checked: {error:#}"), cure)])
    });
    Checked { name, outcome }
}

/// Only the running `rudder` knows what it keeps retrying.
fn check_parts(setup: &Setup) -> anyhow::Result<Outcome> {
    Ok(match setup.process {
        Some(_) => {
            let findings = failures::of_this_machine();
            Outcome::new(findings::count(findings.len(), "lasting failure"), findings)
        }
        None => Outcome::skipped("rudder is not running"),
    })
}

/// Awaits a future on a check's thread.
fn wait<T>(future: impl Future<Output = T>) -> T {
    Handle::current().block_on(future)
}

pub fn render(report: &Report) -> String {
    let mut text = String::new();
    for Checked { name, outcome } in &report.checks {
        let head = |severity: Severity| format!("{:9}{name:14}", severity.label());
        if outcome.findings.is_empty() {
            text += &format!("{}{}\n", head(outcome.result), printable(&outcome.summary));
        }
        text.extend(outcome.findings.iter().map(|finding| finding.render(&head(finding.severity))));
    }
    format!("{text}\n{}", findings::tally(report.checks.iter().flat_map(|checked| &checked.outcome.findings)))
}
