//! `rudder join` adds a worker or a further server, and runs it or hands it over to systemd.

use std::{env, ffi::OsString, os::unix::process::CommandExt as _, process::Command};

use anyhow::ensure;
use clap::Args as _;
use cluster_config::{
    config_file,
    data_dir::DataDir,
    options::{ClusterOptions, JoinOptions, NodeOptions, TOKEN_VARIABLE},
    preflight, unit,
};
use control_plane::{
    join::prepare,
    membership::{chosen::ChosenTokens, identity, skew, state::State, token::KIND as SERVER_TOKEN},
};
use host::files;
use node_agent::{join::membership::Membership, node::Node};
use terminal::{confirm, progress::Step};
use tokio_util::sync::CancellationToken;

use crate::{process::Ending, server, worker};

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
pub async fn run(options: JoinOptions, stop: CancellationToken) -> anyhow::Result<Ending> {
    preflight::programs(&options.cluster.node)?;
    if is_for_service(&options) {
        cluster_config::unit_check::check_can_install(&typed_arguments())?;
    }
    if options.control_plane {
        return join_as_server(options, stop).await;
    }
    check_is_for_worker(&options)?;
    let data_dir = DataDir::at(&options.cluster.node.data.data_dir);
    identity::check_worker(&data_dir).await?;
    let as_service = is_for_service(&options);
    let Some(planned) = stop.run_until_cancelled(Membership::plan(&options, &data_dir)).await else {
        ensure!(!as_service, "interrupted; the command can be repeated");
        return Ok(Ending::SUCCESS);
    };
    let membership = planned?;
    skew::check_for_worker(&membership, &data_dir).await?;
    preflight::host_networks(&membership.ranges, false)?;
    let node = Node::new(membership.name.clone(), membership.ranges.clone(), &options.cluster.node)?;

    if membership.changes_authority(&data_dir) {
        let consequences = "The token is for another certificate authority than the one this node has joined.\n\
                            If that is another cluster, the pods of this node end.";
        confirm::ask(consequences, &stop).await?;
    }
    if as_service && data_dir.is_worker() {
        unit::stop().await?;
    }
    let lock = data_dir.lock()?;
    preflight::port_is_free("the kubelet's port", node.kubelet.port)?;
    // The kubelet does that too, but a start may wait for a server before it.
    kubelet::thaw_pods();
    data_dir.secure()?;
    let established = stop.run_until_cancelled(membership.establish(&data_dir, &node)).await;
    files::remove(&data_dir.join_conf())?;
    if established.transpose()?.is_none() {
        ensure!(!as_service, "interrupted before the node had its certificate; rudder.service is stopped");
        return Ok(Ending::SUCCESS);
    }
    if as_service {
        drop(lock);
        install_service(&data_dir).await?;
        println!("{} has joined the cluster at {}, and runs as rudder.service.", node.name, membership.server);
        return Ok(Ending::SUCCESS);
    }
    worker::run(node, &membership, &options.cluster.node, &stop).await.map(Ending::from)
}

fn is_for_service(options: &JoinOptions) -> bool {
    !options.foreground && unit::is_available() && !unit::is_main_process()
}

/// This command line, without the token.
fn typed_arguments() -> Vec<String> {
    without_token(env::args_os().skip(1)).iter().map(|word| word.to_string_lossy().into_owned()).collect()
}

/// Makes rudder.service run this command line.
async fn install_service(data_dir: &DataDir) -> anyhow::Result<()> {
    // Values from /etc/default/rudder are left out, so that they can be changed there.
    let mut arguments = typed_arguments();
    arguments.extend(["--foreground".to_owned(), format!("--data-dir={}", data_dir.path().display())]);
    // The service has another working directory.
    arguments.extend(config_file::given().map(|path| format!("--config={}", path.display())));
    let _step = Step::begin("Starting rudder.service, and waiting until the node is Ready");
    unit::install(&arguments).await
}

/// Refuses a server's token and flags. A server's variables are ignored, since machines may share a settings file.
fn check_is_for_worker(options: &JoinOptions) -> anyhow::Result<()> {
    let is_servers = options.token.as_ref().is_some_and(|token| token.trim().starts_with(SERVER_TOKEN));
    ensure!(!is_servers, "--token is a server token: add --control-plane, or use one from plain `rudder token`");
    ensure!(options.replace.is_none(), "--replace is for servers: add --control-plane");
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

async fn join_as_server(options: JoinOptions, stop: CancellationToken) -> anyhow::Result<Ending> {
    let data_dir = DataDir::at(&options.cluster.node.data.data_dir);
    let as_service = is_for_service(&options);
    let chosen = ChosenTokens::for_start(&options.cluster, options.token.as_deref())?;
    let Some(prepared) = stop.run_until_cancelled(prepare(&options, &data_dir, as_service)).await else {
        ensure!(!as_service, "interrupted; the command can be repeated");
        return Ok(Ending::SUCCESS);
    };
    prepared?;
    if !as_service {
        return server::run(options.cluster, &chosen, stop).await;
    }
    let installed = install_service(&data_dir).await;
    if installed.is_err() && State::read(&data_dir)?.is_some_and(|state| state.is_joining()) {
        // The unit would otherwise go on adding and removing a member.
        unit::uninstall().await?;
    }
    installed?;
    println!("{} is a server of the cluster, and runs as rudder.service.", data_dir.node_name(None)?);
    Ok(Ending::SUCCESS)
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
