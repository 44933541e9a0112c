//! Accepts client connections: TLS, then HTTP/1.1 or HTTP/2.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures::future::BoxFuture;
use host::task::SpawnTracked as _;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body_util::BodyExt as _;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use parking_lot::Mutex;
use rustls::server::Acceptor;
use tokio::{net::TcpStream, time::Instant};
use tokio_rustls::LazyConfigAcceptor;
use tokio_util::{io::InspectReader, sync::CancellationToken, task::TaskTracker};
use tower::ServiceExt as _;
use tracing::debug;

use super::{Error, Service, cut_off, drain, edge::Edge};
use crate::{
    api::{PeerAddress, PeerCertificates},
    budget::connections::Connection,
    flow_control::waiting_bodies::{CONNECTION_WINDOW, STREAM_WINDOW, WaitingBodies},
    http::{
        AUDIT_ID,
        body::{self, Body},
        state::Server,
        watch::BookmarkPhase,
    },
    transport::dial::Stream,
};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for the headers of a connection's first request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(32);
/// How long a connection stays open after its last response, unless the headers of another request have arrived.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// How long an idle client gets to acknowledge the shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
/// The limit of an HTTP/2 request's URL and headers. hyper's 16 KiB are too few for a token with many groups.
/// Upstream's 1 MiB would be held by each request that waits.
const HEADER_LIST_BYTES_MAX: u32 = 128 << 10;
/// The number of an HTTP/1 request's headers, which is about what fits into the limit of HTTP/2. A proxy sends one for
/// each group of its user, so hyper's 100 are too few.
const HEADERS_MAX: usize = 2048;
/// The listen backlog. It is large because all kubelets reconnect at once after a restart.
const BACKLOG: u32 = 4096;
/// The kernel would otherwise queue up to 4 MiB for each client that does not read, and report a slow client's progress
/// only in steps of a third of that. Bytes in flight do not count, so this does not limit the throughput.
const KERNEL_UNSENT_BYTES: u32 = 128 << 10;

/// Binds `address` and serves in the background until the server stops. Returns the bound address.
pub async fn listen(address: SocketAddr, server: &Arc<Server>, tasks: &TaskTracker) -> Result<SocketAddr, Error> {
    let failed = |source| Error::Listen { address, source };
    let socket = trust::net::bind_exactly(address, server.registry.config.shares_port).map_err(failed)?;
    let listener = socket.listen(BACKLOG).map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    let server = server.clone();
    let all = tasks.clone();
    tasks.spawn_boxed(async move {
        loop {
            let accepted = tokio::select! {
                () = server.registry.stopping.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, peer)) => {
                    let address = peer.ip().to_canonical();
                    let connection = server.connections.accept(address);
                    let evicted = connection.evicted.clone();
                    let serving = Box::pin(serve(stream, PeerAddress(address), connection, server.clone()));
                    all.spawn_boxed(evicted.run_until_cancelled_owned(serving));
                }
                Err(error) => {
                    // The usual cause is running out of file descriptors, so wait for some connections to close.
                    debug!(%error, "failed to accept a connection");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    });
    Ok(bound)
}

async fn serve(stream: TcpStream, address: PeerAddress, connection: Arc<Connection>, server: Arc<Server>) {
    let Some(tls) = server.serving.read().clone() else { return };
    let _ = stream.set_nodelay(true);
    let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(KERNEL_UNSENT_BYTES);
    let counted = connection.clone();
    let stream = InspectReader::new(stream, move |bytes: &[u8]| counted.received(bytes.len()));
    let handshake = async {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let host = server.virtual_host.find(start.client_hello().server_name());
        let (tls, service) = host.map_or((tls, None), |host| (host.tls.clone(), Some(host.service.clone())));
        // Unboxed, the connection's future would have room for several copies of the TLS state.
        start.into_stream(tls).await.map(|stream| (Box::new(stream), service))
    };
    let stream = match Box::pin(tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake)).await {
        Ok(Ok((stream, None))) => stream,
        Ok(Ok((stream, Some(service)))) => return Box::pin(serve_virtual_host(stream, service, &server)).await,
        Ok(Err(error)) => return debug!(%error, "TLS handshake failed"),
        Err(_late) => return debug!("TLS handshake timed out"),
    };
    let certificates = stream.get_ref().1.peer_certificates();
    let certificates =
        certificates.map(|chain| PeerCertificates(chain.iter().map(|one| one.clone().into_owned()).collect()));
    let closing = server.registry.stopping.child_token();
    let limits = server.registry.config.limits.clone();
    let close = closing.clone();
    let streams = limits.streams;
    let revoked = revoked(server.clone(), certificates.clone());
    let edge = Edge::new(server.pool.unsent.clone());
    let phase = BookmarkPhase::random();
    let waiting_bodies = WaitingBodies::default();
    let handle = move |mut request: Request<Incoming>| {
        let server = server.clone();
        if request.version() == http::Version::HTTP_2 && rand::random::<f64>() < limits.goaway_chance {
            close.cancel();
        }
        if let Some(certificates) = &certificates {
            request.extensions_mut().insert(certificates.clone());
        }
        connection.received_headers(request.version() == http::Version::HTTP_2);
        request.extensions_mut().insert(address);
        request.extensions_mut().insert(connection.clone());
        if request.method() == http::Method::GET {
            request.extensions_mut().insert(phase);
        } else if request.version() == http::Version::HTTP_2 {
            request.extensions_mut().insert(waiting_bodies.clone());
        }
        // The task of an HTTP/2 stream would otherwise keep this future's size for the whole of a watch.
        Box::pin(cut_off::answer(server, drain::when_dropped(request), close.clone()))
    };
    tokio::select! {
        () = serve_http(stream, edge, streams, closing, handle) => {}
        () = revoked => debug!("closed a connection whose client CA was removed"),
    }
}

