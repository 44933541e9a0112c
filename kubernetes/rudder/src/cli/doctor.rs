//! `rudder doctor`.

use clap::{Arg, Args};
use cluster_config::options::JoinOptions;
use diagnostics::doctor::{examine, render};

use super::output::Output;
use crate::process::Ending;

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    output: Output,

    #[command(flatten)]
    pub join: JoinOptions,
}

/// `doctor` takes the command line of `rudder join`, whose server is optional here.
pub fn adapt_join_flag(flag: Arg) -> Arg {
    match flag.get_id().as_str() {
        "server" => {
            let help = "The API server that this machine is to join. Not needed once it has joined";
            flag.required(false).default_value("").hide_default_value(true).help(help)
        }
        "foreground" | "replace" => flag.hide(true),
        _ => flag,
    }
}

pub async fn run(options: Options) -> anyhow::Result<Ending> {
    let report = examine(options.join).await?;
    options.output.finish(&report, render, report.result)
}
