//! Opens connections to one server.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use socket2::SockRef;
use tokio::{net::TcpStream, time::timeout};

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
            Address::Endpoint(address) => connect(&[*address], limit).await?,
            Address::External(name, port, reach) => {
                connect(&self.resolver.resolve(name, *port, reach).await, limit).await?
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

async fn connect(addresses: &[SocketAddr], limit: Option<Duration>) -> io::Result<TcpStream> {
    // An address that drops packets causes no event.
    let connected = timeout(limit.unwrap_or(CONNECT_TIMEOUT), trust::net::connect_to_any(addresses)).await;
    connected.ok().and_then(Result::ok).ok_or_else(|| io::ErrorKind::NotConnected.into())
}