async fn serve_virtual_host(stream: impl Stream + 'static, service: Service, server: &Server) {
    let handle = move |request: Request<Incoming>| -> BoxFuture<'static, Response<Body>> {
        let request = request.map(|body| body.map_err(Into::into).boxed_unsync());
        let response: BoxFuture<'static, _> = Box::pin(service.clone().oneshot(request));
        Box::pin(async { response.await.unwrap_or_else(|error| body::response(500, "text/plain", error.to_string())) })
    };
    let edge = Edge::new(server.pool.unsent.clone());
    let closing = server.registry.stopping.child_token();
    serve_http(stream, edge, server.registry.config.limits.streams, closing, handle).await;
}

/// Returns when a reload has removed the CA of this client certificate. Its watches would otherwise stay open.
async fn revoked(server: Arc<Server>, certificates: Option<PeerCertificates>) {
    let mut renewals = server.registry.renewed.subscribe();
    let is_trusted = || certificates.as_ref().is_some_and(|peer| server.authenticator.trusts(peer));
    let mut was_trusted = is_trusted();
    while renewals.changed().await.is_ok() {
        match (was_trusted, is_trusted()) {
            (true, false) => return,
            (_, now) => was_trusted = now,
        }
    }
    std::future::pending().await
}

/// The requests in progress on a connection, and when it becomes idle if there are none.
struct Activity(Mutex<(usize, Instant)>);

/// Counts a request as in progress until its response body is dropped.
struct InProgress(Arc<Activity>);

impl Activity {
    fn begin(self: &Arc<Self>) -> InProgress {
        self.0.lock().0 += 1;
        InProgress(self.clone())
    }

    async fn idle(&self) {
        loop {
            let (requests, deadline) = *self.0.lock();
            if requests == 0 && deadline <= Instant::now() {
                return;
            }
            tokio::time::sleep_until(if requests == 0 { deadline } else { Instant::now() + IDLE_TIMEOUT }).await;
        }
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        *state = (state.0 - 1, Instant::now() + IDLE_TIMEOUT);
    }
}

/// Tells HTTP/2 not to index the headers whose values never repeat. They would fill the table of each connection,
/// which then takes 9 KiB.
fn keep_out_of_header_table(headers: &mut HeaderMap) {
    let now = || HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now())).expect("a date is plain text");
    headers.entry(header::DATE).or_insert_with(now).set_sensitive(true);
    if let Some(id) = headers.get_mut(AUDIT_ID) {
        id.set_sensitive(true);
    }
}

