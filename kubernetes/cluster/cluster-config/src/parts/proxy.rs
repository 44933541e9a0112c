//! `--proxy-arg`.

use network::services::{Command, FLAG_DECLARATIONS, Options};

use super::arguments::Part;

const PROXY: Part = Part {
    key: "proxy-arg",
    owned: &[
        "cleanup",
        "cluster-cidr",
        "config",
        "hostname-override",
        "init-only",
        "kubeconfig",
        "master",
        "oom-score-adj",
        "write-config-to",
    ],
};

/// The service proxy's settings, without the cluster's ranges.
pub fn proxy_options(given: &[String], node: &str) -> anyhow::Result<Options> {
    // This mode has Rudder's defaults.
    let defaults = ["--proxy-mode=nftables".to_owned()];
    let command = PROXY.read(FLAG_DECLARATIONS, &defaults, given, |flags| Ok(Command::from_flags(flags)?))?;
    Ok(Options { node: node.to_owned(), oom_score_adj: None, replaces_kube_proxy: false, ..command.options })
}
