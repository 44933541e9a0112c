//! The DNS server's sockets, and the tasks that serve them.

use std::{
    io::{self, ErrorKind},
    net::SocketAddr,
    sync::Arc,
};

use host::task::SpawnInSet as _;
use socket2::{Domain, Socket, Type};
use tokio::{
    net::{TcpListener, UdpSocket},
    task::JoinSet,
};
use tracing::info;

use super::{Options, cluster::Cluster, host::FALLBACK_PORT, server::Server};
use crate::Error;

const BACKLOG: i32 = 1024;
/// For each direction of a connection. The kernel would let a client that does not read fill megabytes.
const TCP_BUFFER_BYTES: usize = 16 << 10;

/// Bound sockets. Queries wait in them until they are served.
pub struct Sockets(Vec<(UdpSocket, TcpListener)>);

pub struct Serving {
    sockets: Vec<Arc<UdpSocket>>,
    udp: JoinSet<()>,
    tcp: JoinSet<()>,
}

impl Sockets {
    /// Binds the server's addresses, which the node must have. With `is_shared`, another server may have them too. Also
    /// returns those that need a redirect, because another program has their port.
    pub fn bind(options: &Options, is_shared: bool) -> Result<(Self, Vec<SocketAddr>), Error> {
        let mut sockets = Vec::new();
        let mut redirected = Vec::new();
        for address in &options.addresses {
            let at = SocketAddr::new(*address, options.port);
            sockets.push(match listen(at, is_shared) {
                Err(Error::Listen { source, .. }) if source.kind() == ErrorKind::AddrInUse => {
                    info!(address = %at, "the port is in use, redirecting cluster DNS to port {FALLBACK_PORT}");
                    redirected.push(at);
                    listen(SocketAddr::new(*address, FALLBACK_PORT), is_shared)?
                }
                other => other?,
            });
            info!(address = %at, domain = %options.domain, "serving DNS");
        }
        Ok((Self(sockets), redirected))
    }

    pub fn serve<C: Cluster + Send + Sync + 'static>(self, server: &Arc<Server<C>>) -> Serving {
        let mut serving = Serving { sockets: Vec::new(), udp: JoinSet::new(), tcp: JoinSet::new() };
        for (socket, listener) in self.0 {
            let socket = Arc::new(socket);
            serving.sockets.push(socket.clone());
            serving.udp.spawn_boxed(server.clone().serve_udp(socket));
            serving.tcp.spawn_boxed(server.clone().serve_tcp(listener));
        }
        serving
    }
}

impl Serving {
    pub async fn shutdown(mut self) {
        tokio::join!(self.udp.shutdown(), self.tcp.shutdown());
    }

    /// Leaves new queries to the server that shares the ports. Those already received are answered until the result is
    /// dropped.
    pub async fn drain(mut self) -> Self {
        self.tcp.shutdown().await;
        for socket in &self.sockets {
            // A socket that is connected to itself gets no more queries, but keeps its queue and can still respond.
            if let Ok(own) = socket.local_addr() {
                let _ = socket.connect(own).await;
            }
        }
        self
    }
}

fn listen(at: SocketAddr, is_shared: bool) -> Result<(UdpSocket, TcpListener), Error> {
    let bind = |kind| {
        let socket = Socket::new(Domain::for_address(at), kind, None)?;
        socket.set_nonblocking(true)?;
        socket.set_reuse_address(kind == Type::STREAM)?;
        socket.set_reuse_port(is_shared)?;
        socket.bind(&at.into())?;
        io::Result::Ok(socket)
    };
    let both = || {
        let udp = bind(Type::DGRAM)?;
        let tcp = bind(Type::STREAM)?;
        tcp.set_send_buffer_size(TCP_BUFFER_BYTES)?;
        tcp.set_recv_buffer_size(TCP_BUFFER_BYTES)?;
        tcp.listen(BACKLOG)?;
        Ok((UdpSocket::from_std(udp.into())?, TcpListener::from_std(tcp.into())?))
    };
    both().map_err(|source| Error::Listen { at, source })
}
