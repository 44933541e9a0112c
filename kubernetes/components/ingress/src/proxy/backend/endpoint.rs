//! One server of a backend, with its pools of HTTP/1 and HTTP/2 connections.

use std::{
    error::Error as _,
    future::poll_fn,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use http::{Request, Response, StatusCode, Version};
use hyper::client::conn::{TrySendError, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{
    dial::{Address, Dialer},
    hash,
    http1::Connection,
    pool::Pool,
};
use crate::{
    config::Timeouts,
    proxy::{
        body::{Content, RequestBody, Upload, UploadFault},
        connection::SEND_BUFFER,
        socket::BackendSocket,
        tls::Protocol,
        workers::PerWorker,
    },
};

/// How long an endpoint that accepted no connection is taken only if there is no other.
const AVOID_FOR: Duration = Duration::from_secs(3);
const STREAM_WINDOW: u32 = 128 * 1024;
/// The most streams on one connection, if the server allows them.
const MAX_STREAMS: usize = 1000;
/// How long a new HTTP/2 connection waits to learn the server's limit of streams.
const SETTINGS_WAIT: Duration = Duration::from_millis(250);

pub struct Endpoint {
    /// It is the same on all nodes.
    pub id: u64,
    dialer: Dialer,
    pool: Arc<Pool>,
    /// HTTP/2 connections. Each further reference to one is a stream on it.
    shared: Mutex<PerWorker<Arc<Shared>>>,
    /// Held while an HTTP/2 connection is being opened.
    opening: tokio::sync::Mutex<()>,
    failed_at: Mutex<Option<Instant>>,
}

struct Shared {
    sender: http2::SendRequest<RequestBody>,
    max_streams: Arc<AtomicUsize>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Failure {
    /// The endpoint has certainly not acted on the request.
    NotProcessed,
    NoResponse,
    /// The timeout for reading or sending has passed.
    TimedOut,
    /// The client's body is at fault.
    Upload(UploadFault),
}

impl Endpoint {
    pub(super) fn new(dialer: Dialer) -> Arc<Self> {
        Arc::new(Self {
            id: hash(&dialer.address),
            dialer,
            pool: Pool::new(),
            shared: Mutex::default(),
            opening: tokio::sync::Mutex::default(),
            failed_at: Mutex::default(),
        })
    }

    pub(super) fn configured(&self) -> &Address {
        &self.dialer.address
    }

    /// An external name has none.
    pub fn address(&self) -> Option<SocketAddr> {
        match self.dialer.address {
            Address::Endpoint(address) => Some(address),
            Address::External(..) => None,
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed_at.lock().is_some_and(|at| at.elapsed() < AVOID_FOR)
    }

    pub(super) fn close_idle_connections(&self) {
        self.pool.sweep();
        for list in self.shared.lock().all() {
            let mut is_first = true;
            list.retain(|it| !it.sender.is_closed() && (std::mem::take(&mut is_first) || Arc::strong_count(it) > 1));
        }
    }

    pub async fn connect(&self, protocol: Protocol, limit: Option<Duration>) -> Result<BackendSocket, Failure> {
        let socket = self.dialer.dial(protocol, limit).await;
        *self.failed_at.lock() = socket.is_err().then(Instant::now);
        socket.or(Err(Failure::NotProcessed))
    }

    /// Sends a request in the version of HTTP that it has. Of the timeouts, `connect`, `send` and `read` apply, the
    /// last also to the response's body.
    pub async fn send(&self, request: Request<RequestBody>, timeouts: &Timeouts) -> Result<Response<Content>, Failure> {
        let upload = request.body().upload();
        let is_http2 = request.version() == Version::HTTP_2;
        let (response, lease) = if is_http2 {
            let shared = match self.take_stream() {
                Some(shared) => shared,
                None => Box::pin(self.connect_http2(timeouts.connect)).await?,
            };
            let sending = pin!(shared.sender.clone().try_send_request(request));
            let response = in_time(sending, &upload, timeouts).await?;
            if response.as_ref().is_err_and(|error| http2_error(error.error()).is_some_and(h2::Error::is_go_away)) {
                self.shared.lock().own().retain(|other| !Arc::ptr_eq(other, &shared));
            }
            (response, Lease { http1: None, _stream: Some(shared) })
        } else {
            let mut connection = match self.pool.take() {
                Some(connection) => connection,
                None => Box::pin(self.connect_http1(timeouts.connect)).await?,
            };
            let mut sending = pin!(connection.send(request));
            let driving = poll_fn(|context| connection.drive(context, |context| sending.as_mut().poll(context)));
            let response = in_time(pin!(driving), &upload, timeouts).await?;
            let mut lease = Lease { http1: response.is_ok().then(|| (connection, self.pool.clone())), _stream: None };
            // An upload must go on while the client reads nothing, and a WebSocket has no body that would be polled.
            if !upload.is_complete() || response.as_ref().is_ok_and(|it| it.status() == StatusCode::SWITCHING_PROTOCOLS)
            {
                lease.release();
            }
            (response, lease)
        };
        let response = response.map_err(|error| upload.fault().map_or_else(|| error.into(), Failure::Upload))?;
        Ok(response.map(|body| Content::of_backend(body, is_http2, lease, timeouts.read)))
    }

    async fn connect_http1(&self, limit: Option<Duration>) -> Result<Connection, Failure> {
        Connection::new(self.connect(Protocol::Http1, limit).await?).await.or(Err(Failure::NotProcessed))
    }

    /// A server limits the streams of each connection (RFC 9113, section 5.1.2), and further ones would wait.
    fn take_stream(&self) -> Option<Arc<Shared>> {
        let has_room = |it: &&Arc<Shared>| {
            !it.sender.is_closed() && Arc::strong_count(it) <= it.max_streams.load(Relaxed).min(MAX_STREAMS)
        };
        self.shared.lock().own().iter().find(has_room).cloned()
    }

    async fn connect_http2(&self, limit: Option<Duration>) -> Result<Arc<Shared>, Failure> {
        let began = Instant::now();
        let _opening = self.opening.lock().await;
        if let Some(shared) = self.take_stream() {
            return Ok(shared);
        }
        // Requests that have waited for a failed attempt do not each make their own.
        if self.failed_at.lock().is_some_and(|at| at > began) {
            return Err(Failure::NotProcessed);
        }
        let mut socket = self.connect(Protocol::Http2, limit).await?;
        let settings = socket.first_data_processed();
        // The connection's window is never the limit, so that slow clients do not stall the other streams.
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(1 << 30);
        builder.max_send_buf_size(SEND_BUFFER);
        let (sender, mut connection) = builder.handshake(TokioIo::new(socket)).await.or(Err(Failure::NotProcessed))?;
        // A server that tells protocols apart by the first request sends its settings only after that.
        let _ = timeout(SETTINGS_WAIT, settings).await;
        let max_streams = Arc::new(AtomicUsize::new(connection.current_max_send_streams()));
        let shared = Arc::new(Shared { sender, max_streams: max_streams.clone() });
        host::task::spawn(poll_fn(move |context| {
            max_streams.store(connection.current_max_send_streams(), Relaxed);
            Pin::new(&mut connection).poll(context)
        }));
        self.shared.lock().own().push(shared.clone());
        Ok(shared)
    }
}

/// Waits for a response's head. The time in which the backend waits for the client does not count.
async fn in_time<T>(
    mut response: Pin<&mut impl Future<Output = T>>,
    upload: &Upload,
    timeouts: &Timeouts,
) -> Result<T, Failure> {
    let Some(shortest) = timeouts.read.into_iter().chain(timeouts.send).min() else { return Ok(response.await) };
    let start = Instant::now();
    let mut wait = shortest;
    loop {
        // A backend that stops causes no event.
        if let Ok(response) = timeout(wait, &mut response).await {
            return Ok(response);
        }
        let (since, is_sent) = upload.waiting_since(start);
        let limit = if is_sent { timeouts.read } else { timeouts.send };
        let left = limit.unwrap_or(Duration::MAX).checked_sub(since.elapsed()).ok_or(Failure::TimedOut)?;
        wait = left.min(shortest);
    }
}

fn http2_error(error: &hyper::Error) -> Option<&h2::Error> {
    error.source()?.downcast_ref()
}

impl From<TrySendError<Request<RequestBody>>> for Failure {
    fn from(mut error: TrySendError<Request<RequestBody>>) -> Self {
        // h2 reports a server's GOAWAY only to the streams that it excludes (RFC 9113, section 8.7).
        let is_refused = http2_error(error.error()).is_some_and(|error| {
            error.is_remote() && (error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM))
        });
        if is_refused || error.take_message().is_some() { Self::NotProcessed } else { Self::NoResponse }
    }
}

/// A connection or stream in use.
pub struct Lease {
    http1: Option<(Connection, Arc<Pool>)>,
    _stream: Option<Arc<Shared>>,
}

impl Lease {
    /// Calls `poll`, which waits for the response's body, and drives the connection unless that has a task.
    pub(crate) fn drive<T>(
        &mut self,
        context: &mut Context<'_>,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        match &mut self.http1 {
            Some((connection, _)) => connection.drive(context, poll),
            None => poll(context),
        }
    }

    /// Leaves the rest of both bodies of an HTTP/1 connection to its pool.
    fn release(&mut self) {
        if let Some((connection, pool)) = self.http1.take() {
            pool.release(connection);
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.release();
    }
}
