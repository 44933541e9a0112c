//! A further machine for a cluster: `rudder join`, with what `rudder token` prints on the first one.
//!
//! ```text
//! token ─> authority ─> what the nodes agree on ─> certificate of its own ─> pods
//!          [`trust`]    ConfigMap cluster-info      the kubelet asks for it
//! ```
//!
//! Once the machine has its certificate it needs no token, and starts where the API server is away.

mod membership;
mod token;
pub mod trust;

use std::{
    convert::Infallible, env, ffi::OsString, io::Write as _, os::unix::process::CommandExt as _, process::Command,
};

use anyhow::{Context as _, ensure};
use api_client::{Client, resource::NODES};
use clap::Args;
use tokio_util::sync::CancellationToken;

use self::membership::Membership;
pub use self::token::{Options as TokenOptions, print};
use crate::{
    addons,
    cluster::{
        every_node::{Accounts, Node},
        readiness::Start,
        running::Parts,
    },
    confirm,
    data_dir::{self, DataDir},
    options::NodeOptions,
    preflight, service,
};

const TOKEN_VARIABLE: &str = "RUDDER_TOKEN";

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct Options {
    /// The API server, as `rudder token` prints it.
    pub server: String,

    /// As `rudder token` prints it. Needed only the first time.
    #[arg(long, env = TOKEN_VARIABLE, hide_env_values = true)]
    pub token: Option<String>,

    /// Runs the node in this process. Without it, the Debian package's program sets up rudder.service and ends.
    #[arg(long)]
    pub foreground: bool,

    #[command(flatten)]
    pub node: NodeOptions,
}

/// Takes the token off the command line, which every local user can read, by starting the process again with the token in
/// its environment. Then it takes the token out of the environment that child processes inherit.
///
/// # Safety
/// It changes the environment, so the process must have one thread.
pub unsafe fn hide_token(options: &Options) {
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
    // SAFETY: the caller's promise.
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
pub async fn run(options: Options, stop: CancellationToken) -> anyhow::Result<()> {
    preflight::root()?;
    preflight::programs(&options.node)?;
    let data_dir = DataDir::at(&options.node.data.data_dir);
    ensure!(!data_dir.is_server(), "this machine has a cluster of its own: `rudder reset` removes it");
    let Some(planned) = stop.run_until_cancelled(Membership::plan(&options, &data_dir)).await else { return Ok(()) };
    let membership = planned?;
    preflight::host_networks(&membership.ranges, false)?;
    let new_node = || Node::new(membership.name.clone(), membership.ranges.clone(), &options.node);
    let mut node = new_node()?;

    if membership.changes_authority(&data_dir) {
        let consequences = "The token is for another certificate authority than the one this node has joined.\n\
                            If that is another cluster, the pods of this node end.";
        confirm::ask(consequences, &stop).await?;
    }
    let as_service = !options.foreground && service::is_available() && !service::is_main_process();
    if as_service && data_dir.is_worker() {
        service::stop().await?;
    }
    let lock = data_dir.lock()?;
    preflight::port_is_free("the kubelet's port", node.kubelet.port)?;
    data_dir.secure()?;
    let established = stop.run_until_cancelled(membership.establish(&data_dir, &node)).await;
    data_dir::remove_file(&data_dir.join_conf())?;
    if established.transpose()?.is_none() {
        ensure!(!as_service, "interrupted before the node had its certificate; rudder.service is stopped");
        return Ok(());
    }
    if as_service {
        drop(lock);
        // Values from /etc/default/rudder are left out, so that they can be changed there.
        let arguments = without_token(env::args_os().skip(1));
        let mut arguments: Vec<String> = arguments.iter().map(|word| word.to_string_lossy().into_owned()).collect();
        arguments.extend(["--foreground".to_owned(), format!("--data-dir={}", data_dir.path().display())]);
        service::install(&arguments).await?;
        println!("{} has joined the cluster at {}, and runs as rudder.service.", node.name, membership.server);
        return Ok(());
    }
    while !stop.is_cancelled() {
        if run_node(&node, &membership.kubelet(&data_dir, &node), &membership.server, &stop).await? {
            node = new_node().context("the node's address has changed")?;
        }
    }
    Ok(())
}

/// Runs the node until `stop`, a renewed certificate or a new address. Returns whether the address has changed.
async fn run_node(
    node: &Node,
    kubelet: &kubelet::Options,
    server: &str,
    stop: &CancellationToken,
) -> anyhow::Result<bool> {
    let start = Start::now();
    let client = kubelet::connect(kubelet).await?;
    let accounts = Accounts {
        node: client.clone().with_user_agent("kubelet"),
        proxy: client.clone().with_user_agent("kube-proxy"),
        network: client.clone().with_user_agent("rudder-network"),
    };
    let mut parts = Parts::default();
    node.start(&mut parts, accounts, kubelet.clone())?;
    let has_moved = tokio::select! {
        () = stop.cancelled() => {
            tracing::info!("stopping; containers go on running");
            false
        }
        // A client shows one certificate as long as it lives.
        () = kubelet::renewed(&client, kubelet) => false,
        address = node.address_changed() => {
            tracing::info!(%address, "this machine's address has changed");
            true
        }
        never = announce(&client, &node.name, &start, server) => match never {},
    };
    parts.stop().await;
    Ok(has_moved)
}

async fn announce(client: &Client, name: &str, start: &Start, server: &str) -> Infallible {
    let node = start.ready(client.clone(), name).await;
    if let Some(version) = addons::old_nodes::report(&node)
        && let Err(error) = client.patch(&NODES, "", name, &version).await
    {
        tracing::warn!(%error, "the node could not report its version");
    }
    let status = format!("{name} is a node of the cluster at {server}.");
    service::notify_started(&status);
    // A node goes on where nobody reads this.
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
