//! A whole control plane under load: `rudder` beside upstream's parts on etcd.
//!
//! | module | holds |
//! |---|---|
//! | [`systems`] | the run of each system, and the report |
//! | [`scenario`] | fill, churn, restart, idle watches, overload and leak; the production load |
//! | [`kubelet`], [`workload`], [`template`] | a simulated node; the objects that fill the cluster |
//! | [`kwok`] | nodes that kwok simulates instead |
//! | [`ledger`], [`slo`] | what became of pods and nodes; latencies and their objectives |
//! | [`reflector`], [`client`], [`message`], [`metrics`] | an API client that behaves like client-go |
//! | [`control_plane`], [`authority`] | the servers and their keys |
//! | [`turns`] | how clients are spread over the servers |
//! | [`sandbox`], [`network`] | the test machine that they run in |
//!
//! The whole load runs on one thread, and decodes only the fields that it needs.

mod authority;
mod client;
mod control_plane;
mod kubelet;
mod kwok;
mod ledger;
mod message;
mod metrics;
mod network;
mod reflector;
mod sandbox;
mod scenario;
mod slo;
mod systems;
mod template;
mod turns;
mod workload;

use std::{
    cell::RefCell,
    fs,
    net::Ipv4Addr,
    path::PathBuf,
    rc::Rc,
    time::{Duration, Instant},
};

use anyhow::ensure;
use clap::{Args, ValueEnum};

use self::{
    client::Client,
    control_plane::Settings,
    scenario::{Cluster, Offer, leak, production},
    systems::{Plan, Systems},
    turns::Turns,
    workload::Size,
};
use crate::{positive, seconds};

const TIMEOUT: Duration = Duration::from_secs(900);
const DAY: Duration = Duration::from_secs(86_400);

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    systems: Systems,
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
    /// A directory with the program `kwok` and its `stage-fast.yaml`. kwok then simulates the nodes.
    #[arg(long, value_parser = kwok_directory, conflicts_with_all = ["quiet_nodes", "no_watch_list", "servers"])]
    kwok: Option<PathBuf>,
    /// What the clients create in overload.
    #[arg(long, default_value = "pods")]
    offer: Offer,
    /// Pods that are deleted and replaced in leak.
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u32).range(i64::from(leak::LIVES_MIN)..))]
    lives: u32,
    /// The least rest before each sample of leak, seconds. The server keeps events for watches for 60 s.
    #[arg(long, default_value = "70", value_parser = period)]
    leak_rest: Duration,
}

#[derive(Args)]
pub struct ProductionOptions {
    #[command(flatten)]
    systems: Systems,
    /// Deployments of 10 pods. For each there are 4 Jobs, 5 Secrets and a custom resource.
    #[arg(long, default_value_t = 150, value_parser = clap::value_parser!(u32).range(1..=i64::from(production::APPS_MAX)))]
    apps: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scenario {
    Churn,
    Restart,
    Watches,
    Overload,
    Leak,
}

fn period(text: &str) -> Result<Duration, String> {
    let range = Duration::from_secs(1)..=DAY;
    Some(seconds(text)?).filter(|period| range.contains(period)).ok_or("1 to 86400 seconds are possible".into())
}

fn kwok_directory(text: &str) -> Result<PathBuf, String> {
    let directory = fs::canonicalize(text).map_err(|error| error.to_string())?;
    match kwok::FILES.iter().find(|name| !directory.join(name).is_file()) {
        Some(name) => Err(format!("it has no file {name}")),
        None => Ok(directory),
    }
}

/// What the simulated nodes and the scenarios share.
struct Load {
    authority: authority::Authority,
    /// The addresses of the API servers.
    servers: Turns<Ipv4Addr>,
    recorder: Rc<slo::Recorder>,
    reflectors: Rc<reflector::Reflectors>,
    ledger: RefCell<ledger::Ledger>,
    has_quiet_nodes: bool,
}

impl Load {
    /// A client that stays with one server until that fails, as a worker does. Workers choose at random. Here the
    /// servers take turns, so that their shares are the same in every run.
    fn client(&self, user: &str, group: &str, user_agent: &'static str) -> anyhow::Result<Rc<Client>> {
        let servers = self.servers.clone();
        self.servers.advance();
        Ok(Rc::new(Client::new(self.authority.client(user, group)?, servers, user_agent, self.recorder.clone())))
    }

    fn pod_is_bound(&self, pod: Rc<str>) {
        if let Some(ticket) = self.ledger.borrow_mut().pod_is_bound(pod) {
            self.recorder.end(ticket, true, Instant::now());
        }
    }

