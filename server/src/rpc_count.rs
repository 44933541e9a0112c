//! Counts RPCs by method and their messages, and by code when they end; makes spans of them, and tells of unary calls
//! that took too long.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{Extensions, HeaderMap, HeaderName};
use http2::message::{Messages, PREFIX_BYTES};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use prometheus::IntCounter;
use tonic::{Code, Status};

use crate::{
    metrics::{Metrics, rpc::Method},
    tracing_export::{Span, Spans, Trace},
};

/// What the client says it is. (etcd: `api/v3rpc/rpctypes/metadatafields.go`.)
const CLIENT_VERSION: HeaderName = HeaderName::from_static("client-api-version");

#[derive(Clone)]
pub struct RpcCount {
    pub metrics: Arc<Metrics>,
    /// A unary call that takes longer is told of in the log.
    pub slow: Duration,
    /// Where calls are traced.
    pub spans: Option<Spans>,
}

impl RpcCount {
    /// What counts the calls at a path with these headers. None where the path is none of an RPC.
    pub fn kind(&self, path: &str, headers: &HeaderMap) -> Option<Arc<Kind>> {
        let rpc = &self.metrics.rpc;
        let method = rpc.method(path)?;
        let version = headers.get(CLIENT_VERSION).and_then(|version| version.to_str().ok());
        let client = rpc.clients(method.is_unary, version);
        let trace = self.spans.as_ref().map(|spans| spans.trace(path, headers));
        Some(Arc::new(Kind { method, client, slow: self.slow, trace }))
    }
}

/// Counts the calls of one method by one kind of client.
pub struct Kind {
    method: Arc<Method>,
    client: IntCounter,
    slow: Duration,
    trace: Option<Trace>,
}

impl Kind {
    /// Counts that a call begins; gives what counts the messages of its request, and its answer.
    pub fn begin(self: Arc<Self>) -> (Counted, Sent) {
        let method = &self.method;
        let received = Counted::new(&method.received, &method.received_bytes);
        let messages = Counted::new(&method.sent, &method.sent_bytes);
        (received, Sent { end: self.begun(), messages })
    }

    /// Counts that a unary call begins whose message, of so many bytes, is there.
    pub(crate) fn begin_unary(self: Arc<Self>, bytes: usize) -> Unary {
        self.method.received.inc();
        self.method.received_bytes.inc_by(bytes as u64);
        Unary(self.begun())
    }

    /// Counts that a stream begins whose responses are not encoded.
    pub(crate) fn begin_stream(self: Arc<Self>) -> Streamed {
        Streamed(self.begun())
    }

    /// From here on the end is counted in any case: when the client goes away, on drop.
    fn begun(self: Arc<Self>) -> End {
        self.method.started.inc();
        self.client.inc();
        let span = self.trace.as_ref().map(Trace::begin);
        End { kind: self, began: Instant::now(), is_counted: false, span }
    }
}

/// Counts the answer to a unary call.
pub struct Unary(End);

impl Unary {
    /// See [`End::pass_span`].
    pub(crate) fn pass_span(&self, request: &mut Extensions) {
        self.0.pass_span(request);
    }

    /// Of a message of so many bytes with its prefix, or a refusal.
    pub fn end(mut self, answer: Result<usize, &Status>) {
        match answer {
            Ok(bytes) => {
                let method = &self.0.kind.method;
                method.sent.inc();
                method.sent_bytes.inc_by((bytes - PREFIX_BYTES) as u64);
                self.0.count(Code::Ok);
            }
            Err(status) => self.0.count(status.code()),
        }
    }
}

/// Counts the responses of a stream, and its end.
pub struct Streamed(End);

impl Streamed {
    /// A response of so many bytes, or the error that ends the stream.
    pub fn see(&mut self, response: Result<usize, &Status>) {
        match response {
            Ok(bytes) => {
                self.0.kind.method.sent.inc();
                self.0.kind.method.sent_bytes.inc_by(bytes as u64);
            }
            Err(status) => self.0.count(status.code()),
        }
    }
}

fn code(headers: &HeaderMap) -> Option<Code> {
    headers.get(Status::GRPC_STATUS).map(|status| Code::from_bytes(status.as_bytes()))
}

struct End {
    kind: Arc<Kind>,
    began: Instant,
    is_counted: bool,
    span: Option<Span>,
}

