//! The gRPC services for clients, found by the path of a request.
//!
//! ```text
//! request ── counted, metered ──> a unary call of KV: message in, message out
//!                             ├─> LeaseKeepAlive, Watch: a stream of messages, encoded where they are made
//!                             ├─> etcd's other methods: the table of `methods.rs`
//!                             └─> health and reflection: tonic's router
//! answer  <── counted, held until it is sent
//! ```
//! What happens to every request is done here in one place and not by layers: each layer would put request, answer and
//! what computes it into boxes of its own, which costs as much as the work it does.

use std::{
    collections::{BTreeSet, HashMap},
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context as TaskContext, Poll},
    time::Duration,
};

use axum::Router;
use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, Either},
};
use http::{HeaderMap, HeaderValue, Request, Response};
use http2::{BoxError, server::Message};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use proto::{etcdserverpb::kv_server::Kv as _, raw::watch_server};
use tonic::{
    Status,
    body::Body,
    metadata::MetadataMap,
    server::NamedService,
    service::{RoutesBuilder, interceptor::InterceptedService},
};
use tower::Service;

use crate::{
    admit::voters_only,
    concurrency,
    context::Context,
    embedded::EmbeddedKv,
    guard::{
        answers::{self, Held},
        requests::{Metered, Requests, Share},
    },
    gzip,
    kv::KvService,
    lease::{self, LeaseService},
    methods::{self, Method, Reply},
    rpc_count::{Kind, Received, RpcCount, Sent},
    streaming::{self, Encoded},
    tracing_export::Spans,
    unary,
    watch::{self, WatchService},
};

/// What a request may be longer than `--max-request-bytes` on the wire, as in etcd.
pub const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;

const GRPC_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// A request's body as the services read it.
type RequestBody<B> = Received<Metered<B>>;

/// Cheap to clone.
#[derive(Clone)]
pub struct Grpc {
    kv_service: Arc<KvService>,
    lease_service: Arc<LeaseService>,
    watch_service: Arc<WatchService>,
    methods: Arc<HashMap<&'static str, Method>>,
    others: Router,
    names: Arc<Vec<&'static str>>,
    requests: Requests,
    count: RpcCount,
    message_bytes_max: usize,
}

