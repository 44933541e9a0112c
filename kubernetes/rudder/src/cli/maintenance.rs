//! `rudder upgrade` and `rudder reboot`. They begin a maintenance, and show its progress. The servers do the rest.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use api_client::{Client, Selection};
use api_types::{
    core::{Node, PersistentVolume, Pod},
    policy::PodDisruptionBudget,
};
use clap::Args;
use cluster_config::{
    data_dir::DataDir,
    options::{DataOptions, parse_duration},
};
use diagnostics::findings::Severity;
use maintenance::{
    controller::read_machines,
    downtime,
    object::{Maintenance, Phase, Progress, Spec, Step},
    request::{self, Machine, Role},
    transfer::{self, Source},
};
use terminal::{confirm, progress, table};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::status::Checks;

/// A watch would end with each restart of this server, and one that hangs would never say so.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
#[group(skip)]
struct Common {
    /// Prints the plan, and changes nothing.
    #[arg(long)]
    dry_run: bool,

    /// Does not ask for confirmation.
    #[arg(long, short)]
    yes: bool,

    /// Stops the running upgrade or reboot. A machine that is restarting finishes that.
    #[arg(long, conflicts_with = "dry_run")]
    cancel: bool,
}

#[derive(Debug, Args)]
#[group(skip)]
pub struct UpgradeOptions {
    /// A package or an archive, a directory with them, or a URL that ends with #sha256=CHECKSUM. Without any, it shows
    /// the progress of the last upgrade or reboot.
    #[arg(value_name = "PACKAGE", conflicts_with = "cancel")]
    packages: Vec<String>,

    /// How many workers are upgraded at once. Servers and the workers of the Ingress go one at a time.
    #[arg(long, default_value_t = 3, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    batch: u16,

    /// How long a machine's new program may take to become ready, before the machine goes back.
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = parse_timeout)]
    timeout: Duration,

    /// Goes on although `rudder status` finds problems, and leaves out the machines that are not ready.
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    checks: Checks,

    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
#[group(skip)]
pub struct RebootOptions {
    /// The machines to reboot. [default: those that have /run/reboot-required]
    #[arg(value_name = "NODE", conflicts_with = "cancel")]
    nodes: Vec<String>,

    #[command(flatten)]
    data: DataOptions,

    #[command(flatten)]
    common: Common,
}

fn parse_timeout(text: &str) -> Result<Duration, &'static str> {
    let is_valid = |limit: &Duration| (10..=86_400).contains(&limit.as_secs());
    parse_duration(text).ok().filter(is_valid).ok_or("between 10s and 1d, as in 10m")
}

struct Cluster {
    data_dir: DataDir,
    client: Client,
    last: Option<Maintenance>,
    nodes: Vec<Node>,
    machines: Vec<Machine>,
}

fn connect(data_dir: &DataDir) -> anyhow::Result<Client> {
    let client = Client::from_kubeconfig(&data_dir.admin_conf()).context("this runs as root on a server")?;
    Ok(client.with_user_agent("rudder-maintenance"))
}

impl Cluster {
    /// Fails while a maintenance runs.
    async fn read(data_dir: DataDir) -> anyhow::Result<Self> {
        let client = connect(&data_dir)?;
        let last = Maintenance::read(&client).await.context("the API server does not answer")?;
        if let Some(running) = last.as_ref().filter(|last| last.is_running()) {
            let action = running.spec.action();
            bail!("the {action} is still running. `rudder upgrade` shows its progress, and --cancel stops it");
        }
        let nodes = client.api::<Node>().list(&Selection::all()).await?;
        let (machines, _) = read_machines(&data_dir, &nodes).await?;
        Ok(Self { data_dir, client, last, nodes, machines })
    }

    fn machine(&self, name: &str) -> anyhow::Result<&Machine> {
        self.machines.iter().find(|machine| machine.name == name).with_context(|| format!("there is no node {name:?}"))
    }

