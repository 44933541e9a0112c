//! Opens connections to one server.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use network::policies::INGRESS_PROXY_TTL;
use socket2::SockRef;
use tokio::{
    net::{TcpSocket, TcpStream},
    time::timeout,
};

use super::external::Resolver;
use crate::{
    config::Reach,
    proxy::{
        socket::{BackendSocket, tune},
        tls::{Connector, Protocol},
    },
};

/// It allows for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The kernel doubles it. Left alone, it grows to many MiB during a fast download, and fills when the client stops.
const RECEIVE_BUFFER: usize = 96 * 1024;

#[derive(PartialEq, Eq, Hash)]
pub enum Address {
    Endpoint(SocketAddr),
    /// Another `Reach` makes another endpoint, so that no connection that it forbids is used again.
    External(String, u16, Arc<Reach>),
}

pub struct Dialer {
    pub address: Address,
    tls: Option<Arc<Connector>>,
    resolver: Resolver,
}

impl Dialer {
    pub fn new(address: Address, tls: Option<Arc<Connector>>) -> Self {
        Self { address, tls, resolver: Resolver::default() }
    }

    /// `limit` is for connecting, and again for the TLS handshake.
    pub async fn dial(&self, protocol: Protocol, limit: Option<Duration>) -> io::Result<BackendSocket> {
        let stream = match &self.address {
            Address::Endpoint(address) => in_time(connect_to_endpoint(*address), limit).await?,
            Address::External(name, port, reach) => {
                let addresses = self.resolver.resolve(name, *port, reach).await;
                in_time(trust::net::connect_to_any(&addresses), limit).await?
            }
        };
        tune(&stream)?;
        // An HTTP/2 connection is always read, and an external server may be too far away for so small a window.
        if !matches!(protocol, Protocol::Http2) && matches!(self.address, Address::Endpoint(_)) {
            SockRef::from(&stream).set_recv_buffer_size(RECEIVE_BUFFER)?;
        }
        let Some(tls) = &self.tls else { return Ok(BackendSocket::new(stream)) };
        // A server that stops within the handshake causes no event.
        let stream = timeout(limit.unwrap_or(HANDSHAKE_TIMEOUT), Box::pin(tls.connect(stream, protocol))).await??;
        Ok(BackendSocket::new(stream))
    }
}

/// The NetworkPolicies of other nodes recognize the proxy by its TTL.
async fn connect_to_endpoint(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.is_ipv4() {
        SockRef::from(&socket).set_ttl_v4(INGRESS_PROXY_TTL)?;
    } else {
        SockRef::from(&socket).set_unicast_hops_v6(INGRESS_PROXY_TTL)?;
    }
    socket.connect(address).await
}

async fn in_time(
    connecting: impl Future<Output = io::Result<TcpStream>>,
    limit: Option<Duration>,
) -> io::Result<TcpStream> {
    // An address that drops packets causes no event.
    let connected = timeout(limit.unwrap_or(CONNECT_TIMEOUT), connecting).await;
    connected.ok().and_then(Result::ok).ok_or_else(|| io::ErrorKind::NotConnected.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_endpoint_gets_the_ttl_that_policies_recognize() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = connect_to_endpoint(listener.local_addr().unwrap()).await.unwrap();
        assert_eq!(stream.ttl().unwrap(), INGRESS_PROXY_TTL);
    }
}
