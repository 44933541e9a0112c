//! The cluster's name server. Each node has one, at the same address: the one that kubelets write into pods'
//! `resolv.conf`. The address stands on the node's loopback interface, so a question is answered where it is asked,
//! without a proxy, a pod, or an entry in the kernel's table of connections.
//!
//! Where a Service `kube-dns` has that address and endpoints, as with CoreDNS installed, the service proxy takes the
//! questions before they arrive here.

mod answer;
mod cluster;
mod forward;
mod host;
mod memory;
mod server;

use futures::future::BoxFuture;
use std::{
    io::ErrorKind,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api_client::Caches;
use hickory_proto::rr::Name;
use schema::Object;
use serde_json::json;
use tokio::{
    net::{TcpListener, UdpSocket},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;
use tracing::info;

pub(crate) use self::host::remove;
pub use self::{answer::PodNames, forward::Resolvers};
use self::{
    answer::Zone,
    cluster::Cached,
    forward::Forwarder,
    host::{FALLBACK_PORT, Host},
    server::Server,
};
use crate::Error;

#[derive(Clone, Debug)]
pub struct Options {
    /// Where to listen. Addresses that no interface has are put on the loopback interface.
    pub addresses: Vec<IpAddr>,
    pub port: u16,
    /// `cluster.local`
    pub domain: String,
    /// How many seconds clients may remember an answer.
    pub ttl: u32,
    pub pods: PodNames,
    /// Who knows the names outside the cluster.
    pub resolvers: Resolvers,
}

impl Options {
    pub fn new(address: IpAddr) -> Self {
        Self {
            addresses: vec![address],
            port: 53,
            domain: "cluster.local".into(),
            ttl: 30,
            pods: PodNames::Unverified,
            resolvers: Resolvers::File("/etc/resolv.conf".into()),
        }
    }
}

/// Answers until `stop`.
pub fn dns(caches: Arc<Caches>, options: Options, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let mut domain = Name::from_ascii(&options.domain)
            .map_err(|error| Error::Option(format!("cluster domain {:?}: {error}", options.domain)))?;
        domain.set_fqdn(true);
        let zone = Zone {
            domain: domain.to_lowercase(),
            ttl: options.ttl,
            pods: options.pods,
            addresses: options.addresses.clone(),
        };
        let forwarder = Forwarder::new(options.resolvers.clone(), options.addresses.clone());
        let server = Arc::new(Server::new(zone, Cached::new(&caches, options.pods), forwarder));

        let mut host = Host::new(&options.addresses).await?;
        let mut tasks = JoinSet::new();
        for address in &options.addresses {
            let at = SocketAddr::new(*address, options.port);
            let (socket, listener) = match listen(at).await {
                Err(Error::Listen { source, .. }) if source.kind() == ErrorKind::AddrInUse => {
                    info!(address = %at, "another program has the port, redirecting cluster DNS to port {FALLBACK_PORT}");
                    host.redirect(*address, options.port);
                    listen(SocketAddr::new(*address, FALLBACK_PORT)).await?
                }
                other => other?,
            };
            tasks.spawn(server.clone().packets(socket));
            tasks.spawn(server.clone().connections(listener));
            info!(address = %at, domain = %options.domain, "answering DNS");
        }
        stop.run_until_cancelled(host.keep()).await;
        tasks.shutdown().await;
        host.remove().await
    })
}

async fn listen(at: SocketAddr) -> Result<(UdpSocket, TcpListener), Error> {
    let failed = |source| Error::Listen { at, source };
    Ok((UdpSocket::bind(at).await.map_err(failed)?, TcpListener::bind(at).await.map_err(failed)?))
}

/// The Service that shows the name server to users. Its label keeps service proxies away.
pub fn dns_service(options: &Options) -> Object {
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": "kube-dns",
            "namespace": "kube-system",
            "labels": {
                "k8s-app": "kube-dns",
                "kubernetes.io/cluster-service": "true",
                "kubernetes.io/name": "CoreDNS",
                "service.kubernetes.io/service-proxy-name": "rudder-dns",
            },
        },
        "spec": {
            "clusterIP": options.addresses[0].to_string(),
            "ports": [
                {"name": "dns", "port": 53, "protocol": "UDP"},
                {"name": "dns-tcp", "port": 53, "protocol": "TCP"},
            ],
        },
    })
}
