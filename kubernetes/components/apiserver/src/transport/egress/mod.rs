//! The egress selector: outbound connections are direct, or use the proxy that `--egress-selector-config-file` sets for
//! the destination's network.

mod configuration;
mod error;
mod konnectivity;
mod tunnel;

use std::{io, sync::Arc};

use http_client::{connect_tcp, join_host_port};

pub use self::tunnel::Tunnel;
use super::dial::Connection;

/// The egress type of a destination.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Network {
    /// Webhooks that are configured by URL.
    #[default]
    ControlPlane,
    /// Nodes, pods and services.
    Cluster,
    /// Destinations that no egress selection applies to.
    Outside,
}

/// The configured proxies. Cheap to clone.
#[derive(Clone, Default)]
pub struct Egress {
    control_plane: Option<Arc<Proxy>>,
    cluster: Option<Arc<Proxy>>,
}

pub enum Proxy {
    HttpConnect(Tunnel),
    /// The Unix socket of a konnectivity server.
    Grpc(String),
}

impl Egress {
    pub(crate) fn proxy(&self, network: Network) -> Option<&Arc<Proxy>> {
        match network {
            Network::ControlPlane => self.control_plane.as_ref(),
            Network::Cluster => self.cluster.as_ref(),
            Network::Outside => None,
        }
    }

    /// Connects to a node, pod or service.
    pub(crate) async fn to_cluster(&self, host: &str, port: u16) -> io::Result<Connection> {
        match &self.cluster {
            Some(proxy) => proxy.connect(host, port).await,
            None => connect_tcp(host, port).await,
        }
    }
}

impl Proxy {
    pub async fn connect(&self, host: &str, port: u16) -> io::Result<Connection> {
        let target = join_host_port(host, port);
        match self {
            Proxy::HttpConnect(tunnel) => tunnel.open(&target).await,
            Proxy::Grpc(socket) => konnectivity::open(socket, target).await.map_err(io::Error::other),
        }
    }
}