    fn print_plan(&self, spec: &Spec, server_outage: &str) -> anyhow::Result<()> {
        let mut rows = Vec::new();
        for (batch, number) in spec.batches.iter().zip(1..) {
            for target in batch {
                let machine = self.machine(&target.name)?;
                let role = if machine.role == Role::Server { "server" } else { "worker" };
                let version = machine.report.as_ref().map(|report| report.version.clone()).unwrap_or_default();
                rows.push([format!("{number}"), target.name.clone(), role.into(), version]);
            }
        }
        table::print(["STEP", "MACHINE", "ROLE", "VERSION"], &rows);
        let servers = self.machines.iter().filter(|machine| machine.role == Role::Server).count();
        if servers < 3 && rows.iter().any(|[_, _, role, _]| role == "server") {
            println!("With fewer than three servers, the API is down while {server_outage}.");
        }
        Ok(())
    }

    async fn begin(&self, spec: &Spec) -> anyhow::Result<()> {
        Maintenance::begin(&self.client.clone().with_retries(), spec, self.last.as_ref()).await
    }
}

pub async fn upgrade(options: UpgradeOptions, stop: CancellationToken) -> anyhow::Result<()> {
    let UpgradeOptions { packages, batch, timeout, force, checks, common } = options;
    let data_dir = checks.data_dir();
    if common.cancel {
        return cancel(&data_dir, &stop).await;
    } else if packages.is_empty() {
        return follow(&data_dir, &stop).await;
    }
    let sources = packages.iter().map(|package| Source::parse(package)).collect::<anyhow::Result<Vec<_>>>()?;
    let sources = Vec::from_iter(sources.into_iter().flatten());
    let names = Vec::from_iter(sources.iter().map(|source| &source.name));
    let cluster = Cluster::read(data_dir).await?;
    let report = checks.read(REQUEST_TIMEOUT).await?;
    if report.result > Severity::Ok {
        print!("{}", diagnostics::status::render(&report));
        ensure!(force, "the cluster has problems. Fix them first, or go on with --force");
    }
    let (machines, absent): (Vec<_>, Vec<_>) = cluster.machines.iter().cloned().partition(|it| it.is_ready || !force);
    let mut spec = request::upgrade(&machines, &names, batch.into(), &cluster.data_dir.node_name(None)?)?;
    spec.upgrade.iter_mut().for_each(|upgrade| upgrade.timeout_seconds = timeout.as_secs());
    println!("The {} takes these steps. Containers keep running.", spec.action());
    cluster.print_plan(&spec, "a server restarts")?;
    for machine in absent {
        println!("WARNING: {} is not ready, and is left out. Run this again when it is back.", machine.name);
    }
    let used = machines.iter().map(|machine| machine.choose(&names)).collect::<anyhow::Result<BTreeSet<_>>>()?;
    let used = Vec::from_iter(used.into_iter().map(|index| &sources[index]));
    if common.dry_run {
        for source in used {
            source.verify().await.with_context(|| source.to_string())?;
        }
        return Ok(());
    } else if !common.yes {
        confirm::ask("Each machine restarts Rudder twice.", &stop).await?;
    }
    let begin = async {
        let _copying = progress::Step::begin("Copying the packages to this server");
        let staged = stop.run_until_cancelled(transfer::stage(&cluster.data_dir, &mut spec, &used)).await;
        staged.context("interrupted")??;
        cluster.begin(&spec).await
    };
    begin.await.inspect_err(|_| transfer::discard(&cluster.data_dir, &spec))?;
    follow(&cluster.data_dir, &stop).await
}

