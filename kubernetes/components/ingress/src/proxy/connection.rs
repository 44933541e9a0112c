//! One client's connection: TLS, HTTP/1 or HTTP/2, and its end when it is idle or stalled.

use std::{
    convert::Infallible,
    future::poll_fn,
    io,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Poll, ready},
    time::Duration,
};

use http::{HeaderValue, Request, Version, header::CONNECTION};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{rt::TokioIo, server::conn::auto};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use super::{
    Proxy,
    batch::Batching,
    body::{ResponseBody, StallLimit},
    budget::Account,
    forward, proxy_protocol,
    query::{Escaping, Heads},
    record::Record,
    refusals::{Peer, Role},
    socket::{BUFFER, ClientSocket},
    stream,
    tls::{self, Accepted, ClientVerdict},
};
use crate::config::{ANY_HOST, Frontend, Transport};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Idleness is checked in ticks, so that a request sets no timer.
const TICK: Duration = Duration::from_secs(5);
/// A connection without a request is closed after this time, also if a request's head trickles in. It is longer than
/// the 60 s for which load balancers commonly keep theirs.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
const DRAINING_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client may accept none of the data that waits for it.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_HEAD: u32 = 64 * 1024;
const MAX_STREAMS: u32 = 128;
/// What an HTTP/2 stream queues beyond the chunk that it is sending.
pub const SEND_BUFFER: usize = 16 * 1024;
/// h2 closes a connection whose unread small frames take more memory than half of this window. This size lets a gRPC
/// client fill one stream's window of 1 MiB with messages of 16 bytes.
const CONNECTION_WINDOW: u32 = 32 << 20;

pub struct Connection {
    pub proxy: Arc<Proxy>,
    pub client: IpAddr,
    /// The same address as text.
    pub client_header: HeaderValue,
    pub local: SocketAddr,
    /// The key of the frontend, and the port of its sites.
    pub port: u16,
    pub frontend: Frontend,
    pub is_tls: bool,
    /// Whether a PROXY header names port 443 on a plain connection. As in ingress-nginx, the balancer has ended TLS then.
    pub is_behind_tls: bool,
    /// The name that the client gave in the TLS handshake, in lower case.
    pub server_name: Option<String>,
    /// Present if the handshake asked for a client certificate.
    pub client_certificate: Option<Box<ClientVerdict>>,
    pub account: Arc<Account>,
    pub heads: Arc<Heads>,
    is_http2: AtomicBool,
}

impl Connection {
    pub fn peer(&self) -> Peer {
        Peer { role: Role::Client, address: self.client, host: self.server_name.clone() }
    }
}

pub async fn serve(
    proxy: Arc<Proxy>,
    mut stream: TcpStream,
    client: SocketAddr,
    port: u16,
    frontend: Frontend,
    account: Arc<Account>,
) -> io::Result<()> {
    let mut client = client.ip().to_canonical();
    let local = stream.local_addr()?;
    let mut is_behind_tls = false;
    if proxy.table().settings.proxy_protocol.iter().any(|network| network.contains(&client)) {
        // A peer that stops within the header causes no event.
        let reading = timeout(HANDSHAKE_TIMEOUT, proxy_protocol::read_client(&mut stream));
        let Some(named) = Box::pin(account.unless_shed(reading)).await else { return Ok(()) };
        if let Some(named) = named?? {
            client = named.address.to_canonical();
            is_behind_tls = named.server_port == 443 && frontend.transport == Transport::Http;
        }
    }
    let socket = ClientSocket::new(stream, account.clone())?;
    let connection = Connection {
        proxy,
        client,
        client_header: client.to_string().try_into().map_err(io::Error::other)?,
        local: SocketAddr::new(local.ip().to_canonical(), local.port()),
        port,
        frontend,
        is_tls: frontend.transport == Transport::Tls,
        is_behind_tls,
        server_name: None,
        client_certificate: None,
        account: account.clone(),
        heads: Arc::default(),
        is_http2: AtomicBool::new(false),
    };
    // The futures are boxed so that a plain connection does not have the size of one with TLS.
    let serving: futures::future::BoxFuture<'_, _> = match frontend.transport {
        Transport::Http => Box::pin(serve_http(socket, Arc::new(connection))),
        Transport::Tls => Box::pin(serve_tls(socket, connection)),
        Transport::Tcp => {
            let site = connection.proxy.table().site(port, ANY_HOST).cloned();
            Box::pin(stream::serve(socket, Vec::new(), site.ok_or(io::ErrorKind::NotFound)?, connection))
        }
    };
    account.unless_shed(serving).await.unwrap_or(Ok(()))
}