impl Grpc {
    /// `slow`: a unary call that takes longer is told of in the log.
    pub async fn new(
        ctx: Arc<Context>,
        hub: Arc<watch::Hub>,
        clock: Arc<lease::Clock>,
        slow: Duration,
    ) -> anyhow::Result<Grpc> {
        let max = ctx.limits.max_request_bytes.saturating_add(GRPC_OVERHEAD_BYTES);
        let (health, health_server) = tonic_health::server::health_reporter();
        health.set_service_status("", tonic_health::ServingStatus::Serving).await;
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(proto::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let mut others = Others::default();
        others.add_admitted(&ctx, health_server);
        others.add(reflection().build_v1()?);
        others.add(reflection().build_v1alpha()?);
        let kv = Arc::new(KvService::new(ctx.clone()));
        let watch = Arc::new(WatchService::new(ctx.clone(), hub));
        let lease = Arc::new(LeaseService::new(ctx.clone(), clock));
        let local = concurrency::Local::new(kv.clone(), watch.clone(), lease.clone());
        Ok(Grpc {
            message_bytes_max: max,
            count: RpcCount { metrics: ctx.metrics.clone(), slow, spans: None },
            requests: Requests::new(max),
            methods: Arc::new(methods::table(&ctx, kv.clone(), lease.clone(), local, health)),
            kv_service: kv,
            watch_service: watch,
            lease_service: lease,
            others: others.routes.routes().prepare().into_axum_router(),
            names: Arc::new(others.names),
        })
    }

    /// The same, with a span for each call.
    pub fn traced(self, spans: Spans) -> Grpc {
        Grpc { count: RpcCount { spans: Some(spans), ..self.count }, ..self }
    }

    /// The KV and Watch services for callers in this process.
    pub fn embedded(&self) -> EmbeddedKv {
        EmbeddedKv::new(&self.kv_service, &self.watch_service, &self.count)
    }

    /// Whether this request is one of those that are made often, and so worth a way of its own.
    pub fn is_direct(path: &str, headers: &HeaderMap) -> bool {
        Direct::of(path).is_some() && unary::is_plain(headers)
    }

    /// The services as routes among others.
    pub fn routes(self) -> Router {
        let services = self.methods.keys().filter_map(|path| path.split('/').nth(1));
        let names: BTreeSet<&str> =
            services.chain([watch_server::SERVICE_NAME]).chain(self.names.iter().copied()).collect();
        let add = |routes: Router, name: &str| routes.route_service(&format!("/{name}/{{*method}}"), self.clone());
        names.into_iter().fold(Router::new(), add)
    }

    /// Carries a request out, whose messages are not compressed.
    pub fn answer<B>(&self, mut request: Request<B>) -> impl Future<Output = Response<Answer>> + Send + use<B>
    where
        B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError>,
    {
        let counts = self.count.kind(request.uri().path(), request.headers()).map(Kind::begin);
        let share = Share::default();
        let (received, sent) = counts.unzip();
        if let Some(sent) = &sent {
            sent.pass_span(request.extensions_mut());
        }
        let request = request.map(|body| {
            let body = Metered::new(body, self.requests.clone(), share.clone());
            Received { body, messages: received }
        });
        let answer = self.call(request);
        async move {
            let mut response = answer.await;
            // A unary call has been carried out; a stream goes on with what it holds.
            share.lock().take();
            let held = answers::held(&mut response);
            let sent = sent.and_then(|sent: Sent| sent.unless_ended(response.headers()));
            response.map(|content| Answer { content, sent, _held: held })
        }
    }

    fn call<B>(&self, request: Request<RequestBody<B>>) -> impl Future<Output = Response<Content>> + Send + use<B>
    where
        B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError>,
    {
        match Direct::of(request.uri().path()) {
            Some(Direct::Unary(call)) => Either::Left(Either::Left(self.call_unary(call, request))),
            Some(Direct::Streaming(call)) => {
                Either::Left(Either::Right(std::future::ready(self.call_streaming(call, request))))
            }
            Some(Direct::Other) | None => Either::Right(self.call_other(request.map(axum::body::Body::new))),
        }
    }

    fn call_other(&self, request: Request<axum::body::Body>) -> BoxFuture<'static, Response<Content>> {
        let Some(method) = self.methods.get(request.uri().path()).cloned() else {
            let answer = self.others.clone().call(request);
            return answer.map(|answer| infallible(answer).map(|body| Content::Stream(Body::new(body)))).boxed();
        };
        let max = self.message_bytes_max;
        let answer = async move { method(receive(request, max).await?).await };
        let content = |reply| match reply {
            Reply::Message(message) => Content::Message(message),
            Reply::Messages(messages) => Content::Messages(messages),
        };
        answer.map(move |answer| respond(answer.map(|answer| answer.map(content)))).boxed()
    }

    fn call_unary<B>(
        &self,
        call: Unary,
        request: Request<RequestBody<B>>,
    ) -> impl Future<Output = Response<Content>> + Send + use<B>
    where
        B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError>,
    {
        let (kv, max) = (self.kv_service.clone(), self.message_bytes_max);
        async move {
            let answer = match receive(request, max).await {
                Ok(request) => call.carry_out(kv, request, std::convert::identity).await,
                Err(status) => Err(status),
            };
            respond(answer.map(|answer| answer.map(Content::Message)))
        }
    }

    fn call_streaming<B>(&self, call: Streaming, request: Request<RequestBody<B>>) -> Response<Content>
    where
        B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError>,
    {
        let (parts, body) = request.into_parts();
        let (metadata, max) = (MetadataMap::from_headers(parts.headers), self.message_bytes_max);
        macro_rules! requests {
            () => {
                tonic::Request::from_parts(metadata, parts.extensions, streaming::Requests::new(body, max))
            };
        }
        let answers = match call {
            Streaming::KeepAlive => self.lease_service.keep_alives_encoded(requests!()),
            Streaming::Watch => self.watch_service.watch_encoded(requests!()),
        };
        match answers {
            Ok(answers) => answer_of(Content::Messages(answers)),
            Err(status) => status.into_http(),
        }
    }

