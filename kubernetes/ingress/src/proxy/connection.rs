//! One client's connection: TLS, HTTP/1 or HTTP/2, and its end when it is idle.

use std::{
    convert::Infallible,
    io,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use http::{HeaderValue, Request, Version};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;

use super::{Proxy, forward, tune};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Idleness is counted in ticks, so that a request sets no timer.
const TICK: Duration = Duration::from_secs(5);
/// A connection without a request is closed after this many ticks, also if a request's head trickles in. It is longer
/// than the 60 s for which load balancers commonly keep theirs.
const IDLE_TICKS: u32 = 15;
/// The same while the proxy drains.
const DRAINING_IDLE_TICKS: u32 = 2;
const MAX_HEAD: usize = 64 * 1024;
/// For each direction of an HTTP/1 connection.
pub const BUFFER: usize = 128 * 1024;
const MAX_STREAMS: u32 = 128;
/// h2 closes a connection whose unread small frames take more memory than half of this window. This size lets a gRPC
/// client fill one stream's window of 1 MiB with messages of 16 bytes.
const CONNECTION_WINDOW: u32 = 32 << 20;

pub struct Connection {
    pub proxy: Arc<Proxy>,
    pub client: IpAddr,
    /// The same address as text.
    pub client_header: HeaderValue,
    pub local: SocketAddr,
    pub is_tls: bool,
    /// The name that the client gave in the TLS handshake.
    pub server_name: Option<String>,
    is_http2: AtomicBool,
    requests: AtomicUsize,
    idle_ticks: AtomicU32,
    _permit: OwnedSemaphorePermit,
}

/// Marks a connection as busy, from a request's head to the end of its response.
pub struct Busy(pub Arc<Connection>);

impl Busy {
    fn new(connection: Arc<Connection>) -> Self {
        connection.requests.fetch_add(1, Relaxed);
        Self(connection)
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.idle_ticks.store(0, Relaxed);
        self.0.requests.fetch_sub(1, Relaxed);
    }
}

pub async fn serve(
    proxy: Arc<Proxy>,
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    permit: OwnedSemaphorePermit,
) -> io::Result<()> {
    tune(&stream)?;
    let (client, local) = (stream.peer_addr()?.ip().to_canonical(), stream.local_addr()?);
    let mut connection = Connection {
        proxy,
        client,
        client_header: client.to_string().try_into().map_err(io::Error::other)?,
        local: SocketAddr::new(local.ip().to_canonical(), local.port()),
        is_tls: tls.is_some(),
        server_name: None,
        is_http2: AtomicBool::new(false),
        requests: AtomicUsize::new(0),
        idle_ticks: AtomicU32::new(0),
        _permit: permit,
    };
    // The futures are boxed so that a plain connection does not have the size of one with TLS.
    match tls {
        None => Box::pin(serve_http(stream, Arc::new(connection))).await,
        Some(tls) => {
            let serving = async {
                let stream = timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await??;
                connection.server_name = stream.get_ref().1.server_name().map(str::to_owned);
                serve_http(stream, Arc::new(connection)).await;
                io::Result::Ok(())
            };
            Box::pin(serving).await?;
        }
    }
    Ok(())
}

async fn serve_http(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static, connection: Arc<Connection>) {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(BUFFER).title_case_headers(true);
    builder.http2().max_concurrent_streams(MAX_STREAMS).max_header_list_size(MAX_HEAD as u32);
    builder.http2().initial_connection_window_size(CONNECTION_WINDOW);
    let own = connection.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        own.is_http2.store(request.version() == Version::HTTP_2, Relaxed);
        let busy = Busy::new(own.clone());
        async move { Ok::<_, Infallible>(forward::respond(request, busy).await) }
    });
    let mut serving = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
    let mut tick = pin!(sleep(TICK));
    loop {
        tokio::select! {
            biased;
            _ = &mut serving => return,
            () = &mut tick => tick.as_mut().reset(Instant::now() + TICK),
        }
        let is_idle = connection.requests.load(Relaxed) == 0;
        let ticks = if is_idle { connection.idle_ticks.fetch_add(1, Relaxed) + 1 } else { 0 };
        // Closing an HTTP/1 connection could cross the client's next request, so a draining proxy prefers to say so in
        // a response. HTTP/2 has GOAWAY.
        let is_draining = connection.proxy.is_draining.load(Relaxed);
        if ticks > IDLE_TICKS {
            return;
        }
        if ticks == IDLE_TICKS || (is_draining && (ticks >= DRAINING_IDLE_TICKS || connection.is_http2.load(Relaxed))) {
            serving.as_mut().graceful_shutdown();
        }
    }
}
