//! Charges the memory of a client's WebSocket messages, which are buffered whole. A client may send a file as one.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Messages of up to this size are not charged.
const FREE_BYTES: usize = 64 << 10;
/// How many buffers a message passes. They do not shrink, so the largest message stays charged.
const COPIES: usize = 4;

/// A request extension that is asked for the memory of large WebSocket messages.
#[derive(Clone)]
pub struct MessageMemory(Arc<dyn Fn(usize) -> bool + Send + Sync>);

impl MessageMemory {
    /// `reserve` gets a number of additional bytes. If it returns false, the connection fails.
    pub fn new(reserve: impl Fn(usize) -> bool + Send + Sync + 'static) -> MessageMemory {
        MessageMemory(Arc::new(reserve))
    }
}

/// The bytes that were read since the last whole message.
#[derive(Clone, Default)]
pub struct Unfinished(Arc<AtomicUsize>);

impl Unfinished {
    pub fn clear(&self) {
        self.0.store(0, Relaxed);
    }
}

pub struct Metered<S> {
    stream: S,
    memory: Option<MessageMemory>,
    pub unfinished: Unfinished,
    largest: usize,
}

impl<S> Metered<S> {
    pub fn new(stream: S, memory: Option<MessageMemory>) -> Metered<S> {
        Metered { stream, memory, unfinished: Unfinished::default(), largest: FREE_BYTES }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        let read = buffer.filled().len() - before;
        let unfinished = self.unfinished.0.fetch_add(read, Relaxed) + read;
        if unfinished > self.largest {
            if self.memory.as_ref().is_some_and(|memory| !memory.0(COPIES * (unfinished - self.largest))) {
                buffer.set_filled(before);
                return Poll::Ready(Err(io::Error::other("the server has no memory for so large a message")));
            }
            self.largest = unfinished;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
