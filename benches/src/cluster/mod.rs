//! A whole control plane under simulated nodes: one `rudder` beside upstream's parts on etcd.
//!
//! | module | holds |
//! |---|---|
//! | [`scenario`] | fill, churn, restart, idle watches and overload |
//! | [`kubelet`], [`workload`], [`template`] | a simulated node; the objects that fill the cluster |
//! | [`ledger`], [`slo`] | what became of pods and nodes; latencies and their objectives |
//! | [`reflector`], [`client`], [`message`] | an API client that behaves like client-go |
//! | [`control_plane`], [`authority`], [`sandbox`] | the servers, their keys, and the test machine that they run in |
//!
//! The whole load runs on one thread, and decodes only the fields that it needs.

mod authority;
mod client;
mod control_plane;
mod kubelet;
mod ledger;
mod message;
mod reflector;
mod sandbox;
mod scenario;
mod slo;
mod template;
mod workload;

use std::{
    cell::RefCell,
    fs,
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

use anyhow::{Context as _, anyhow, ensure};
use clap::{ArgGroup, Args, ValueEnum};
use tokio::{
    runtime::Runtime,
    task::LocalSet,
    time::{Instant, sleep_until, timeout_at},
};

use self::{
    control_plane::ControlPlane,
    scenario::{Cluster, Figures, Offer},
    workload::Size,
};
use crate::{positive, report, seconds};

#[derive(Args)]
#[command(group(ArgGroup::new("systems").required(true).multiple(true).args(["rudder", "upstream"])))]
pub struct Options {
    #[arg(long, value_parser = existing)]
    rudder: Option<PathBuf>,
    /// A further argument for `rudder`. May be repeated.
    #[arg(long, allow_hyphen_values = true)]
    rudder_arg: Vec<String>,
    /// A directory with kube-apiserver, kube-controller-manager and kube-scheduler.
    #[arg(long, requires = "etcd", value_parser = existing)]
    upstream: Option<PathBuf>,
    #[arg(long, value_parser = existing)]
    etcd: Option<PathBuf>,
    #[command(flatten)]
    size: workload::SizeOptions,
    /// What follows the fill, in this order.
    #[arg(long, value_delimiter = ',')]
    scenarios: Vec<Scenario>,
    /// How long the full cluster is measured at rest, seconds.
    #[arg(long, default_value = "10", value_parser = period)]
    rest: Duration,
    /// Pods that are deleted and replaced each second, in churn and restart.
    #[arg(long, default_value = "20", value_parser = positive)]
    churn: f64,
    /// How long each scenario is measured, seconds. Nodes are marked not ready only 50 s after a restart.
    #[arg(long, default_value = "60", value_parser = period)]
    duration: Duration,
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..))]
    watches: u32,
    /// The nodes list before they watch, as kubelets before 1.35 do.
    #[arg(long)]
    no_watch_list: bool,
    /// The nodes send no Events, and do not watch Services and EndpointSlices.
    #[arg(long)]
    quiet_nodes: bool,
    /// What the clients create in overload.
    #[arg(long, default_value = "pods")]
    offer: Offer,
    /// The time after which a system's run fails, seconds.
    #[arg(long, default_value = "900", value_parser = period)]
    timeout: Duration,
    /// Where the directory for the servers' data and logs is made.
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
    /// Does not remove that directory.
    #[arg(long)]
    keep: bool,
    /// That directory, in the process that runs in the sandbox.
    #[arg(long, hide = true)]
    inside: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scenario {
    Churn,
    Restart,
    Watches,
    Overload,
}

fn existing(path: &str) -> std::io::Result<PathBuf> {
    fs::canonicalize(path)
}

fn period(text: &str) -> Result<Duration, String> {
    let range = Duration::from_secs(1)..=Duration::from_secs(86_400);
    Some(seconds(text)?).filter(|period| range.contains(period)).ok_or("1 to 86400 seconds are possible".into())
}

/// What the simulated nodes and the scenarios share.
struct Load {
    authority: authority::Authority,
    recorder: Rc<slo::Recorder>,
    reflectors: Rc<reflector::Reflectors>,
    ledger: RefCell<ledger::Ledger>,
    has_quiet_nodes: bool,
}

fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Must be called while the process has one thread.
pub fn run(options: &Options) -> anyhow::Result<()> {
    let size = options.size.size()?;
    let needs_pods = options.scenarios.iter().any(|scenario| *scenario != Scenario::Watches);
    ensure!(size.pods > 0 || !needs_pods, "--scenarios: churn, restart and overload need pods");
    let is_overload_last = !options.scenarios.iter().rev().skip(1).any(|scenario| *scenario == Scenario::Overload);
    ensure!(is_overload_last, "--scenarios: overload must be the last, because its pods go on starting");
    if let Some(work) = &options.inside {
        return sandbox::enter(work, || compare(options, size, work));
    }
    fs::create_dir_all(&options.dir).with_context(|| format!("--dir {}", options.dir.display()))?;
    let parent = fs::canonicalize(&options.dir)?;
    let work = tempfile::Builder::new().prefix("cluster-").disable_cleanup(options.keep).tempdir_in(parent)?;
    eprintln!("data and logs: {}", work.path().display());
    runtime()?.block_on(sandbox::run_again(work.path()))
}

