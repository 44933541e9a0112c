//! Listeners and connections: gRPC and HTTP on one port, told apart by their paths.

use std::{
    convert::Infallible,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use axum::{Router, response::IntoResponse as _};
use bytes::{Bytes, BytesMut};
use futures::{
    FutureExt as _,
    future::{BoxFuture, Either},
};
use http::{Extensions, HeaderMap, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use http2::{
    BoxError, PREFACE,
    server::{self, Settings},
};
use hyper::{
    body::{Body as HttpBody, Incoming},
    server::conn::http1,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};
use tonic::metadata::MetadataMap;
use tower::ServiceExt as _;

use crate::{
    config::Connections,
    grpc::{Grpc, Unary},
    guard::answers::Answers,
    listen::{Io, Listener, Socket},
    origin::Origin,
    rpc_count::Kind,
    tls::{self, ClientCertificate},
    turned_away,
};

/// What is read at once of what a client begins with.
const BEGIN_BYTES: usize = 4096;
/// What a client gets to say whether it speaks HTTP/1 or 2. hyper gives it as long for the headers of HTTP/1.
const BEGIN_MAX: Duration = Duration::from_secs(30);
/// The limit of Go's server for the headers of HTTP/1.
const HEAD_BYTES_MAX: usize = 1 << 20;
/// After an error of accept, such as too many open files: the time for connections to end.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long a connection waits for another one's place before it is refused.
const PLACE_MAX: Duration = Duration::from_secs(1);

/// Serves connections until told to stop; then lets them end what they are at.
#[derive(Clone)]
pub struct Server {
    settings: Settings,
    /// Of all listeners together; none for members, who are few.
    limit: Option<Arc<Limit>>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

/// How many connections may be open.
struct Limit {
    places: Arc<Semaphore>,
    /// For those that wait for a place, and are told in the end that there is none.
    waiting: Arc<Semaphore>,
    connections_max: usize,
    is_told: AtomicBool,
}

/// What a connection has from when it was accepted until it ends.
struct Place {
    /// Else it waits for one.
    is_served: bool,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Limit {
    async fn place(&self) -> Place {
        let free = self.places.clone().try_acquire_owned();
        let is_served = free.is_ok();
        let permit = match free {
            Ok(permit) => permit,
            Err(_) => self.waiting.clone().acquire_owned().await.expect("it is never closed"),
        };
        Place { is_served, _permit: Some(permit) }
    }

    /// One that is given back soon: clients that leave all at once make room for others. None: there is none.
    async fn next_place(&self) -> Option<OwnedSemaphorePermit> {
        let place = timeout(PLACE_MAX, self.places.clone().acquire_owned()).await;
        if place.is_err() && !self.is_told.swap(true, Ordering::Relaxed) {
            let connections_max = self.connections_max;
            tracing::warn!(
                connections_max,
                "too many open connections, further ones are refused: raise the limit of open files"
            );
        }
        Some(place.ok()?.expect("it is never closed"))
    }
}

/// How a connection may come in at a listener.
#[derive(Clone)]
struct Door {
    grpc: Option<Grpc>,
    routes: Router,
    is_plain: bool,
    tls: Option<Arc<tls::Acceptor>>,
}

/// An encrypted connection, or a plain one, and what is known of its other end.
struct Accepted {
    io: Io,
    is_secured: bool,
    certificate: Option<ClientCertificate>,
}

impl Server {
    pub fn new(connections: Connections, stop: CancellationToken) -> Self {
        let settings = Settings {
            streams_max: connections.max_concurrent_streams,
            keepalive_interval: connections.keepalive_interval,
            keepalive_timeout: connections.keepalive_timeout,
            ping_min_time: connections.ping_min_time,
        };
        Server { settings, limit: None, stop, tasks: TaskTracker::new() }
    }

    /// One that members use among themselves: they ping as often as they need to.
    pub fn for_members(connections: Connections, stop: CancellationToken) -> Self {
        Server::new(Connections { ping_min_time: None, ..connections }, stop)
    }

    /// One that serves no more than `connections_max` connections at once. The next ones are told so.
    pub fn with_limit(self, connections_max: usize) -> Self {
        let limit = Limit {
            places: Arc::new(Semaphore::new(connections_max.min(Semaphore::MAX_PERMITS))),
            waiting: Arc::new(Semaphore::new(turned_away::AT_ONCE)),
            connections_max,
            is_told: AtomicBool::new(false),
        };
        Server { limit: Some(Arc::new(limit)), ..self }
    }

    /// Begins to accept. The routes have a fallback. A listener for TLS needs an acceptor.
    pub fn start(&self, listener: Listener, routes: Router, tls: Option<&Arc<tls::Acceptor>>) {
        self.start_with(None, listener, routes, tls);
    }

    /// Like [`Server::start`]; calls of the services that are called often do not go by the routes.
    pub fn start_with(&self, grpc: Option<Grpc>, listener: Listener, routes: Router, tls: Option<&Arc<tls::Acceptor>>) {
        let door = Door { grpc, routes, is_plain: listener.is_plain, tls: tls.filter(|_| listener.is_tls).cloned() };
        self.tasks.spawn(self.clone().accept(listener, door));
    }

    /// Returns when all connections have ended.
    pub async fn ended(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    async fn accept(self, listener: Listener, door: Door) {
        let next = async || {
            let (socket, remote) = listener.accept().await?;
            let place = match &self.limit {
                Some(limit) => limit.place().await,
                None => Place { is_served: true, _permit: None },
            };
            io::Result::Ok((socket, remote, place))
        };
        while let Some(accepted) = self.stop.run_until_cancelled(next()).await {
            match accepted {
                Ok((socket, remote, place)) => {
                    let (server, door) = (self.clone(), door.clone());
                    self.tasks.spawn(server.attend(socket, remote, door, place));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    // A delay: that a file is closed somewhere, so that there is room for a connection, is told to nobody.
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Serves a connection in its place, or says that there is none.
    async fn attend(self, socket: Socket, remote: Option<SocketAddr>, door: Door, place: Place) {
        let (false, Some(limit)) = (place.is_served, self.limit.clone()) else {
            self.serve(socket, remote, door).await;
            return drop(place);
        };
        let next = self.stop.run_until_cancelled(limit.next_place()).await;
        match next {
            Some(Some(next)) => {
                drop(place);
                self.serve(socket, remote, door).await;
                drop(next);
            }
            Some(None) => {
                self.turn_away(socket, remote, door).await;
                drop(place);
            }
            None => {}
        }
    }

    async fn turn_away(self, socket: Socket, remote: Option<SocketAddr>, door: Door) {
        let opened = async {
            let mut accepted = door.open(socket, remote).await?;
            let begun = begin(&mut accepted.io).await.ok()?;
            Some((accepted.io, begun))
        };
        let opened = self.stop.run_until_cancelled(timeout(turned_away::ANSWER_MAX, opened)).await;
        if let Some(Ok(Some((io, begun)))) = opened {
            turned_away::turn_away(io, &begun).await;
        }
    }

    async fn serve(self, socket: Socket, remote: Option<SocketAddr>, door: Door) {
        let opened = async {
            let mut accepted = door.open(socket, remote).await?;
            let begun = timeout(BEGIN_MAX, begin(&mut accepted.io)).await.ok()?.ok()?;
            Some((accepted, begun))
        };
        let Some(Some((accepted, mut begun))) = self.stop.run_until_cancelled(opened).await else { return };
        let Accepted { io, is_secured, certificate } = accepted;
        let origin = Arc::new(Origin { is_secured, certificate, answers: Answers::new() });
        let caller = Caller { grpc: door.grpc, routes: door.routes, origin };
        if begun.starts_with(PREFACE) {
            let input = begun.split_off(PREFACE.len());
            server::serve(io, input, caller, self.settings, &self.stop).await;
        } else {
            self.serve_http1(Prefixed { begun, io }, caller).await;
        }
    }

    async fn serve_http1(&self, io: Prefixed, caller: Caller) {
        let service = hyper::service::service_fn(move |request: Request<Incoming>| caller.route(request));
        let mut builder = http1::Builder::new();
        builder.max_buf_size(HEAD_BYTES_MAX);
        let connection = builder.timer(TokioTimer::new()).serve_connection(TokioIo::new(io), service).with_upgrades();
        tokio::pin!(connection);
        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            () = self.stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "a connection ended");
        }
    }
}

/// What a client has begun with: as much as tells HTTP/2 from 1, and what came with it.
async fn begin(io: &mut Io) -> io::Result<BytesMut> {
    let mut begun = BytesMut::with_capacity(BEGIN_BYTES);
    while begun.len() < PREFACE.len() && PREFACE.starts_with(&begun) {
        if io.read_buf(&mut begun).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(begun)
}

/// A stream of which some has been read already.
struct Prefixed {
    begun: BytesMut,
    io: Io,
}

impl AsyncRead for Prefixed {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.begun.is_empty() {
            return Pin::new(&mut self.io).poll_read(cx, buf);
        }
        let length = self.begun.len().min(buf.remaining());
        buf.put_slice(&self.begun.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Prefixed {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// What carries out the requests of a connection.
struct Caller {
    /// None: they go by the routes.
    grpc: Option<Grpc>,
    routes: Router,
    origin: Arc<Origin>,
}

impl Caller {
    /// The services for a request that may bypass the routes. That of a web page may not: they check its origin.
    fn direct(&self, headers: &HeaderMap) -> Option<&Grpc> {
        self.grpc.as_ref().filter(|_| !headers.contains_key(header::ORIGIN))
    }

    fn route<B>(
        &self,
        mut request: Request<B>,
    ) -> impl Future<Output = Result<Response<axum::body::Body>, Infallible>> + Send + use<B>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        request.extensions_mut().insert(self.origin.clone());
        self.routes.clone().oneshot(request.map(axum::body::Body::new))
    }
}

/// A kind of unary call: found once for all whose headers are the same.
struct Call {
    call: Unary,
    kind: Arc<Kind>,
    metadata: MetadataMap,
}

impl server::Handler for Caller {
    type Unary = Arc<Call>;

    fn unary(&self, head: &server::Head) -> Option<Arc<Call>> {
        let (call, kind) = self.direct(&head.headers)?.unary(head.uri.path(), &head.headers)?;
        let mut metadata = MetadataMap::new();
        // What the services ask for.
        for name in ["hasleader", "token", "authorization", "grpcgateway-accept"] {
            if let Some(value) = head.headers.get(name) {
                metadata.as_mut().insert(name, value.clone());
            }
        }
        Some(Arc::new(Call { call, kind, metadata }))
    }

    fn carry_out<O: Send + 'static>(
        &self,
        call: Arc<Call>,
        message: Bytes,
        end: impl FnOnce(server::Message) -> O + Send + 'static,
    ) -> BoxFuture<'static, O> {
        let mut request = tonic::Request::from_parts(call.metadata.clone(), Extensions::new(), message);
        // Where nobody asks for it, it is not paid for.
        if call.call.may_answer_much() || self.origin.is_secured {
            request.extensions_mut().insert(self.origin.clone());
        }
        let grpc = self.grpc.as_ref().expect("it has found the call");
        grpc.carry_out((call.call, call.kind.clone()), request, end)
    }

    fn answer(
        &self,
        mut request: Request<server::Body>,
    ) -> impl Future<Output = Response<server::Content>> + Send + 'static {
        let direct = self.direct(request.headers());
        if let Some(grpc) = direct.filter(|_| Grpc::is_direct(request.uri().path(), request.headers())) {
            request.extensions_mut().insert(self.origin.clone());
            return Either::Left(grpc.answer(request).map(|answer| answer.map(boxed)));
        }
        // In a task of its own, since it may take long: the connection's other requests go on.
        let answer = AbortOnDropHandle::new(tokio::spawn(self.route(request)));
        Either::Right(answer.map(|answer| match answer {
            Ok(Ok(answer)) => answer.map(boxed),
            Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response().map(boxed),
        }))
    }
}

fn boxed<B>(body: B) -> server::Content
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    body.map_err(Into::into).boxed_unsync()
}

impl Door {
    /// The connection in the way it comes in; `None` when there is no one to serve.
    async fn open(&self, socket: Socket, remote: Option<SocketAddr>) -> Option<Accepted> {
        let tls = match &self.tls {
            Some(tls) if !self.is_plain => tls,
            Some(tls) if timeout(BEGIN_MAX, socket.begins_with_tls()).await.ok()? => tls,
            _ => return Some(Accepted { io: Io::Plain(socket), is_secured: false, certificate: None }),
        };
        let (stream, certificate) = tls.accept(socket, remote).await?;
        Some(Accepted { io: Io::Tls(Box::new(stream)), is_secured: true, certificate })
    }
}
