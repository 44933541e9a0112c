//! Bodies on their way through the proxy. Both kinds are streamed.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use api_client::BoxError;
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Sleep, sleep};

use super::{backend::Lease, connection::Busy};

/// How much of a request's body is kept for another attempt.
const REPLAY_LIMIT: usize = 64 * 1024;
/// How long a client may pause within a body.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A request's body, which can be sent again while little of it has been read.
pub struct Upload(Option<Arc<Mutex<Source>>>);

struct Source {
    body: Incoming,
    /// What has been read, or `None` if that was too much to keep.
    kept: Option<Vec<Bytes>>,
    kept_size: usize,
    /// Only the latest attempt may read.
    attempt: u32,
    is_http2: bool,
    may_stall: bool,
    stall: Option<Pin<Box<Sleep>>>,
}

impl Upload {
    /// `may_stall` is for gRPC, whose streams are bodies that can be silent for long.
    pub fn new(body: Incoming, is_http2: bool, may_stall: bool) -> Self {
        if body.is_end_stream() {
            return Self(None);
        }
        let source =
            Source { body, kept: Some(Vec::new()), kept_size: 0, attempt: 0, is_http2, may_stall, stall: None };
        Self(Some(Arc::new(Mutex::new(source))))
    }

    /// Returns the body from its start, unless that is lost.
    pub fn attempt(&self) -> Option<RequestBody> {
        let Some(shared) = &self.0 else { return Some(RequestBody { source: None, attempt: 0, position: 0 }) };
        let mut source = shared.lock();
        source.kept.as_ref()?;
        source.attempt += 1;
        Some(RequestBody { source: Some(shared.clone()), attempt: source.attempt, position: 0 })
    }
}

pub struct RequestBody {
    source: Option<Arc<Mutex<Source>>>,
    attempt: u32,
    /// The number of chunks that this attempt has read.
    position: usize,
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let Some(source) = &this.source else { return Poll::Ready(None) };
        let source = &mut *source.lock();
        if source.attempt != this.attempt {
            return Poll::Ready(Some(Err("the request went to another endpoint".into())));
        }
        if let Some(chunk) = source.kept.as_ref().and_then(|kept| kept.get(this.position)) {
            this.position += 1;
            return Poll::Ready(Some(Ok(Frame::data(chunk.clone()))));
        }
        let Poll::Ready(frame) = poll_nonempty(&mut source.body, context) else {
            if source.may_stall {
                return Poll::Pending;
            }
            ready!(source.stall.get_or_insert_with(|| Box::pin(sleep(STALL_TIMEOUT))).as_mut().poll(context));
            source.kept = None;
            return Poll::Ready(Some(Err("the client has stopped sending".into())));
        };
        source.stall = None;
        let Some(frame) = frame else {
            // hyper reports a stream that was reset without an error code as ended.
            let is_aborted = source.is_http2 && !source.body.is_end_stream();
            return Poll::Ready(is_aborted.then(|| Err("the client has reset the stream".into())));
        };
        match (frame.as_ref().ok().and_then(Frame::data_ref), &mut source.kept) {
            (Some(chunk), Some(kept)) if source.kept_size + chunk.len() <= REPLAY_LIMIT => {
                source.kept_size += chunk.len().max(size_of::<Bytes>());
                kept.push(chunk.clone());
                this.position += 1;
            }
            _ => source.kept = None,
        }
        Poll::Ready(Some(frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.source.is_none()
    }
}

/// Skips the empty frame with which gRPC clients end a stream. hyper would forward it without its END_STREAM flag, and
/// some backends allow only a few such frames on a connection.
fn poll_nonempty(body: &mut Incoming, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
    loop {
        match ready!(Pin::new(&mut *body).poll_frame(context)) {
            Some(Ok(frame)) if frame.data_ref().is_some_and(Bytes::is_empty) => {}
            other => return Poll::Ready(other),
        }
    }
}

pub enum Content {
    /// The proxy's own response.
    Text(Option<Bytes>),
    /// The backend's response. Its connection is free again when this is dropped.
    Backend { body: Incoming, _lease: Option<Lease> },
}

pub struct ResponseBody {
    pub content: Content,
    pub _busy: Busy,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        match &mut self.get_mut().content {
            Content::Text(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Content::Backend { body, .. } => Pin::new(body).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Text(text) => text.is_none(),
            Content::Backend { body, .. } => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Text(text) => SizeHint::with_exact(text.as_ref().map_or(0, Bytes::len) as u64),
            Content::Backend { body, .. } => body.size_hint(),
        }
    }
}