/// Prints what was measured, also of a run that has failed.
fn compare(options: &Options, size: Size, work: &Path) -> anyhow::Result<()> {
    let directory = |name: &str| fs::create_dir(work.join(name)).map(|()| work.join(name));
    let mut systems = Vec::new();
    if let Some(rudder) = &options.rudder {
        systems.push(("Rudder", ControlPlane::rudder(&directory("rudder")?, rudder, &options.rudder_arg)?));
    }
    if let (Some(binaries), Some(etcd)) = (&options.upstream, &options.etcd) {
        systems.push(("upstream", ControlPlane::upstream(&directory("upstream")?, binaries, etcd)?));
    }
    let mut columns = Vec::new();
    let mut result = Ok(());
    for (name, servers) in systems {
        eprintln!("{name}:");
        let mut figures = Figures::new();
        // The nodes end with the set of their tasks.
        let measured = LocalSet::new().block_on(&runtime()?, measure(options, size, servers, &mut figures));
        result = result.and(measured.context(name));
        columns.push((name, figures));
    }
    let Size { nodes, pods, deployments, services, namespaces, .. } = size;
    let objects = if size.has_small_objects { "small pods" } else { "pods of production size" };
    let quiet = if options.quiet_nodes { " quiet" } else { "" };
    println!(
        "### Cluster, {}\n\n{}- load: {nodes}{quiet} nodes, {pods} {objects}, {deployments} Deployments, \
         {services} Services, {namespaces} namespaces; on the same machine\n\n{}",
        report::today(),
        report::machine(work),
        table(&columns),
    );
    result
}

async fn measure(options: &Options, size: Size, servers: ControlPlane, figures: &mut Figures) -> anyhow::Result<()> {
    let deadline = Instant::now() + options.timeout;
    let late = || anyhow!("not finished after --timeout {} s", options.timeout.as_secs());
    let cluster = Cluster::start(servers, size, !options.no_watch_list, options.quiet_nodes);
    let cluster = timeout_at(deadline, cluster).await.map_err(|_| late())??;
    let scenarios = async {
        cluster.finish_start().await?;
        if size.pods > 0 {
            cluster.fill(options.rest).await?;
        }
        for scenario in &options.scenarios {
            match scenario {
                Scenario::Churn => cluster.churn(options.churn, options.duration).await?,
                Scenario::Restart => cluster.restart(options.churn, options.duration).await?,
                Scenario::Watches => cluster.idle_watches(options.watches, options.duration).await?,
                Scenario::Overload => cluster.overload(options.offer, options.duration).await?,
            }
        }
        Ok(())
    };
    let result = tokio::select! {
        result = scenarios => result,
        result = cluster.monitor() => result,
        () = sleep_until(deadline) => Err(late()),
    };
    cluster.print_errors();
    *figures = cluster.figures.take();
    result
}

/// A column for each system, and with two of them the ratio of the first to the second.
fn table(columns: &[(&str, Figures)]) -> String {
    let mut header: Vec<&str> = columns.iter().map(|(system, _)| *system).collect();
    header.extend((columns.len() == 2).then_some("ratio"));
    let mut text = format!("| | {} |\n|---|{}\n", header.join(" | "), "---:|".repeat(header.len()));
    let mut names: Vec<&str> = Vec::new();
    for (name, _) in columns.iter().flat_map(|(_, figures)| figures) {
        if !names.contains(&name.as_str()) {
            names.push(name);
        }
    }
    for name in names {
        let value = |(_, figures): &(&str, Figures)| figures.iter().find(|row| row.0 == name).map(|row| row.1);
        let mut values: Vec<Option<f64>> = columns.iter().map(value).collect();
        if let [ours, theirs] = values[..] {
            values.push(ours.zip(theirs.filter(|theirs| theirs.is_normal())).map(|(ours, theirs)| ours / theirs));
        }
        let cells: Vec<String> = values.iter().map(|value| value.map(report::number).unwrap_or_default()).collect();
        text += &format!("| {name} | {} |\n", cells.join(" | "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_needs_both_figures() {
        let figures = |rows: &[(&str, f64)]| rows.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
        let columns =
            [("a", figures(&[("rate", 300.0), ("lost", 0.0)])), ("b", figures(&[("rate", 100.0), ("etcd", 2.0)]))];
        let expected = "| | a | b | ratio |\n|---|---:|---:|---:|\n| rate | 300 | 100 | 3.00 |\n\
                        | lost | 0.000 |  |  |\n| etcd |  | 2.00 |  |\n";
        assert_eq!(table(&columns), expected);
    }
}