impl End {
    /// Lets the service start spans below the call's, if that is sampled.
    fn pass_span(&self, request: &mut Extensions) {
        if let Some(span) = &self.span
            && let Some(parent) = self.kind.trace.as_ref().and_then(|trace| trace.parent(span))
        {
            request.insert(Arc::new(parent));
        }
    }

    fn count(&mut self, code: Code) {
        if self.is_counted {
            return;
        }
        self.is_counted = true;
        if let Some(span) = self.span.take() {
            span.end(code);
        }
        let Kind { method, slow, .. } = &*self.kind;
        method.handled(code).inc();
        let took = self.began.elapsed();
        if let Some(handling) = &method.handling {
            handling.observe(took.as_secs_f64());
        }
        if method.is_unary && took > *slow {
            tracing::warn!(
                time_spent = ?took,
                expected_duration = ?slow,
                response_type = method.path,
                code = ?code,
                "request stats"
            );
        }
    }
}

impl Drop for End {
    fn drop(&mut self) {
        self.count(Code::Cancelled);
    }
}

/// Counts the messages of a body.
pub struct Counted {
    count: IntCounter,
    bytes: IntCounter,
    messages: Messages,
}

impl Counted {
    fn new(count: &IntCounter, bytes: &IntCounter) -> Self {
        Counted { count: count.clone(), bytes: bytes.clone(), messages: Messages::default() }
    }

    fn see(&mut self, data: &[u8]) {
        self.messages.follow(data, |length| {
            self.count.inc();
            self.bytes.inc_by(length as u64);
        });
    }
}

/// The body of a request, counted.
pub struct Received<B> {
    pub body: B,
    pub messages: Option<Counted>,
}

impl<B: HttpBody<Data = Bytes> + Unpin> HttpBody for Received<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
        if let (Some(data), Some(messages)) = (data, &mut self.messages) {
            messages.see(data);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Counts what is answered, and by the code in the trailers how the call has ended.
pub struct Sent {
    end: End,
    messages: Counted,
}

impl Sent {
    /// See [`End::pass_span`].
    pub(crate) fn pass_span(&self, request: &mut Extensions) {
        self.end.pass_span(request);
    }

    /// None where the call has ended, as the headers say.
    pub(crate) fn unless_ended(mut self, headers: &HeaderMap) -> Option<Sent> {
        match code(headers) {
            Some(code) => {
                self.end.count(code);
                None
            }
            None => Some(self),
        }
    }

    pub fn see(&mut self, frame: &Frame<Bytes>) {
        if let Some(data) = frame.data_ref() {
            self.messages.see(data);
        }
        if let Some(code) = frame.trailers_ref().and_then(code) {
            self.end.count(code);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUT: &str = "/etcdserverpb.KV/Put";

    fn begun(path: &str) -> (Arc<Metrics>, Option<Sent>) {
        let metrics = Metrics::for_tests();
        let count = RpcCount { metrics: metrics.clone(), slow: Duration::from_secs(1), spans: None };
        let kind = count.kind(path, &HeaderMap::new());
        (metrics, kind.map(|kind| kind.begin().1))
    }

    fn handled(metrics: &Metrics, code: Code) -> u64 {
        metrics.rpc.method(PUT).unwrap().handled(code).get()
    }

    #[test]
    fn an_answer_without_a_body_has_its_code_in_the_headers() {
        let (metrics, sent) = begun(PUT);
        let headers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), "3".parse().unwrap())]);
        assert!(sent.unwrap().unless_ended(&headers).is_none());
        assert_eq!(handled(&metrics, Code::InvalidArgument), 1);
        assert_eq!(metrics.rpc.method(PUT).unwrap().started.get(), 1);
    }

    #[test]
    fn a_call_whose_client_goes_away_is_cancelled() {
        let (metrics, sent) = begun(PUT);
        let sent = sent.unwrap().unless_ended(&HeaderMap::new()).unwrap();
        assert_eq!(handled(&metrics, Code::Cancelled), 0);
        drop(sent);
        assert_eq!(handled(&metrics, Code::Cancelled), 1);
    }

    #[test]
    fn a_path_that_is_no_method_counts_nowhere() {
        let (metrics, sent) = begun("/etcdserverpb.KV/Nonsense");
        assert!(sent.is_none() && metrics.rpc.method("/etcdserverpb.KV/Nonsense").is_none());
    }
}
