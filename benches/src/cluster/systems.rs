//! Runs the same scenarios on Rudder and on upstream's parts in turn, and prints their figures side by side.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, anyhow, ensure};
use clap::{ArgGroup, Args};
use tokio::{
    runtime::Runtime,
    task::LocalSet,
    time::{Instant, sleep_until, timeout_at},
};

use super::{
    control_plane::{ControlPlane, Settings},
    network::SERVER_NAMES,
    period, sandbox,
    scenario::{Cluster, Figures},
    workload::Size,
};
use crate::report;

#[derive(Args)]
#[command(group(ArgGroup::new("systems").required(true).multiple(true).args(["rudder", "upstream"])))]
pub struct Systems {
    #[arg(long, value_parser = existing)]
    rudder: Option<PathBuf>,
    /// A further argument for `rudder`. May be repeated.
    #[arg(long, allow_hyphen_values = true)]
    rudder_arg: Vec<String>,
    /// The number of Rudder's servers. Nodes and clients are spread over them.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=SERVER_NAMES.len() as i64))]
    servers: u8,
    /// A directory with kube-apiserver, kube-controller-manager and kube-scheduler.
    #[arg(long, requires = "etcd", value_parser = existing)]
    pub upstream: Option<PathBuf>,
    #[arg(long, value_parser = existing)]
    etcd: Option<PathBuf>,
    /// The time after which a system's run fails, seconds. [default: 900, or a day with the scenario leak]
    #[arg(long, value_parser = period)]
    timeout: Option<Duration>,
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

/// The cluster that a command needs.
#[derive(Default)]
pub struct Plan {
    pub settings: Settings,
    pub size: Size,
    pub uses_watch_list: bool,
    pub has_quiet_nodes: bool,
    /// Applies without `--timeout`.
    pub timeout: Duration,
    /// The report's heading, and its line about the load.
    pub title: &'static str,
    pub load: String,
}

fn existing(path: &str) -> std::io::Result<PathBuf> {
    fs::canonicalize(path)
}

fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

impl Systems {
    /// Must be called while the process has one thread.
    pub fn run(&self, plan: &Plan, scenarios: impl AsyncFn(&Cluster) -> anyhow::Result<()>) -> anyhow::Result<()> {
        ensure!(self.servers == 1 || self.upstream.is_none(), "--servers: upstream runs only as one server");
        if let Some(work) = &self.inside {
            return sandbox::enter(work, || self.compare(plan, work, scenarios));
        }
        fs::create_dir_all(&self.dir).with_context(|| format!("--dir {}", self.dir.display()))?;
        let parent = fs::canonicalize(&self.dir)?;
        let work = tempfile::Builder::new().prefix("cluster-").disable_cleanup(self.keep).tempdir_in(parent)?;
        eprintln!("data and logs: {}", work.path().display());
        runtime()?.block_on(sandbox::run_again(work.path()))
    }

    /// Prints what was measured, also of a run that has failed.
    fn compare(
        &self,
        plan: &Plan,
        work: &Path,
        scenarios: impl AsyncFn(&Cluster) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let directory = |name: &str| fs::create_dir(work.join(name)).map(|()| work.join(name));
        let mut systems = Vec::new();
        if let Some(rudder) = &self.rudder {
            let dir = directory("rudder")?;
            let servers = ControlPlane::rudder(&dir, rudder, self.servers.into(), plan.settings, &self.rudder_arg)?;
            systems.push(("Rudder", servers));
        }
        if let (Some(binaries), Some(etcd)) = (&self.upstream, &self.etcd) {
            systems.push(("upstream", ControlPlane::upstream(&directory("upstream")?, binaries, etcd, plan.settings)?));
        }
        let mut columns = Vec::new();
        let mut result = Ok(());
        for (name, servers) in systems {
            eprintln!("{name}:");
            let mut figures = Figures::new();
            // The nodes end with the set of their tasks.
            let measured = LocalSet::new().block_on(&runtime()?, self.measure(plan, servers, &scenarios, &mut figures));
            result = result.and(measured.context(name));
            columns.push((name, figures));
        }
        let servers = if self.servers > 1 { format!(" as {} servers", self.servers) } else { String::new() };
        println!(
            "### {}, {}\n\n{}- load: {}; on the same machine{servers}\n\n{}",
            plan.title,
            report::today(),
            report::machine(work),
            plan.load,
            table(&columns),
        );
        result
    }

    async fn measure(
        &self,
        plan: &Plan,
        servers: ControlPlane,
        scenarios: &impl AsyncFn(&Cluster) -> anyhow::Result<()>,
        figures: &mut Figures,
    ) -> anyhow::Result<()> {
        let timeout = self.timeout.unwrap_or(plan.timeout);
        let deadline = Instant::now() + timeout;
        let late = || anyhow!("not finished after --timeout {} s", timeout.as_secs());
        let cluster = Cluster::start(servers, plan.size, plan.uses_watch_list, plan.has_quiet_nodes);
        let cluster = timeout_at(deadline, cluster).await.map_err(|_| late())??;
        let scenarios = async {
            cluster.finish_start().await?;
            scenarios(&cluster).await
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
