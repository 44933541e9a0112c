//! `metrics.k8s.io`: the CPU and memory usage of nodes and pods, for `kubectl top` and autoscalers. It is an ordinary
//! aggregated API server, and yields to metrics-server or any other that is installed for the group.
//!
//! It shares the port of the leader's API server, which the other servers can reach in any case.

mod register;
mod resources;
mod server;

use std::net::SocketAddr;

use api_client::Client;
use apiserver::{Identity, VirtualHostSlot};
use credentials::{certificates::Subject, generation::Credentials};
use tokio_util::sync::CancellationToken;

pub use self::register::NAME;
pub(crate) use self::register::{BETA_API, STABLE_API};

pub struct Options {
    /// The address at which the API server reaches this server.
    pub address: SocketAddr,
    pub identity: Identity,
    /// The authority (PEM) that signed `identity`.
    pub authority: String,
    /// The authority (PEM) of the API server's front proxy client certificate.
    pub front_proxy: String,
}

impl Options {
    fn new(address: SocketAddr, credentials: &mut Credentials) -> anyhow::Result<Self> {
        let current = credentials.borrow_and_update().clone();
        let authority = &current.keys.authority;
        let hosts = [host_name()];
        Ok(Self {
            address,
            identity: authority.issue(&Subject { user: NAME, groups: &[], hosts: &hosts })?,
            authority: authority.certificate().to_owned(),
            front_proxy: current.keys.front_proxy.certificate().to_owned(),
        })
    }
}

/// The name that API servers ask for in the TLS handshake.
fn host_name() -> String {
    format!("{NAME}.kube-system.svc")
}

/// Registers the API through `setup`, and serves it until `stop` in the `slot` of the API server at `address`. `client`
/// reads nodes, pods and kubelet summaries.
pub async fn run(
    setup: Client,
    client: Client,
    (address, slot): (SocketAddr, VirtualHostSlot),
    mut credentials: Credentials,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let stay_registered = async {
        loop {
            let options = Options::new(address, &mut credentials)?;
            let _serving = slot.serve(server::virtual_host(&options, client.clone())?);
            let provides_group = register::run(&setup, &options).await?;
            tokio::select! {
                () = register::until_missing(&setup, BETA_API) => {}
                () = register::until_missing(&setup, STABLE_API), if provides_group => {}
                Ok(()) = credentials.changed() => {}
            }
        }
    };
    stop.run_until_cancelled(stay_registered).await.unwrap_or(Ok(()))
}