async fn serve_tls(socket: ClientSocket, mut connection: Connection) -> io::Result<()> {
    // A client that stops within the handshake causes no event.
    match timeout(HANDSHAKE_TIMEOUT, Box::pin(tls::accept(socket, &mut connection))).await?? {
        Accepted::Terminated(socket, None) => serve_http(socket, Arc::new(connection)).await,
        Accepted::Terminated(socket, Some(site)) => stream::serve(socket, Vec::new(), site, connection).await,
        Accepted::Passed(socket, hello, site) => stream::serve(socket, hello, site, connection).await,
    }
}

async fn serve_http(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    connection: Arc<Connection>,
) -> io::Result<()> {
    let mut builder = auto::Builder::new(StallLimit(STALL_TIMEOUT));
    builder.http1().max_buf_size(BUFFER).preserve_header_case(true).title_case_headers(true);
    builder.http2().max_concurrent_streams(MAX_STREAMS).max_header_list_size(MAX_HEAD);
    builder.http2().initial_connection_window_size(CONNECTION_WINDOW).max_send_buf_size(SEND_BUFFER);
    let own = connection.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        own.is_http2.store(request.version() == Version::HTTP_2, Relaxed);
        own.heads.begin(&request);
        let connection = own.clone();
        let mut record = Record::of_request(&request, own.clone());
        async move {
            let mut response = forward::respond(request, &connection, &mut record).await;
            if connection.proxy.is_draining.load(Relaxed) && !connection.is_http2.load(Relaxed) {
                response.headers_mut().entry(CONNECTION).or_insert(HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response.map(|content| ResponseBody::new(content, record)))
        }
    });
    let [socket, batch] = Batching::new(socket);
    let socket = TokioIo::new(Escaping::new(socket, connection.heads.clone()));
    let mut serving = pin!(builder.serve_connection_with_upgrades(socket, service));
    // Silence causes no event.
    let mut tick = pin!(sleep(TICK));
    let account = &connection.account;
    let mut written = (0, Instant::now());
    let mut has_yielded = false;
    loop {
        let served = poll_fn(|context| {
            if !connection.is_http2.load(Relaxed) {
                return serving.as_mut().poll(context).map(drop);
            }
            // The other streams that are ready run first, so that their frames join the batch.
            has_yielded = !has_yielded && account.requests() > 1;
            if has_yielded {
                ready!(pin!(tokio::task::yield_now()).poll(context));
            }
            batch.collect();
            let has_ended = serving.as_mut().poll(context).is_ready();
            let has_failed = matches!(batch.poll_send(context), Poll::Ready(Err(_)));
            if has_ended || has_failed { Poll::Ready(()) } else { Poll::Pending }
        });
        tokio::select! {
            biased;
            () = served => return Ok(()),
            () = &mut tick => tick.as_mut().reset(Instant::now() + TICK),
        }
        if !account.has_unsent_data() || account.sent() != written.0 {
            written = (account.sent(), Instant::now());
        }
        let idle = account.idle_time();
        if idle > IDLE_TIMEOUT + 2 * TICK || written.1.elapsed() > STALL_TIMEOUT {
            return Ok(());
        }
        // Closing an HTTP/1 connection could cross the client's next request, so a draining proxy prefers to say so in
        // a response. HTTP/2 has GOAWAY.
        let may_drain = idle > DRAINING_IDLE_TIMEOUT || connection.is_http2.load(Relaxed);
        if idle >= IDLE_TIMEOUT || (may_drain && connection.proxy.is_draining.load(Relaxed)) {
            serving.as_mut().graceful_shutdown();
        }
    }
}
