//! Listening, and the lifetime of a connection. Clients without credentials cannot lock others out or hold on to
//! descriptors.

use std::{
    collections::VecDeque,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use api_client::{Body, BoxError};
use host::task::SpawnInSet as _;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::service::service_fn;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::{AbortHandle, JoinSet},
};
use tracing::{debug, info, warn};

/// The most connections that have had no authorized request. One more closes the oldest.
const MAX_UNTRUSTED: usize = 256;
/// The most concurrent requests on an HTTP/2 connection. Each holds its headers while its token is reviewed.
const MAX_STREAMS: u32 = 16;
/// The unread request bodies of an HTTP/2 connection. No handler reads one.
const WINDOW_BYTES: u32 = 64 << 10;
/// The time for the TLS handshake, and for a request's headers.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection without an authorized request in progress is closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The time that a slow reader gets for the rest of its last response.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(4 * 3600);
const KEEPALIVE: Duration = Duration::from_secs(30);

/// The state of one connection.
#[derive(Clone, Default)]
pub struct Activity {
    trusted: Arc<AtomicBool>,
    /// Authorized requests whose responses have not ended.
    requests: watch::Sender<usize>,
}

/// A guard that keeps a connection open.
pub struct InProgress(watch::Sender<usize>);

impl Drop for InProgress {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl InProgress {
    pub fn until_end_of(self, response: Response<Body>) -> Response<Body> {
        response.map(|body| {
            body.map_err(move |error| {
                // The body owns this closure, and so the guard.
                let _guard = &self;
                error
            })
            .boxed_unsync()
        })
    }
}

impl Activity {
    pub fn authorized(&self) -> InProgress {
        self.trusted.store(true, Ordering::Relaxed);
        self.requests.send_modify(|count| *count += 1);
        InProgress(self.requests.clone())
    }

    fn is_trusted(&self) -> bool {
        self.trusted.load(Ordering::Relaxed)
    }

