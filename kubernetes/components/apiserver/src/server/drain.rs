//! Reads the rest of an HTTP/1 request body that its handler has left, such as after a 403 or a 413.
//!
//! hyper would close the connection. A client that sends its whole body before it reads, as Python's and Java's do,
//! would then get a broken pipe instead of the response.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Version, header};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use tokio::runtime::Handle;

use crate::http::{
    body::{Body, BoxError},
    incoming,
};

/// After this time the connection is closed all the same.
const TIMEOUT: Duration = Duration::from_secs(5);

pub fn when_dropped(request: Request<Incoming>) -> Request<Body> {
    // A client that expects `100 Continue` reads first, and reading its body would ask for it.
    let reads_first = request.version() == Version::HTTP_2 || request.headers().contains_key(header::EXPECT);
    if reads_first || request.body().is_end_stream() {
        return incoming(request);
    }
    request.map(|body| Drained(Some(body)).boxed_unsync())
}

/// `None` after the body's end.
struct Drained(Option<Incoming>);

impl hyper::body::Body for Drained {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Some(body) = &mut self.0 else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        if !matches!(frame, Some(Ok(_))) {
            self.0 = None;
        }
        Poll::Ready(frame.map(|frame| frame.map_err(BoxError::from)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or_else(|| SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for Drained {
    fn drop(&mut self) {
        if let Some(mut body) = self.0.take().filter(|body| !body.is_end_stream())
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async move {
                tokio::time::timeout(TIMEOUT, async { while let Some(Ok(_)) = body.frame().await {} }).await
            });
        }
    }
}
