//! Escapes `"`, `<` and `>` in the queries of HTTP/1 requests before hyper, which would refuse them, reads them.
//!
//! Changing a body would change its framing. So only the first line that is read after a request's end is looked at,
//! and a pipelined request may be missed.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes};
use http::{Request, Version, header::UPGRADE};
use hyper::body::Body;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Counts a connection's requests. A head comes next while the last that has begun has also been read to its end.
#[derive(Default)]
pub struct Heads {
    begun: AtomicU64,
    ended: AtomicU64,
}

impl Heads {
    pub fn begin(&self, request: &Request<impl Body>) {
        let number = self.begun.fetch_add(1, Relaxed) + 1;
        if request.version() != Version::HTTP_2
            && request.body().is_end_stream()
            && !request.headers().contains_key(UPGRADE)
        {
            self.end(number);
        }
    }

    pub fn current(&self) -> u64 {
        self.begun.load(Relaxed)
    }

    pub fn end(&self, number: u64) {
        self.ended.fetch_max(number, Relaxed);
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Place {
    Method,
    Path,
    Query,
    Rest,
}

pub struct Escaping<T> {
    inner: T,
    heads: Arc<Heads>,
    /// The number of the request before the line that `place` is in.
    after: u64,
    place: Place,
    escaped: Bytes,
}

impl<T> Escaping<T> {
    pub fn new(inner: T, heads: Arc<Heads>) -> Self {
        Self { inner, heads, after: 0, place: Place::Method, escaped: Bytes::new() }
    }
}

/// Moves `place` through the data. Returns the escaped data if it differs.
fn escape(place: &mut Place, data: &[u8]) -> Option<Vec<u8>> {
    let mut escaped = Vec::new();
    let mut copied = 0;
    for (index, byte) in data.iter().enumerate() {
        match (*place, byte) {
            (Place::Rest, _) => break,
            (Place::Method, b' ') => *place = Place::Path,
            (Place::Method, b'A'..=b'Z') => {}
            (Place::Method, _) | (_, ..=b' ') => *place = Place::Rest,
            (Place::Path, b'?') => *place = Place::Query,
            (Place::Query, b'"' | b'<' | b'>') => {
                escaped.extend(&data[copied..index]);
                escaped.extend(percent_encoding::percent_encode_byte(*byte).as_bytes());
                copied = index + 1;
            }
            _ => {}
        }
    }
    (copied > 0).then(|| [&escaped, &data[copied..]].concat())
}

impl<T: AsyncRead + Unpin> AsyncRead for Escaping<T> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let start = buffer.filled().len();
        if this.escaped.is_empty() {
            ready!(Pin::new(&mut this.inner).poll_read(context, buffer))?;
            let begun = this.heads.current();
            if begun != this.after {
                let has_ended = this.heads.ended.load(Relaxed) == begun;
                (this.after, this.place) = if has_ended { (begun, Place::Method) } else { (this.after, Place::Rest) };
            }
            let Some(escaped) = escape(&mut this.place, &buffer.filled()[start..]) else { return Poll::Ready(Ok(())) };
            this.escaped = escaped.into();
            buffer.set_filled(start);
        }
        let size = this.escaped.len().min(buffer.remaining());
        buffer.put_slice(&this.escaped[..size]);
        this.escaped.advance(size);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Escaping<T> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(context, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(context, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_query_is_escaped_however_the_head_is_split() {
        let head = b"GET /\"?a=\"<1>\" HTTP/1.1\r\nA: /?\"\r\n\r\nGET /?\"";
        for size in 1..=head.len() {
            let mut place = Place::Method;
            let parts = head.chunks(size).flat_map(|part| escape(&mut place, part).unwrap_or_else(|| part.to_vec()));
            assert_eq!(parts.collect::<Vec<_>>(), b"GET /\"?a=%22%3C1%3E%22 HTTP/1.1\r\nA: /?\"\r\n\r\nGET /?\"");
        }
    }
}
