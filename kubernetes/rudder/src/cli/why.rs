//! `rudder why`, which is also the plugin `kubectl why`: its arguments and its output.
//! The crate `explain` finds the causes.

use std::{
    env,
    ffi::OsString,
    io::{self, Write as _},
    path::Path,
    process::ExitCode,
};

use clap::{Args, ValueEnum};
use cluster_config::options::DataOptions;
use explain::{Connection, Explanation, Target};

use super::caller::KubeconfigOptions;

/// The program name under which kubectl finds the plugin.
const PLUGIN: &str = "kubectl-why";
const PROBLEM_FOUND: u8 = 1;
/// Also clap's code for invalid arguments.
const NO_ANSWER: u8 = 2;

#[derive(Debug, Args)]
pub struct Options {
    /// The object, as KIND/NAME or KIND NAME. Kinds have the names that kubectl takes.
    #[arg(value_name = "KIND/NAME", num_args = 1..=2, required_unless_present_any = ["from", "to"])]
    object: Vec<String>,

    /// The pod that opens a connection.
    #[arg(long, value_name = "[NAMESPACE/]POD", requires = "to", conflicts_with = "object")]
    from: Option<String>,

    /// The Service that it connects to. The port is a number or a name; 53/udp also selects a protocol.
    #[arg(long, value_name = "[NAMESPACE/]SERVICE[:PORT]", requires = "from", conflicts_with = "object")]
    to: Option<String>,

    /// The namespace. By default that of the kubeconfig's context.
    #[arg(long, short)]
    namespace: Option<String>,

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
    let answer = runtime.map_err(anyhow::Error::from).and_then(|runtime| runtime.block_on(ask(options)));
    match answer.and_then(|explanation| print(&explanation, options.output).map(|()| explanation)) {
        Ok(explanation) if explanation.healthy => ExitCode::SUCCESS,
        Ok(explanation) if explanation.findings.is_empty() => ExitCode::from(NO_ANSWER),
        Ok(_) => ExitCode::from(PROBLEM_FOUND),
        Err(error) => {
            eprintln!("rudder why: {}", explain::printable(&format!("{error:#}")));
            ExitCode::from(NO_ANSWER)
        }
    }
}

async fn ask(options: &Options) -> anyhow::Result<Explanation> {
    let (client, namespace) = options.kubeconfig.connect(&options.data)?;
    let namespace = options.namespace.clone().filter(|name| !name.is_empty()).unwrap_or(namespace);
    Ok(match options.from.as_ref().zip(options.to.as_ref()) {
        Some((from, to)) => explain::explain_connection(&client, &Connection::parse(from, to, &namespace)?).await?,
        None => explain::explain(&client, &Target::parse(&options.object.join("/"), &namespace)?).await?,
    })
}

fn print(explanation: &Explanation, format: Format) -> anyhow::Result<()> {
    let text = match format {
        Format::Text => explanation.to_string(),
        Format::Json => serde_json::to_string_pretty(explanation)? + "\n",
    };
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => Ok(written?),
    }
}
