//! `rudder join` adds a worker node to a cluster, with the token that `rudder token` prints on a server.
//!
//! ```text
//! token ─> certificate authority ─> address ranges ─────────> client certificate ─> node
//!          `discovery`              ConfigMap cluster-info    TLS bootstrap
//! ```
//!
//! Once the worker has its certificate it needs no token, and it starts even while the API server is unreachable.
//!
//! With `--control-plane` it adds a [`server`] instead.

pub mod discovery;
mod membership;
pub mod server;
mod token;

use std::{
    convert::Infallible, env, ffi::OsString, io::Write as _, os::unix::process::CommandExt as _, process::Command,
};

use anyhow::{Context as _, ensure};
use api_client::Client;
use api_types::core;
use clap::Args as _;
use tokio_util::sync::CancellationToken;

use self::membership::Membership;
pub use self::token::create as create_token;
use crate::{
    addons,
    balancer::Balancer,
    confirm,
    credentials::worker::Worker,
    data_dir::DataDir,
    files,
    membership::token::KIND as SERVER_TOKEN,
    node::{Clients, Node, readiness::Startup},
    options::{ClusterOptions, JoinOptions, NodeOptions, TOKEN_VARIABLE},
    preflight,
    progress::Step,
    supervisor::Supervisor,
    systemd,
};

/// Takes the token off the command line, which every local user can read, by starting the process again with the token
/// in its environment. Then it takes the token out of the environment that child processes inherit.
///
/// # Safety
/// It changes the environment, so the process must have one thread.
pub unsafe fn hide_token(options: &JoinOptions) {
    let arguments = without_token(env::args_os());
    if let Some(token) = options.token.as_ref().filter(|_| arguments.len() < env::args_os().len()) {
        let error = match env::current_exe() {
            Ok(program) => {
                Command::new(program).arg0(&arguments[0]).args(&arguments[1..]).env(TOKEN_VARIABLE, token).exec()
            }
            Err(error) => error,
        };
        eprintln!("rudder: the token stays visible in the process list: {error}");
    }
    // SAFETY: the caller guarantees that there is one thread.
    unsafe { env::remove_var(TOKEN_VARIABLE) };
}

fn without_token(mut arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut kept = Vec::new();
    while let Some(argument) = arguments.next() {
        if argument == "--token" {
            arguments.next();
        } else if !argument.as_encoded_bytes().starts_with(b"--token=") {
            kept.push(argument);
        }
    }
    kept
}

/// Joins the cluster. Then it runs the node until `stop`, or hands it over to systemd.
pub async fn run(options: JoinOptions, stop: CancellationToken) -> anyhow::Result<()> {
    preflight::programs(&options.cluster.node)?;
    if options.role.control_plane {
        return server::run(options, stop).await;
    }
    check_is_for_worker(&options)?;
    let data_dir = DataDir::at(&options.cluster.node.data.data_dir);
    ensure!(!data_dir.is_server(), "this machine has a cluster of its own: `rudder reset` removes it");
    let Some(planned) = stop.run_until_cancelled(Membership::plan(&options, &data_dir)).await else { return Ok(()) };
    let membership = planned?;
    preflight::host_networks(&membership.ranges, false)?;
    let new_node = || Node::new(membership.name.clone(), membership.ranges.clone(), &options.cluster.node);
    let mut node = new_node()?;

    if membership.changes_authority(&data_dir) {
        let consequences = "The token is for another certificate authority than the one this node has joined.\n\
                            If that is another cluster, the pods of this node end.";
        confirm::ask(consequences, &stop).await?;
    }
    let as_service = is_for_service(&options);
    if as_service && data_dir.is_worker() {
        systemd::stop().await?;
    }
    let lock = data_dir.lock()?;
    preflight::port_is_free("the kubelet's port", node.kubelet.port)?;
    data_dir.secure()?;
    let established = stop.run_until_cancelled(membership.establish(&data_dir, &node)).await;
    files::remove(&data_dir.join_conf())?;
    if established.transpose()?.is_none() {
        ensure!(!as_service, "interrupted before the node had its certificate; rudder.service is stopped");
        return Ok(());
    }
    if as_service {
        drop(lock);
        install_service(&data_dir).await?;
        println!("{} has joined the cluster at {}, and runs as rudder.service.", node.name, membership.server);
        return Ok(());
    }
    let mut keys = Worker::new(data_dir.clone());
    while !stop.is_cancelled() {
        let balancer = Balancer::new(&data_dir, &membership.server)?;
        node.kubelet_extension = Some(balancer.recall_handler());
        if run_node(&node, &balancer, &membership.kubelet(&data_dir, &node), &membership.server, &mut keys, &stop)
            .await?
        {
            node = new_node().context("the node's address has changed")?;
        }
    }
    Ok(())
}

