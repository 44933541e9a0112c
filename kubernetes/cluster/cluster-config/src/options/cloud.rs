//! `--cloud-provider=external`: a cloud-controller-manager initializes the nodes and provides load balancers.

use clap::{Args, ValueEnum};

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Provider {
    External,
}

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct Options {
    /// Leaves the node's provider ID and addresses, and load balancers, to a cloud-controller-manager that you install.
    #[arg(long, env = "RUDDER_CLOUD_PROVIDER")]
    cloud_provider: Option<Provider>,
}

impl Options {
    pub fn is_external(&self) -> bool {
        self.cloud_provider.is_some()
    }
}
