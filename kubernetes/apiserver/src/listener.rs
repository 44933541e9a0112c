//! Connections from outside: TLS, then HTTP/1.1 or HTTP/2.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use http::Request;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::TaskTracker;
use tracing::debug;

use crate::{
    PeerAddress, PeerCertificates,
    http::{answer, incoming},
    server::{Error, Server},
};

const HANDSHAKE: Duration = Duration::from_secs(10);
/// Connections that wait to be accepted: after a restart all kubelets come at once.
const BACKLOG: u32 = 4096;

/// Listens, and serves in the background until the server stops. Returns the address, whose port may have been 0.
pub async fn listen(address: SocketAddr, server: &Arc<Server>, tasks: &TaskTracker) -> Result<SocketAddr, Error> {
    let listener =
        bind(address, server.registry.config.shares_port).map_err(|source| Error::Listen { address, source })?;
    let bound = listener.local_addr().map_err(|source| Error::Listen { address, source })?;
    let (server, all) = (server.clone(), tasks.clone());
    tasks.spawn(async move {
        loop {
            let accepted = tokio::select! {
                () = server.registry.stopping.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, _)) => drop(all.spawn(serve(stream, server.clone()))),
                Err(error) => {
                    // No file is left for a connection, mostly: some end soon.
                    debug!(%error, "a connection was not accepted");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    });
    Ok(bound)
}

fn bind(address: SocketAddr, is_shared: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(is_shared)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

async fn serve(stream: TcpStream, server: Arc<Server>) {
    let Some(acceptor) = server.serving.read().clone().map(TlsAcceptor::from) else { return };
    let _ = stream.set_nodelay(true);
    let stream = match tokio::time::timeout(HANDSHAKE, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return debug!(%error, "TLS handshake failed"),
        Err(_late) => return debug!("TLS handshake took too long"),
    };
    let address = stream.get_ref().0.peer_addr().ok().map(|address| PeerAddress(address.ip()));
    let shown = stream.get_ref().1.peer_certificates();
    let shown = shown.map(|chain| PeerCertificates(chain.iter().map(|one| one.clone().into_owned()).collect()));
    let closing = server.registry.stopping.child_token();
    let (limits, close) = (server.registry.config.limits.clone(), closing.clone());
    let service = service_fn(move |mut request: Request<Incoming>| {
        let server = server.clone();
        if request.version() == http::Version::HTTP_2 && rand::random::<f64>() < limits.goaway_chance {
            close.cancel();
        }
        if let Some(shown) = &shown {
            request.extensions_mut().insert(shown.clone());
        }
        if let Some(address) = address {
            request.extensions_mut().insert(address);
        }
        async move { Ok::<_, std::convert::Infallible>(answer(server, incoming(request)).await) }
    });
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(Duration::from_secs(32));
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.streams)
        .keep_alive_interval(Duration::from_secs(30))
        .initial_stream_window_size(256 * 1024)
        .initial_connection_window_size(4 * 1024 * 1024);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = closing.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        debug!(error, "a connection broke");
    }
}