/// Serves until the client disconnects or the connection is idle. hyper has no timeout for the first byte, or for an
/// HTTP/2 connection without requests, so unauthenticated clients could otherwise exhaust the file descriptors.
pub(super) async fn serve_http<F: Future<Output = Response<Body>> + Send + 'static>(
    stream: impl Stream + 'static,
    edge: Edge,
    streams: u32,
    closing: CancellationToken,
    handle: impl Fn(Request<Incoming>) -> F,
) {
    let activity = Arc::new(Activity(Mutex::new((0, Instant::now() + HEADER_TIMEOUT))));
    let service = service_fn(|request: Request<Incoming>| {
        let edge = edge.clone();
        let version = request.version();
        let in_progress = activity.begin();
        let response = handle(request);
        async move {
            let mut response = edge.response(response.await, version, in_progress);
            keep_out_of_header_table(response.headers_mut());
            Ok::<_, std::convert::Infallible>(response)
        }
    });
    let mut builder = Builder::new(edge.clone());
    // hyper's timeout for headers also runs between requests. `Activity` covers headers that never end.
    builder.http1().header_read_timeout(None).max_headers(HEADERS_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(streams)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .keep_alive_interval(Duration::from_secs(30))
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(edge.socket(stream)), service);
    tokio::pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        _ = closing.run_until_cancelled(activity.idle()) => {
            connection.as_mut().graceful_shutdown();
            let abandoned = async {
                // A request may still be in flight.
                tokio::time::sleep(SHUTDOWN_GRACE).await;
                activity.idle().await;
            };
            tokio::select! {
                ended = connection => ended,
                () = abandoned => Ok(()),
            }
        }
    };
    if let Err(error) = ended {
        debug!(error, "the connection failed");
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::StreamBody;
    use hyper_util::rt::TokioExecutor;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    use super::*;
    use crate::budget::Pool;

    fn edge() -> Edge {
        Edge::new(Pool::new(2, 1 << 30).unsent)
    }

    /// Serves responses that never end, like watches.
    fn served() -> (DuplexStream, tokio::task::JoinHandle<()>) {
        let (client, server) = tokio::io::duplex(1 << 16);
        let endless = |_| async { Response::new(StreamBody::new(futures::stream::pending()).boxed_unsync()) };
        (client, tokio::spawn(serve_http(server, edge(), 100, CancellationToken::new(), endless)))
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_a_request_is_closed() {
        for sent in ["", "PRI * HTTP/2", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "GET / HTTP/1.1\r\n"] {
            let (mut client, serving) = served();
            client.write_all(sent.as_bytes()).await.unwrap();
            tokio::time::timeout(HEADER_TIMEOUT + 2 * SHUTDOWN_GRACE, serving).await.expect(sent).unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_http1_connection_lasts_as_long_as_the_idle_timeout() {
        for unfinished in ["", "GET / HTTP/1.1\r\nHo"] {
            let (mut client, server) = tokio::io::duplex(1 << 16);
            let respond = |_| async { crate::http::body::response(200, "text/plain", "") };
            let serving = tokio::spawn(serve_http(server, edge(), 100, CancellationToken::new(), respond));
            for _ in 0..3 {
                client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
                let mut response = [0; 1024];
                let length = client.read(&mut response).await.unwrap();
                assert!(response[..length].starts_with(b"HTTP/1.1 200"));
                tokio::time::sleep(IDLE_TIMEOUT.saturating_sub(Duration::from_secs(2))).await;
            }
            client.write_all(unfinished.as_bytes()).await.unwrap();
            tokio::time::timeout(2 * SHUTDOWN_GRACE, serving).await.expect(unfinished).unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_can_send_its_whole_body_before_it_reads_a_refusal() {
        const BYTES: usize = 1 << 20;
        let (mut client, server) = tokio::io::duplex(1 << 16);
        let refuse = |request| {
            drop(drain::when_dropped(request));
            async { crate::http::body::response(403, "text/plain", "") }
        };
        tokio::spawn(serve_http(server, edge(), 100, CancellationToken::new(), refuse));
        let head = format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {BYTES}\r\n\r\n");
        // The second body never ends, which must not keep the connection open.
        for sent in [BYTES, BYTES / 2] {
            client.write_all(head.as_bytes()).await.unwrap();
            client.write_all(&vec![b' '; sent]).await.unwrap();
        }
        let mut responses = String::new();
        tokio::time::timeout(HEADER_TIMEOUT / 2, client.read_to_string(&mut responses)).await.unwrap().unwrap();
        assert_eq!(responses.matches("HTTP/1.1 403").count(), 2, "{responses}");
    }

    #[tokio::test]
    async fn a_header_for_each_of_many_groups_fits_into_a_request_over_http1() {
        let (mut client, _serving) = served();
        let groups = "Impersonate-Group: team\r\n".repeat(2000);
        client.write_all(format!("GET / HTTP/1.1\r\nHost: a\r\n{groups}\r\n").as_bytes()).await.unwrap();
        let mut status = [0; 12];
        client.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
    }

    #[tokio::test]
    async fn a_large_token_fits_into_a_request_over_http2() {
        let (client, _serving) = served();
        let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(client));
        let (mut sender, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        let request = Request::get("https://localhost/").header(header::AUTHORIZATION, "a".repeat(100_000));
        assert_eq!(sender.send_request(request.body(String::new()).unwrap()).await.unwrap().status(), 200);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_idle_only_after_its_last_response() {
        let (client, mut serving) = served();
        let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(client));
        let (mut sender, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        let request = || Request::get("https://localhost/").body(String::new()).unwrap();
        let watch = sender.send_request(request()).await.unwrap();
        // The absence of a timeout has no event: the open watch must outlast many of them.
        tokio::time::sleep(10 * IDLE_TIMEOUT).await;
        drop((watch, sender.send_request(request()).await.expect("the connection takes further requests")));
        assert!(tokio::time::timeout(IDLE_TIMEOUT / 2, &mut serving).await.is_err());
        tokio::time::timeout(IDLE_TIMEOUT, serving).await.unwrap().unwrap();
    }
}