    /// The unary call at a path, if it is one that [`Grpc::carry_out`] does, and what counts it.
    pub fn unary(&self, path: &str, headers: &HeaderMap) -> Option<(Unary, Arc<Kind>)> {
        match Direct::of(path)? {
            Direct::Unary(call) if unary::is_plain(headers) => Some((call, self.count.kind(path, headers)?)),
            _ => None,
        }
    }

    /// Carries a unary call out, whose message is there, counts it, and gives what `end` makes of the answer.
    pub fn carry_out<O: Send + 'static>(
        &self,
        (call, kind): (Unary, Arc<Kind>),
        mut request: tonic::Request<Bytes>,
        end: impl FnOnce(Message) -> O + Send + 'static,
    ) -> BoxFuture<'static, O> {
        let counted = kind.begin_unary(request.get_ref().len());
        counted.pass_span(request.extensions_mut());
        call.carry_out(self.kv_service.clone(), request, |answer| {
            counted.end(answer.as_ref().map(|answer| answer.get_ref().len()));
            end(answer.map(|answer| {
                let (_, message, mut extensions) = answer.into_parts();
                (message, answers::held_in(&mut extensions).map(|held| held as http2::server::Held))
            }))
        })
    }
}

/// The unary calls that are made often.
#[derive(Debug, Clone, Copy)]
pub enum Unary {
    Range,
    Put,
    DeleteRange,
    Txn,
}

impl Unary {
    /// Whether the answer may be large.
    pub(crate) fn may_answer_much(self) -> bool {
        !matches!(self, Unary::Put)
    }

    fn carry_out<O: Send + 'static>(
        self,
        kv: Arc<KvService>,
        request: tonic::Request<Bytes>,
        end: impl FnOnce(unary::Encoded) -> O + Send + 'static,
    ) -> BoxFuture<'static, O> {
        match self {
            Unary::Range => unary::carry_out(request, |request| kv.range_encoded(request), end),
            Unary::Put => unary::carry_out(request, |request| kv.put_encoded(request), end),
            Unary::DeleteRange => {
                unary::carry_out(request, async move |request| unary::encoded(kv.delete_range(request).await?), end)
            }
            Unary::Txn => unary::carry_out(request, async move |request| unary::encoded(kv.txn(request).await?), end),
        }
    }
}

/// The calls with messages in both directions.
#[derive(Clone, Copy)]
enum Streaming {
    KeepAlive,
    Watch,
}

enum Direct {
    Unary(Unary),
    Streaming(Streaming),
    Other,
}

impl Direct {
    fn of(path: &str) -> Option<Direct> {
        let (service, method) = path.strip_prefix("/etcdserverpb.")?.split_once('/')?;
        Some(match (service, method) {
            ("KV", "Range") => Direct::Unary(Unary::Range),
            ("KV", "Put") => Direct::Unary(Unary::Put),
            ("KV", "DeleteRange") => Direct::Unary(Unary::DeleteRange),
            ("KV", "Txn") => Direct::Unary(Unary::Txn),
            ("Lease", "LeaseKeepAlive") => Direct::Streaming(Streaming::KeepAlive),
            ("Watch", "Watch") => Direct::Streaming(Streaming::Watch),
            ("KV" | "Lease", _) => Direct::Other,
            _ => return None,
        })
    }
}

/// Reads the only message of a request.
async fn receive<B>(request: Request<B>, bytes_max: usize) -> Result<tonic::Request<Bytes>, Status>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<BoxError>,
{
    let (parts, body) = request.into_parts();
    let message = unary::receive(body, bytes_max).await?;
    Ok(tonic::Request::from_parts(MetadataMap::from_headers(parts.headers), parts.extensions, message))
}

fn respond(answer: Result<tonic::Response<Content>, Status>) -> Response<Content> {
    let (metadata, content, extensions) = match answer {
        Ok(answer) => answer.into_parts(),
        Err(status) => return status.into_http(),
    };
    let mut answer = answer_of(content);
    answer.headers_mut().extend(metadata.into_headers());
    *answer.extensions_mut() = extensions;
    answer
}

