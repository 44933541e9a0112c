//! `metrics.k8s.io`: the CPU and memory usage of nodes and pods, for `kubectl top` and autoscalers. It is an ordinary
//! aggregated API server, and yields to metrics-server or any other that is installed for the group.

mod register;
mod resources;
mod server;

use std::net::{IpAddr, SocketAddr};

use api_client::Client;
use apiserver::Identity;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

pub use register::NAME;

#[derive(Clone)]
pub struct Options {
    /// The address at which the API server reaches this server.
    pub address: IpAddr,
    pub identity: Identity,
    /// The authority (PEM) that signed `identity`.
    pub authority: String,
    /// The authority (PEM) of the API server's front proxy client certificate.
    pub front_proxy: String,
}

/// Registers the API through `setup`, then serves until `stop`. `client` reads nodes, pods and kubelet summaries.
pub async fn run(setup: Client, client: Client, options: Options, stop: CancellationToken) -> anyhow::Result<()> {
    let listener = TcpListener::bind(SocketAddr::new(options.address, 0)).await?;
    let tls = server::tls(&options)?;
    if !register::run(&setup, &options, listener.local_addr()?.port()).await? {
        return Ok(());
    }
    server::serve(listener, tls, client, stop).await;
    Ok(())
}
