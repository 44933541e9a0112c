//! Where responses leave the server. All that a client has yet to read is charged to its flow here, and the streams and
//! connections that [`Unsent`] gives up are ended.
//!
//! hyper and h2 queue a body's chunks without copying them, so a [`Chunk`] carries its charge through their buffers. An
//! upgraded connection has no body, and is charged while its [`Socket`] is blocked.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use futures::{FutureExt, future::try_join};
use http::{Response, StatusCode, Version};
use hyper::body::{Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{
    budget::{
        connections::LongRunning,
        unsent::{Charge, Connection, Owner, Unsent},
    },
    http::{
        body::{Body, BoxError},
        watch::CountsItself,
    },
    transport::dial::Stream,
};

/// The estimate of what a stream holds besides the bytes that it has produced: the state of gzip, or the buffers of a
/// proxied connection.
const PRODUCER_BYTES: usize = 256 << 10;
/// The estimate of a stream's own state, which is most of what a short response holds.
const STREAM_BYTES: usize = 4 << 10;
/// An HTTP/2 stream cannot be reset once its end is queued, so only a single chunk of up to this size is sent with it.
const FINAL_CHUNK_BYTES_MAX: usize = 16 << 10;

/// The edge of one connection. It is also the executor of the connection's HTTP/2 streams.
#[derive(Clone)]
pub struct Edge(Arc<Shared>);

struct Shared {
    unsent: Arc<Unsent>,
    connection: Arc<Connection>,
    upgraded_by: OnceLock<(Owner, Option<LongRunning>)>,
}

impl Edge {
    pub fn new(unsent: Arc<Unsent>) -> Edge {
        Edge(Arc::new(Shared { unsent, connection: Arc::default(), upgraded_by: OnceLock::new() }))
    }

    pub fn socket<S>(&self, stream: S) -> Socket<S> {
        Socket { stream, edge: self.clone(), is_blocked: false, charge: None }
    }

    /// `guard` is dropped with the body.
    pub fn response<G>(self, mut response: Response<Body>, version: Version, guard: G) -> Response<Outgoing<G>> {
        let long_running = response.extensions_mut().remove::<LongRunning>();
        let extensions = response.extensions();
        let owner = extensions.get().copied().unwrap_or(Owner::NONE);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            self.0.upgraded_by.get_or_init(|| (owner, long_running.clone()));
        }
        let counts_itself = extensions.get::<CountsItself>().is_some();
        let is_http2 = version == Version::HTTP_2;
        response.map(|body| Outgoing {
            body,
            edge: self,
            owner,
            counts_itself,
            is_http2,
            delays_end: false,
            _guard: (guard, long_running),
        })
    }

    fn charge(&self, owner: Owner, bytes: usize, overhead: usize, cx: &Context<'_>) -> Charge {
        self.0.unsent.charge(owner, &self.0.connection, bytes, overhead, cx)
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Edge {
    /// hyper does not poll a body while the stream's window is closed, so a stream is reset by dropping its future.
    fn execute(&self, stream: F) {
        let connection = self.0.connection.clone();
        let reset =
            poll_fn(move |_| if connection.is_reset() { Poll::Ready(Err::<(), ()>(())) } else { Poll::Pending });
        // This ends with either future. Unlike an async block, it does not need room for `stream` twice.
        host::task::spawn(try_join(reset, stream.map(Err::<(), ()>)));
    }
}

/// A response body whose chunks are charged.
pub struct Outgoing<G> {
    body: Body,
    edge: Edge,
    owner: Owner,
    counts_itself: bool,
    is_http2: bool,
    /// Whether the end waits until all chunks are sent.
    delays_end: bool,
    _guard: (G, Option<LongRunning>),
}

impl<G: Unpin> hyper::body::Body for Outgoing<G> {
    type Data = Chunk;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Chunk>, BoxError>>> {
        let this = self.get_mut();
        if this.owner.pauses {
            ready!(this.edge.0.unsent.account.poll_output_room(this.owner.flow, cx));
        }
        let Some(frame) = ready!(Pin::new(&mut this.body).poll_frame(cx)).transpose()? else {
            if this.delays_end {
                this.body = Body::default();
                ready!(this.edge.0.unsent.poll_sent());
            }
            return Poll::Ready(None);
        };
        Poll::Ready(Some(Ok(frame.map_data(|bytes| {
            let is_last = this.body.is_end_stream();
            this.delays_end |= this.is_http2 && (!is_last || bytes.len() > FINAL_CHUNK_BYTES_MAX);
            let overhead = match (this.counts_itself, is_last) {
                (true, _) => 0,
                (false, true) => STREAM_BYTES,
                (false, false) => PRODUCER_BYTES,
            };
            Chunk { charge: this.edge.charge(this.owner, bytes.len(), overhead, cx), bytes }
        }))))
    }

    fn is_end_stream(&self) -> bool {
        !self.delays_end && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

pub struct Chunk {
    bytes: Bytes,
    charge: Charge,
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        // The last bytes are recorded when the charge is dropped.
        if count > 0 && !self.bytes.is_empty() {
            self.charge.progress();
        }
    }
}

/// A connection's stream, whose writes fail once the connection is given up.
pub struct Socket<S> {
    stream: S,
    edge: Edge,
    is_blocked: bool,
    charge: Option<Charge>,
}

impl<S: Stream> Socket<S> {
    fn write<T>(
        &mut self,
        cx: &mut Context<'_>,
        bytes: usize,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let shared = &self.edge.0;
        if shared.connection.is_closed() {
            return Poll::Ready(Err(io::Error::other("the client does not read its responses")));
        }
        let poll = write(Pin::new(&mut self.stream), cx);
        if poll.is_pending() || self.is_blocked {
            self.is_blocked = poll.is_pending();
            shared.connection.set_blocked(self.is_blocked.then(|| cx.waker()));
            self.charge = shared.upgraded_by.get().filter(|_| self.is_blocked).map(|(owner, _)| {
                self.charge.take().unwrap_or_else(|| self.edge.charge(*owner, bytes, PRODUCER_BYTES, cx))
            });
        }
        poll
    }
}

impl<S: Stream> AsyncRead for Socket<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: Stream> AsyncWrite for Socket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.write(cx, bytes.len(), |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes = slices.iter().map(|slice| slice.len()).sum();
        self.write(cx, bytes, |stream, cx| stream.poll_write_vectored(cx, slices))
    }

    /// Without vectored writes, hyper would copy the chunks of HTTP/1, and so end their charges early.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write(cx, 0, |stream, cx| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write(cx, 0, |stream, cx| stream.poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests;