fn answer_of(content: Content) -> Response<Content> {
    let mut answer = Response::new(content);
    answer.headers_mut().insert(http::header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    answer
}

fn infallible<T>(result: Result<T, Infallible>) -> T {
    result.unwrap_or_else(|never| match never {})
}

#[derive(Default)]
struct Others {
    routes: RoutesBuilder,
    names: Vec<&'static str>,
}

impl Others {
    fn add<S>(&mut self, service: S)
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
            + NamedService
            + Clone
            + Send
            + Sync
            + 'static,
        S::Future: Send + 'static,
    {
        self.routes.add_service(service);
        self.names.push(S::NAME);
    }

    /// Adds a service that learners refuse, as do members without a leader when the call requires one.
    fn add_admitted<S>(&mut self, ctx: &Arc<Context>, service: S)
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
            + NamedService
            + Clone
            + Send
            + Sync
            + 'static,
        S::Future: Send + 'static,
    {
        self.routes.add_service(InterceptedService::new(service, voters_only(ctx.clone())));
        self.names.push(S::NAME);
    }
}

impl Service<Request<axum::body::Body>> for Grpc {
    type Response = Response<Answer>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Answer>, Infallible>>;

    fn poll_ready(&mut self, _: &mut TaskContext<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<axum::body::Body>) -> Self::Future {
        match request.headers_mut().remove("grpc-encoding").filter(|encoding| encoding != "identity") {
            None => {}
            Some(encoding) if encoding == "gzip" => {
                // The compressed bytes are buffered, so they count against the bound too.
                let metered = |body| axum::body::Body::new(Metered::new(body, self.requests.clone(), Share::default()));
                request = request.map(|body| gzip::decompressed(metered(body), self.message_bytes_max));
            }
            Some(encoding) => {
                let reason = format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}");
                return std::future::ready(Ok(Status::unimplemented(reason).into_http())).boxed();
            }
        }
        self.answer(request).map(Ok).boxed()
    }
}

/// What a service answers.
#[derive(Default)]
enum Content {
    /// One message, and that the call has succeeded.
    Message(Bytes),
    /// The message has been sent.
    Success,
    /// Messages, one or more at a time, and then that the call has succeeded or why not.
    Messages(Encoded),
    Stream(Body),
    /// All has been said in the headers.
    #[default]
    Nothing,
}

/// The body of an answer: what a service gives, counted, and held until it is sent.
#[derive(Default)]
pub struct Answer {
    content: Content,
    sent: Option<Sent>,
    _held: Option<Arc<Held>>,
}

impl HttpBody for Answer {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match std::mem::take(&mut self.content) {
            Content::Message(message) => {
                self.content = Content::Success;
                Some(Ok(Frame::data(message)))
            }
            Content::Success => Some(Ok(Frame::trailers(success()))),
            Content::Messages(mut messages) => {
                let next = messages.poll_next_unpin(cx);
                if matches!(next, Poll::Pending | Poll::Ready(Some(Ok(_)))) {
                    self.content = Content::Messages(messages);
                }
                Some(Ok(match std::task::ready!(next) {
                    Some(Ok(bytes)) => Frame::data(bytes),
                    Some(Err(status)) => Frame::trailers(refusal(&status)),
                    None => Frame::trailers(success()),
                }))
            }
            Content::Stream(mut body) => {
                let frame = Pin::new(&mut body).poll_frame(cx);
                self.content = Content::Stream(body);
                std::task::ready!(frame)
            }
            Content::Nothing => None,
        };
        if let (Some(Ok(frame)), Some(sent)) = (&frame, &mut self.sent) {
            sent.see(frame);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Message(_) | Content::Success | Content::Messages(_) => false,
            Content::Stream(body) => body.is_end_stream(),
            Content::Nothing => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            // Trailers follow: nobody needs to know the length beforehand.
            Content::Message(_) | Content::Success | Content::Messages(_) => SizeHint::default(),
            Content::Stream(body) => body.size_hint(),
            Content::Nothing => SizeHint::with_exact(0),
        }
    }
}

fn refusal(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).expect("a status stands in headers");
    trailers
}

fn success() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    trailers
}
