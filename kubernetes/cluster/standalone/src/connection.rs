//! Connects a component to the API server.

use std::path::Path;

use anyhow::{Context as _, ensure};
use api_client::{Client, ClientConfig};

flags::declare! {
    pub const FLAGS = {
        /// The API server's HTTPS URL. It overrides the server in the kubeconfig.
        pub MASTER: Option<String> = "master";
    }
}

pub fn connect(kubeconfig: Option<&Path>, master: Option<&str>, user_agent: &str) -> anyhow::Result<Client> {
    let path = kubeconfig.context("--kubeconfig is needed: it says where the API server is")?;
    let mut config = ClientConfig::from_kubeconfig(path)?;
    if let Some(master) = master {
        let is_plaintext = master.to_ascii_lowercase().starts_with("http://");
        ensure!(!is_plaintext, "{MASTER}={master}: the kubeconfig's credentials are not sent without TLS");
        config.server = master.to_owned();
    }
    Ok(config.connect().with_context(|| path.display().to_string())?.with_user_agent(user_agent).with_metrics())
}