    async fn idle(&self) {
        let mut requests = self.requests.subscribe();
        loop {
            let is_idle = *requests.borrow_and_update() == 0;
            if tokio::time::timeout(IDLE_TIMEOUT, requests.changed()).await.is_err() && is_idle {
                return;
            }
        }
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    trust::net::bind(address, false)?.listen(1024)
}

pub async fn listen(address: SocketAddr) -> TcpListener {
    let mut logged = false;
    let tracker = ::host::failures::Tracker::new("kubelet");
    loop {
        match bind(address) {
            Ok(listener) => {
                info!(listen = %address, "listening");
                return listener;
            }
            // The previous kubelet may still hold the port.
            Err(_) if logged => {}
            Err(error) => {
                warn!(listen = %address, %error, "failed to listen, retrying; logs, exec and metrics are unavailable");
                tracker.failed(format!("cannot listen on {address}, so logs, exec and metrics fail: {error}"));
                logged = true;
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Runs `serve` for each connection until the caller drops the future, which also closes the connections.
pub async fn accept<F>(listener: TcpListener, serve: impl Fn(TcpStream, Activity) -> F)
where
    F: Future<Output = Result<(), BoxError>> + Send + 'static,
{
    let mut connections = JoinSet::new();
    let mut untrusted: VecDeque<(Activity, AbortHandle)> = VecDeque::new();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                warn!(%error, "failed to accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        untrusted.retain(|(activity, task)| !activity.is_trusted() && !task.is_finished());
        if untrusted.len() >= MAX_UNTRUSTED
            && let Some((_, oldest)) = untrusted.pop_front()
        {
            oldest.abort();
        }
        let _ = stream.set_nodelay(true);
        // Ends followed logs and exec sessions whose client has vanished.
        let _ = SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE));
        let activity = Activity::default();
        let served = serve(stream, activity.clone());
        let task = connections.spawn_boxed(async move {
            if let Err(error) = served.await {
                debug!(%error, "connection ended");
            }
        });
        untrusted.push_back((activity, task));
    }
}

/// Serves HTTP until the connection is closed, upgraded or idle.
pub async fn serve_http<S, F>(
    stream: S,
    activity: Activity,
    handle: impl Fn(Request<Body>) -> F + Clone + Send + 'static,
) -> Result<(), BoxError>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    F: Future<Output = Response<Body>> + Send + 'static,
{
    let service = service_fn(move |request: Request<hyper::body::Incoming>| {
        let response = handle(request.map(|body| body.map_err(BoxError::from).boxed_unsync()));
        async { Ok::<_, std::convert::Infallible>(response.await) }
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HANDSHAKE_TIMEOUT);
    builder.http2().max_concurrent_streams(MAX_STREAMS).initial_connection_window_size(WINDOW_BYTES);
    let mut connection = std::pin::pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
    tokio::select! {
        ended = &mut connection => return ended,
        () = activity.idle() => {}
    }
    if !activity.is_trusted() {
        return Ok(());
    }
    connection.as_mut().graceful_shutdown();
    tokio::time::timeout(DRAIN_TIMEOUT, connection).await?
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use api_client::body;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, duplex},
        time::{Instant, timeout},
    };

    use super::*;

    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: node\r\n\r\n";

    #[tokio::test(start_paused = true)]
    async fn silent_connections_are_closed() {
        let http2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        for sent in [&b""[..], b"PRI", http2] {
            let (mut client, server) = duplex(4096);
            client.write_all(sent).await.unwrap();
            let served = serve_http(server, Activity::default(), |_| async { Response::new(body("")) });
            let begun = Instant::now();
            timeout(IDLE_TIMEOUT * 2, served).await.expect("it stays open").unwrap();
            assert!(begun.elapsed() >= IDLE_TIMEOUT);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_response_keeps_its_connection() {
        let (mut client, server) = duplex(4096);
        let activity = Activity::default();
        let served = serve_http(server, activity.clone(), move |_| {
            let endless = futures::stream::pending::<Result<hyper::body::Frame<bytes::Bytes>, BoxError>>();
            let response = Response::new(http_body_util::StreamBody::new(endless).boxed_unsync());
            std::future::ready(activity.authorized().until_end_of(response))
        });
        client.write_all(REQUEST).await.unwrap();
        assert!(timeout(DRAIN_TIMEOUT * 2, served).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn an_http2_connection_has_a_bounded_number_of_requests() {
        let (mut client, server) = duplex(1 << 16);
        client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
        for stream in 0..MAX_STREAMS + 4 {
            // A HEADERS frame that ends its stream: `GET https://a/`.
            let frame = [&[0, 0, 6, 1, 5][..], &(2 * stream + 1).to_be_bytes(), &[0x82, 0x87, 0x84, 1, 1, b'a']];
            client.write_all(&frame.concat()).await.unwrap();
        }
        let begun = Arc::new(AtomicU32::new(0));
        let counter = begun.clone();
        let served = serve_http(server, Activity::default(), move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            std::future::pending::<Response<Body>>()
        });
        served.await.unwrap();
        assert_eq!(begun.load(Ordering::Relaxed), MAX_STREAMS);
    }

    async fn gets_response(stream: &mut TcpStream) -> bool {
        stream.write_all(REQUEST).await.is_ok() && stream.read(&mut [0; 1024]).await.is_ok_and(|length| length > 0)
    }

    #[tokio::test]
    async fn silent_connections_do_not_keep_others_out() {
        let listener = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(accept(listener, |mut stream, activity| async move {
            while stream.read(&mut [0; 1024]).await? > 0 {
                let _request = activity.authorized();
                stream.write_all(b"ok").await?;
            }
            Ok(())
        }));
        let mut trusted = TcpStream::connect(address).await.unwrap();
        assert!(gets_response(&mut trusted).await);
        let mut silent = Vec::new();
        for _ in 0..=MAX_UNTRUSTED {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        assert!(gets_response(&mut TcpStream::connect(address).await.unwrap()).await);
        assert!(gets_response(&mut trusted).await);
        assert_eq!(timeout(IDLE_TIMEOUT, silent[0].read(&mut [0])).await.unwrap().unwrap(), 0);
        server.abort();
    }
}