pub async fn reboot(options: RebootOptions, stop: CancellationToken) -> anyhow::Result<()> {
    let RebootOptions { nodes, data, common } = options;
    let data_dir = DataDir::at(&data.data_dir);
    if common.cancel {
        return cancel(&data_dir, &stop).await;
    }
    let cluster = Cluster::read(data_dir).await?;
    let named = nodes.iter().map(|name| cluster.machine(name.strip_prefix("node/").unwrap_or(name)));
    let mut machines = named.collect::<anyhow::Result<Vec<_>>>()?;
    if nodes.is_empty() {
        for unknown in cluster.machines.iter().filter(|machine| machine.report.is_none() || !machine.is_ready) {
            println!("WARNING: {} does not say whether it needs a reboot.", unknown.name);
        }
        machines.extend(cluster.machines.iter().filter(|machine| machine.is_ready && machine.needs_reboot()));
    }
    if machines.is_empty() {
        println!("No machine has /run/reboot-required. To reboot one anyway, name it.");
        return Ok(());
    }
    let spec = request::reboot(&machines)?;
    println!("These machines are drained and rebooted, one at a time.");
    cluster.print_plan(&spec, "a server reboots")?;
    let pods = cluster.client.api::<Pod>().list(&Selection::all()).await?;
    let volumes = cluster.client.api::<PersistentVolume>().list(&Selection::all()).await?;
    let budgets = cluster.client.api::<PodDisruptionBudget>().list(&Selection::all()).await?;
    for target in spec.targets() {
        let down = downtime::of_node(&target.name, &cluster.nodes, &pods, &volumes);
        for line in down.into_iter().chain(downtime::held_on_node(&target.name, &pods, &budgets)) {
            println!("{}: {line}.", target.name);
        }
    }
    if common.dry_run {
        return Ok(());
    } else if !common.yes {
        confirm::ask("The cluster goes on by itself, also if this machine reboots.", &stop).await?;
    }
    cluster.begin(&spec).await?;
    follow(&cluster.data_dir, &stop).await
}

async fn cancel(data_dir: &DataDir, stop: &CancellationToken) -> anyhow::Result<()> {
    let client = connect(data_dir)?;
    if !Maintenance::read(&client).await?.is_some_and(|last| last.is_running()) {
        println!("No upgrade or reboot is running.");
        return Ok(());
    }
    Maintenance::cancel(&client).await?;
    let ended = stop.run_until_cancelled(await_end(data_dir)).await.context("interrupted")??;
    println!("The {} has stopped, with {} machines done.", ended.spec.action(), ended.status.progress);
    Ok(())
}

async fn follow(data_dir: &DataDir, stop: &CancellationToken) -> anyhow::Result<()> {
    let ended = stop.run_until_cancelled(await_end(data_dir)).await;
    let Maintenance { spec, status, .. } = ended
        .context("the cluster goes on by itself. `rudder upgrade` shows the progress, and --cancel stops it")??;
    let action = spec.action();
    match status.phase {
        Phase::Succeeded | Phase::Running => println!("The {action} is complete."),
        Phase::Failed => bail!("the {action} has stopped, with {} machines done: {}", status.progress, status.message),
        Phase::Cancelled => bail!("the {action} was cancelled, with {} machines done", status.progress),
    }
    Ok(())
}

/// Prints each change of a machine's step.
async fn await_end(data_dir: &DataDir) -> anyhow::Result<Maintenance> {
    let mut shown = BTreeMap::new();
    let mut id = None;
    let mut is_reachable = true;
    loop {
        // The kubeconfig is renewed at a start.
        let read = timeout(REQUEST_TIMEOUT, async { Maintenance::read(&connect(data_dir)?).await }).await;
        match read.context("no answer").flatten() {
            Ok(present) => {
                is_reachable = true;
                let present =
                    present.context("the cluster has no upgrade or reboot. Name the packages to begin one")?;
                let is_same = *id.get_or_insert_with(|| present.spec.id.clone()) == present.spec.id;
                ensure!(is_same, "it has ended, and the {} has begun since", present.spec.action());
                let is_news = |it: &&Progress| it.step != Step::Waiting || !it.message.is_empty();
                for machine in present.status.machines.iter().filter(is_news) {
                    let line = machine.to_string().replace(char::is_control, " ");
                    if shown.insert(machine.name.clone(), line.clone()).as_ref() != Some(&line) {
                        println!("[{}] {line}", present.status.progress);
                    }
                }
                if !present.is_running() {
                    return Ok(present);
                }
            }
            Err(error) if id.is_none() => return Err(error),
            Err(_) if is_reachable => {
                is_reachable = false;
                println!("Waiting for this server's API.");
            }
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}
