//! A response's body and its timeouts.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use api_client::BoxError;
use bytes::Bytes;
use http::{Response, request::Parts};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::{Instant, Sleep, sleep_until};

use super::{
    chunk::{Backlog, Chunk},
    gzip::Gzip,
};
use crate::proxy::{backend::Lease, budget::Use, headers, record::Record};

/// What piles up between a backend and a client that does not read, in the proxy and in the kernel.
const BUFFERS: usize = 320 * 1024;

pub enum Content {
    /// The proxy's own response.
    Text(Option<Bytes>),
    Backend(Download),
    /// The compressor is gone once it has ended the body.
    Compressed(Box<Download>, Option<Box<Gzip>>),
}

/// Compresses a backend's response if it is suitable and the client accepts that.
pub fn compress(request: &Parts, response: Response<Content>) -> Response<Content> {
    let (mut head, mut content) = response.into_parts();
    if let Content::Backend(download) = content {
        content = match Gzip::negotiate(request, head.status, download.body.size_hint().exact(), &mut head.headers) {
            Some(gzip) => Content::Compressed(download.into(), Some(gzip.into())),
            None => Content::Backend(download),
        };
    }
    Response::from_parts(head, content)
}

/// A backend's response. Its connection is free again when this is dropped.
pub struct Download {
    body: Incoming,
    is_http2: bool,
    deadline: Option<Instant>,
    read_timeout: Option<Duration>,
    /// It exists while the body waits for the backend under a limit.
    timer: Option<Pin<Box<Sleep>>>,
    /// The error that the next poll returns.
    failure: Option<hyper::Error>,
    lease: Lease,
}

impl Content {
    pub fn of_backend(body: Incoming, is_http2: bool, lease: Lease, read_timeout: Option<Duration>) -> Self {
        Self::Backend(Download { body, is_http2, deadline: None, read_timeout, timer: None, failure: None, lease })
    }

    /// The body fails if it has not ended by then.
    pub(crate) fn set_deadline(&mut self, deadline: Option<Instant>) {
        if let Self::Backend(download) = self {
            download.deadline = deadline;
        }
    }
}

impl Download {
    /// An error is held back for one poll. hyper writes what it has only when the body waits, and drops it on an error,
    /// so the client of a response that is cut would not even get the head.
    fn poll_backend(&mut self, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        if let Some(error) = self.failure.take() {
            return Poll::Ready(Some(Err(error)));
        }
        match ready!(self.lease.drive(context, |context| Pin::new(&mut self.body).poll_frame(context))) {
            Some(Err(error)) => {
                self.failure = Some(error);
                context.waker().wake_by_ref();
                Poll::Pending
            }
            frame => Poll::Ready(frame),
        }
    }

    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.deadline.is_none_or(|deadline| Instant::now() < deadline) {
            if let Poll::Ready(mut frame) = self.poll_backend(context) {
                self.timer = None;
                // hyper reports a stream that was reset without an error code as ended.
                if frame.is_none() && self.is_http2 && !self.body.is_end_stream() {
                    return Poll::Ready(Some(Err("the backend's response is incomplete".into())));
                }
                // h2 resets a stream whose trailers have a header such as `Connection`.
                if let Some(trailers) = frame.as_mut().and_then(|frame| frame.as_mut().ok()?.trailers_mut()) {
                    headers::remove_hop_by_hop(trailers);
                }
                return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
            }
            let silence = self.read_timeout.and_then(|limit| Instant::now().checked_add(limit));
            let Some(end) = silence.into_iter().chain(self.deadline).min() else { return Poll::Pending };
            // A backend that stops causes no event.
            ready!(self.timer.get_or_insert_with(|| Box::pin(sleep_until(end))).as_mut().poll(context));
        }
        Poll::Ready(Some(Err("the backend's response has timed out".into())))
    }
}

impl Body for Content {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.get_mut() {
            Self::Text(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Self::Backend(download) => download.poll_frame(context),
            Self::Compressed(_, None) => Poll::Ready(None),
            Self::Compressed(download, gzip) => {
                let data = match ready!(download.poll_frame(context)).transpose()?.and_then(|it| it.into_data().ok()) {
                    Some(data) => gzip.as_mut().map(|gzip| gzip.compress(&data)).transpose()?,
                    None => gzip.take().map(|gzip| gzip.finish()),
                };
                Poll::Ready(data.map(|data| Ok(Frame::data(data))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Text(text) => text.is_none(),
            Self::Backend(download) => download.body.is_end_stream(),
            Self::Compressed(_, gzip) => gzip.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Text(text) => SizeHint::with_exact(text.as_ref().map_or(0, Bytes::len) as u64),
            Self::Backend(download) => download.body.size_hint(),
            Self::Compressed(..) => SizeHint::default(),
        }
    }
}

/// The content as the client gets it. The request's record ends with it.
pub struct ResponseBody {
    content: Content,
    backlog: Backlog,
    record: Record,
}

impl ResponseBody {
    pub fn new(content: Content, record: Record) -> Self {
        Self { content, backlog: Backlog::default(), record }
    }
}

impl Body for ResponseBody {
    type Data = Chunk;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Chunk>, BoxError>>> {
        let Self { content, backlog, record } = self.get_mut();
        let frame = ready!(Pin::new(&mut *content).poll_frame(context)).transpose()?;
        let chunk = |data: Bytes| {
            record.sent += data.len() as u64;
            backlog.chunk(data, content.size_hint().exact(), BUFFERS, &record.connection.account, Use::Download)
        };
        Poll::Ready(frame.map(|frame| Ok(frame.map_data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}
