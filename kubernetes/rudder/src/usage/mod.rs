//! `metrics.k8s.io`: what nodes and pods use, for `kubectl top` and autoscalers. An aggregated API server like any other:
//! whoever installs another one gets that instead.

mod answer;
mod register;
mod server;

use std::net::{IpAddr, SocketAddr};

use api_client::Client;
use apiserver::Identity;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

pub use register::NAME;

#[derive(Clone)]
pub struct Options {
    /// Where the API server reaches this one.
    pub address: IpAddr,
    pub identity: Identity,
    /// Who signs `identity` (PEM).
    pub authority: String,
    /// Whose certificates the API server shows (PEM).
    pub front_proxy: String,
}

/// Registers the API with `setup`, and serves until `stop` what `client` reads.
pub async fn run(setup: Client, client: Client, options: Options, stop: CancellationToken) -> anyhow::Result<()> {
    let listener = TcpListener::bind(SocketAddr::new(options.address, 0)).await?;
    let tls = server::tls(&options)?;
    if !register::run(&setup, &options, listener.local_addr()?.port()).await? {
        return Ok(());
    }
    server::serve(listener, tls, client, stop).await;
    Ok(())
}