fn is_for_service(options: &JoinOptions) -> bool {
    !options.foreground && systemd::is_available() && !systemd::is_main_process()
}

/// Makes rudder.service run this command line, without the token.
async fn install_service(data_dir: &DataDir) -> anyhow::Result<()> {
    // Values from /etc/default/rudder are left out, so that they can be changed there.
    let arguments = without_token(env::args_os().skip(1));
    let mut arguments: Vec<String> = arguments.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    arguments.extend(["--foreground".to_owned(), format!("--data-dir={}", data_dir.path().display())]);
    // The service has another working directory.
    arguments.extend(crate::config::given().map(|path| format!("--config={}", path.display())));
    let _step = Step::begin("Starting rudder.service, and waiting until the node is Ready");
    systemd::install(&arguments).await
}

/// Checks the form of a server's URL and of a token of either kind.
pub fn check(server: Option<&str>, token: Option<&str>) -> anyhow::Result<()> {
    server.map(discovery::server_url).transpose().context("--server")?;
    match token {
        Some(token) if token.trim().starts_with(SERVER_TOKEN) => {
            drop(token.parse::<crate::membership::token::Token>()?)
        }
        Some(token) => drop(token.parse::<token::Token>()?),
        None => {}
    }
    Ok(())
}

/// Refuses a server's token and flags. A server's variables are ignored, since machines may share a settings file.
fn check_is_for_worker(options: &JoinOptions) -> anyhow::Result<()> {
    let is_servers = options.token.as_ref().is_some_and(|token| token.trim().starts_with(SERVER_TOKEN));
    ensure!(!is_servers, "--token is a server token: add --control-plane, or use one from plain `rudder token`");
    ensure!(options.role.replace.is_none(), "--replace is for servers: add --control-plane");
    let [servers, nodes] =
        [ClusterOptions::augment_args, NodeOptions::augment_args].map(|add| add(clap::Command::new("rudder")));
    for argument in env::args_os() {
        let argument = argument.to_string_lossy();
        let name = argument.strip_prefix("--").and_then(|flag| flag.split('=').next());
        let has =
            |command: &clap::Command| name.is_some() && command.get_arguments().any(|flag| flag.get_long() == name);
        ensure!(!has(&servers) || has(&nodes), "--{} is for servers: add --control-plane", name.unwrap_or_default());
    }
    Ok(())
}

/// Runs the node until `stop`, new credentials or a new address. Returns whether the address has changed.
async fn run_node(
    node: &Node,
    balancer: &Balancer,
    kubelet: &kubelet::Options,
    server: &str,
    keys: &mut Worker,
    stop: &CancellationToken,
) -> anyhow::Result<bool> {
    let startup = Startup::now();
    let client = balancer.client().with_metrics();
    // The shared informers use the node's identity, which may list and watch only what `addons` grants `system:nodes`.
    let client = client.clone().with_informers_of(&client.with_user_agent("rudder-informers"));
    let clients = Clients {
        node: client.clone().with_user_agent("kubelet"),
        proxy: client.clone().with_user_agent("kube-proxy").with_metrics(),
        network: client.clone().with_user_agent("rudder-network"),
        pods: network::policies::PodSource::PodNetworks,
        secrets: None,
        credentials: None,
    };
    let mut supervisor = Supervisor::default();
    balancer.start(&mut supervisor);
    node.start(&mut supervisor, clients, kubelet.clone())?;
    let has_moved = tokio::select! {
        () = stop.cancelled() => {
            tracing::info!("stopping; containers keep running");
            false
        }
        // A client keeps the certificate that it was created with, so a renewal needs a new client.
        () = kubelet::renewed(&client, kubelet) => false,
        () = keys.changed(&client, kubelet) => false,
        address = node.address_changed() => {
            tracing::info!(%address, "this machine's address has changed");
            true
        }
        never = announce(&client, &node.name, &startup, server) => match never {},
    };
    supervisor.stop().await;
    Ok(has_moved)
}

async fn announce(client: &Client, name: &str, startup: &Startup, server: &str) -> Infallible {
    let node = startup.ready(client, name).await;
    if let Some(version) = addons::old_nodes::report(&node)
        && let Err(error) = client.api::<core::Node>().patch("", name, &version).await
    {
        tracing::warn!(%error, "the node could not report its version");
    }
    let status = format!("{name} is a node of the cluster at {server}.");
    systemd::notify_started(&status);
    // A closed standard output must not stop the node.
    let _ = writeln!(std::io::stdout(), "\n{status}\n");
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_the_token_flag_are_removed() {
        let arguments = ["rudder", "join", "--token", "a", "server", "--token=b", "--vxlan"].map(OsString::from);
        assert_eq!(without_token(arguments.into_iter()), ["rudder", "join", "server", "--vxlan"]);
    }
}
