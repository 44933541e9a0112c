//! `--wireguard`.

use anyhow::{Context as _, ensure};
use clap::{Args, builder::BoolishValueParser};

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct Options {
    /// Encrypts pod traffic between all nodes with WireGuard. The cluster remembers it until --wireguard=false.
    #[arg(long, env = "RUDDER_WIREGUARD", value_name = "BOOL", value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true", hide_possible_values = true)]
    pub wireguard: Option<bool>,
}

impl Options {
    /// Refuses to turn encryption on where it would have no effect, or would cut this node off.
    pub fn check(&self, has_pod_network: bool) -> anyhow::Result<()> {
        if self.wireguard != Some(true) {
            return Ok(());
        }
        ensure!(has_pod_network, "--wireguard is a part of the built-in pod network, which the cluster has disabled");
        network::check_wireguard().context("--wireguard")
    }
}
