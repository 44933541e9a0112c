//! `rudder why`, which is also the plugin `kubectl why`: its arguments and its output.
//! The crate `explain` finds the causes.

use std::{
    env,
    ffi::OsString,
    fmt::Display,
    io::{self, Write as _},
    path::Path,
    process::ExitCode,
};

use clap::{Args, ValueEnum};
use cluster_config::options::DataOptions;
use explain::{Connection, Scope, Target};
use serde::Serialize;

use super::{caller::KubeconfigOptions, ingress_migration::Migration};

/// The program name under which kubectl finds the plugin.
const PLUGIN: &str = "kubectl-why";
const PROBLEM_FOUND: u8 = 1;
/// Also clap's code for invalid arguments.
const NO_ANSWER: u8 = 2;

#[derive(Debug, Args)]
pub struct Options {
    /// The object, as KIND/NAME or KIND NAME. Kinds have the names that kubectl takes.
    /// Without one, everything that is broken is listed, and with a kind alone, what is broken of that kind.
    #[arg(value_name = "KIND[/NAME]", num_args = 1..=2)]
    object: Vec<String>,

    /// The pod that opens a connection.
    #[arg(long, value_name = "[NAMESPACE/]POD", requires = "to", conflicts_with = "object")]
    from: Option<String>,

    /// The Service that it connects to. The port is a number or a name; 53/udp also selects a protocol.
    #[arg(long, value_name = "[NAMESPACE/]SERVICE[:PORT]", requires = "from", conflicts_with = "object")]
    to: Option<String>,

    /// Sends one GET for this URL from this machine, and judges the answer too. No redirect is followed.
    #[arg(long, requires = "object", conflicts_with_all = ["no_connect", "from", "ingress_migration"])]
    url: Option<String>,

    /// The namespace. By default that of the kubeconfig's context, and all without an object or a kind.
    #[arg(long, short)]
    namespace: Option<String>,

    /// Lists what is broken in all namespaces, which is the default without an object or a kind.
    #[arg(long, short = 'A', conflicts_with_all = ["from", "namespace"])]
    all_namespaces: bool,

    /// Says for each Ingress of any cluster whether it would work unchanged with Rudder's controller.
    #[arg(long, conflicts_with_all = ["object", "from", "namespace"])]
    ingress_migration: bool,

    /// Only reads objects, and tries no connection to pods or nodes.
    #[arg(long)]
    no_connect: bool,

    #[command(flatten)]
    kubeconfig: KubeconfigOptions,

    /// The output format.
    #[arg(long, short, value_name = "FORMAT", default_value = "text")]
    output: Format,

    #[command(flatten)]
    data: DataOptions,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    Text,
    Json,
}

pub fn is_plugin() -> bool {
    env::args_os().next().is_some_and(|program| Path::new(&program).file_name() == Some(PLUGIN.as_ref()))
}

/// Turns `kubectl-why ARGUMENTS` into `kubectl why ARGUMENTS`, which parses as the subcommand.
pub fn expand_plugin_name(mut arguments: Vec<OsString>) -> Vec<OsString> {
    if is_plugin() {
        arguments.splice(..1, ["kubectl".into(), "why".into()]);
    }
    arguments
}

pub fn run(options: &Options) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let answer = runtime.map_err(anyhow::Error::from).and_then(|runtime| runtime.block_on(answer(options)));
    answer.unwrap_or_else(|error| {
        eprintln!("rudder why: {}", explain::printable(&format!("{error:#}")));
        ExitCode::from(NO_ANSWER)
    })
}

async fn answer(options: &Options) -> anyhow::Result<ExitCode> {
    let (client, default) = options.kubeconfig.connect(&options.data)?;
    if options.ingress_migration {
        let migration = Migration::check(&client).await?;
        print(&migration, options.output)?;
        return Ok(exit_code(migration.problems() == 0, migration.problems()));
    }
    let named = options.namespace.as_deref().filter(|name| !name.is_empty());
    let namespace = named.unwrap_or(&default);
    let object = options.object.join("/");
    let explanation = if let Some((from, to)) = options.from.as_ref().zip(options.to.as_ref()) {
        let connection = Connection::parse(from, to, namespace)?;
        explain::explain_connection(&client, &connection, !options.no_connect).await?
    } else if !object.contains('/') {
        anyhow::ensure!(options.url.is_none(), "--url needs the object that serves it, such as ingress/web");
        let is_everywhere = options.all_namespaces || object.is_empty() && named.is_none();
        let mut scope = Scope::namespace(if is_everywhere { "" } else { namespace });
        scope.kind = Some(object).filter(|kind| !kind.is_empty());
        scope.connects = !options.no_connect;
        let survey = explain::survey(&client, &scope).await?;
        print(&survey, options.output)?;
        return Ok(exit_code(survey.healthy, survey.causes.len()));
    } else {
        anyhow::ensure!(!options.all_namespaces, "--all-namespaces takes a kind, but no name");
        let target = Target::parse(&object, namespace)?;
        explain::explain(&client, &target, !options.no_connect, options.url.as_deref()).await?
    };
    print(&explanation, options.output)?;
    Ok(exit_code(explanation.healthy, explanation.findings.len()))
}

fn exit_code(is_healthy: bool, problems: usize) -> ExitCode {
    match (is_healthy, problems) {
        (true, _) => ExitCode::SUCCESS,
        (false, 0) => ExitCode::from(NO_ANSWER),
        (false, _) => ExitCode::from(PROBLEM_FOUND),
    }
}

fn print(answer: &(impl Display + Serialize), format: Format) -> anyhow::Result<()> {
    let text = match format {
        Format::Text => answer.to_string(),
        Format::Json => serde_json::to_string_pretty(answer)? + "\n",
    };
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => Ok(written?),
    }
}