    fn pod_has_started(&self, pod: Rc<str>) {
        if let Some(ticket) = self.ledger.borrow_mut().pod_has_started(pod) {
            self.recorder.end(ticket, true, Instant::now());
        }
    }
}

/// Must be called while the process has one thread.
pub fn run(options: &Options) -> anyhow::Result<()> {
    let plan = plan(options)?;
    options.systems.run(&plan, async |cluster: &Cluster| {
        if plan.size.pods > 0 {
            cluster.fill(options.rest, options.kwok.as_deref()).await?;
        }
        for scenario in &options.scenarios {
            match scenario {
                Scenario::Churn => cluster.churn(options.churn, options.duration).await?,
                Scenario::Restart => cluster.restart(options.churn, options.duration).await?,
                Scenario::Watches => cluster.idle_watches(options.watches, options.duration).await?,
                Scenario::Overload => cluster.overload(options.offer, options.duration).await?,
                Scenario::Leak => cluster.leak(options.lives, options.leak_rest).await?,
            }
        }
        Ok(())
    })
}

fn plan(options: &Options) -> anyhow::Result<Plan> {
    let size = options.size.size()?;
    let Size { nodes, pods, deployments, services, namespaces, .. } = size;
    let needs_pods = options.scenarios.iter().any(|scenario| *scenario != Scenario::Watches);
    ensure!(pods > 0 || !needs_pods, "--scenarios: churn, restart, overload and leak need pods");
    let is_overload_last = !options.scenarios.iter().rev().skip(1).any(|scenario| *scenario == Scenario::Overload);
    ensure!(is_overload_last, "--scenarios: overload must be the last, because its pods go on starting");
    let has_overload = options.scenarios.contains(&Scenario::Overload);
    ensure!(options.kwok.is_none() || !has_overload, "--scenarios: overload measures requests that kwok would make");
    let has_leak = options.scenarios.contains(&Scenario::Leak);
    if has_leak {
        let lives = options.lives;
        ensure!(options.systems.upstream.is_none(), "--scenarios: leak reads metrics that upstream does not have");
        ensure!(lives / 5 >= pods, "--lives {lives}: the first fifth must be at least the cluster's {pods} pods");
    }
    let objects = if size.has_small_objects { "small pods" } else { "pods of production size" };
    let quiet = if options.quiet_nodes { " quiet" } else { "" };
    let by_kwok = if options.kwok.is_some() { " of kwok" } else { "" };
    Ok(Plan {
        settings: if has_leak { leak::SETTINGS } else { Settings::default() },
        size,
        uses_watch_list: !options.no_watch_list,
        has_quiet_nodes: options.quiet_nodes,
        timeout: if has_leak { DAY } else { TIMEOUT },
        title: "Cluster",
        load: format!(
            "{nodes}{quiet} nodes{by_kwok}, {pods} {objects}, {deployments} Deployments, {services} Services, \
             {namespaces} namespaces"
        ),
    })
}

/// Must be called while the process has one thread.
pub fn run_production(options: &ProductionOptions) -> anyhow::Result<()> {
    let plan = Plan {
        settings: production::SETTINGS,
        timeout: TIMEOUT,
        title: "Objects of production size",
        load: format!("{} Deployments with their Jobs, Secrets and custom resources", options.apps),
        ..Plan::default()
    };
    options.systems.run(&plan, async |cluster: &Cluster| cluster.production(options.apps).await)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::{Cli, Command};

    fn plan_of(flags: &str) -> anyhow::Result<Plan> {
        let line = format!("pintle-bench cluster --rudder / {flags}");
        let Command::Cluster(options) = Cli::try_parse_from(line.split_whitespace())?.command else { unreachable!() };
        plan(&options)
    }

    #[test]
    fn only_leak_changes_the_servers_settings_and_the_timeout() {
        let summary = |flags| plan_of(flags).map(|plan| (plan.settings.api_server.len(), plan.timeout)).unwrap();
        assert_eq!(summary("--servers 3 --scenarios churn"), (0, TIMEOUT));
        assert_eq!(summary("--scenarios leak"), (2, DAY));
    }

    #[test]
    fn a_leak_run_that_could_show_nothing_is_refused() {
        for (flags, cause) in
            [("--lives 14999", "3000 pods"), ("--nodes 0", "need pods"), ("--upstream / --etcd /", "upstream")]
        {
            let error = plan_of(&format!("--scenarios leak {flags}")).err().expect(flags);
            assert!(error.to_string().contains(cause), "{error}");
        }
    }
}
