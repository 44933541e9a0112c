//! One part of the cluster alone, with the name and the flags of the original: `rudder apiserver …`, or the program under
//! the name `kube-apiserver`.

mod api_server;
mod controller_manager;
mod status;

use std::{path::Path, sync::Arc};

use anyhow::Context as _;
use api_client::{Caches, Client, ClientConfig};
use flags::{Flag, Flags};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::node;

/// A program that one of the originals can be replaced by.
pub struct Program {
    /// As a command of `rudder`.
    pub command: &'static str,
    /// The original's name.
    pub stock: &'static str,
    known: fn() -> Vec<Flag>,
    run: fn(Flags, CancellationToken) -> BoxFuture<'static, anyhow::Result<()>>,
}

/// What every program takes and what changes nothing here: its log lines are ours, and there is no profiler of Go.
const COMMON: &[Flag] = &[
    Flag::value("v").without_effect(),
    Flag::value("vmodule").without_effect(),
    Flag::value("logging-format").without_effect(),
    Flag::value("log-flush-frequency").without_effect(),
    Flag::value("log-text-info-buffer-size").without_effect(),
    Flag::switch("log-text-split-stream").without_effect(),
    Flag::value("log-json-info-buffer-size").without_effect(),
    Flag::switch("log-json-split-stream").without_effect(),
    Flag::switch("profiling").without_effect(),
    Flag::switch("contention-profiling").without_effect(),
    Flag::list("disabled-metrics").without_effect(),
    Flag::value("show-hidden-metrics-for-version").without_effect(),
];

const PROGRAMS: &[Program] = &[
    Program {
        command: "apiserver",
        stock: "kube-apiserver",
        known: || [COMMON, &api_server::flags()].concat(),
        run: |flags, stop| Box::pin(api_server::run(flags, stop)),
    },
    Program {
        command: "controller-manager",
        stock: "kube-controller-manager",
        known: controller_manager::flags,
        run: |flags, stop| Box::pin(controller_manager::run(flags, stop)),
    },
    Program {
        command: "scheduler",
        stock: "kube-scheduler",
        // The first entry of a name counts: `--master` is handled here, not by the library.
        known: || [COMMON, status::FLAGS, &[Flag::value("master")], scheduler::FLAGS].concat(),
        run: |flags, stop| Box::pin(schedule(flags, stop)),
    },
    Program {
        command: "proxy",
        stock: "kube-proxy",
        known: || network::services::FLAGS.to_vec(),
        run: |flags, stop| Box::pin(proxy(flags, stop)),
    },
    Program {
        command: "kubelet",
        stock: "kubelet",
        known: || kubelet::FLAGS.clone(),
        run: |flags, stop| {
            Box::pin(async move { Ok(kubelet::run_alone(kubelet::Options::from_flags(&flags)?, stop).await?) })
        },
    },
];

impl Program {
    /// The one that a command line asks for, and how many of its words do that.
    pub fn asked_for(arguments: &[String]) -> Option<(&'static Program, usize)> {
        let name = Path::new(arguments.first()?).file_name()?.to_str()?;
        if let Some(program) = PROGRAMS.iter().find(|program| program.stock == name) {
            return Some((program, 1));
        }
        let command = arguments.get(1)?;
        PROGRAMS.iter().find(|program| program.command == command || program.stock == command).map(|found| (found, 2))
    }

    pub fn read(&self, arguments: impl IntoIterator<Item = String>) -> Result<Flags, flags::Error> {
        Flags::read(&(self.known)(), arguments)
    }

    pub fn help(&self) -> String {
        let mut known = (self.known)();
        known.retain(|flag| flag.counts);
        known.sort_by_key(|flag| flag.name);
        let flags: String = known.iter().map(|flag| format!("  --{}\n", flag.name)).collect();
        let (command, stock) = (self.command, self.stock);
        format!("Usage: rudder {command} [flags]\n\nFlags, each with the meaning that {stock} gives it:\n{flags}")
    }

    pub async fn run(&self, flags: Flags, stop: CancellationToken) -> anyhow::Result<()> {
        for name in &flags.without_effect {
            tracing::warn!("--{name} has no effect here");
        }
        (self.run)(flags, stop).await
    }
}

async fn schedule(flags: Flags, stop: CancellationToken) -> anyhow::Result<()> {
    let mut options = scheduler::Options::from_flags(&flags)?;
    let client = client(options.kubeconfig.as_deref(), flags.text("master"), "kube-scheduler")?;
    if options.elects_leader {
        options.identity = Some(api_client::unique_identity(&node::name(None)?));
    }
    status::serve(&flags, 10259, client.clone(), stop.clone()).await?;
    Ok(scheduler::run(client, options, stop).await?)
}

async fn proxy(flags: Flags, stop: CancellationToken) -> anyhow::Result<()> {
    let command = network::services::Command::from_flags(&flags)?;
    if command.cleanup {
        network::services::remove_kube_proxy().await?;
        return Ok(network::services::remove_services().await?);
    }
    let path = command.kubeconfig.context("a kubeconfig is needed: it says where the API server is")?;
    let client = client(Some(&path), command.master.as_deref(), "kube-proxy")?;
    let caches = Arc::new(Caches::new(client.clone()));
    Ok(network::services(client, caches, command.options, stop).await?)
}

/// The file that a flag names, if it does.
fn file(flags: &Flags, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
    let Some(path) = flags.text(name) else { return Ok(None) };
    std::fs::read(path).map(Some).with_context(|| format!("--{name} {path}"))
}

/// A certificate and its key, of two flags that belong together.
fn identity(flags: &Flags, certificate: &str, key: &str) -> anyhow::Result<Option<apiserver::Identity>> {
    match (file(flags, certificate)?, file(flags, key)?) {
        (Some(certificates), Some(key)) => Ok(Some(apiserver::Identity { certificates, key })),
        (None, None) => Ok(None),
        _ => anyhow::bail!("--{certificate} and --{key} must be specified together"),
    }
}

/// `--master` overrides the kubeconfig's server.
fn client(kubeconfig: Option<&Path>, master: Option<&str>, agent: &str) -> anyhow::Result<Client> {
    let path = kubeconfig.context("--kubeconfig is needed: it says where the API server is")?;
    let mut config = ClientConfig::from_kubeconfig(path)?;
    if let Some(master) = master {
        let is_plain = master.to_ascii_lowercase().starts_with("http://");
        anyhow::ensure!(!is_plain, "--master={master}: the kubeconfig's credentials are not sent without TLS");
        config.server = master.to_owned();
    }
    Ok(config.connect().with_context(|| path.display().to_string())?.with_user_agent(agent))
}
