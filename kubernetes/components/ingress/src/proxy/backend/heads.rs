//! Repairs the heads of HTTP/1 responses that nginx passes on and hyper would refuse, before hyper reads them.
//!
//! hyper's own option for such heads skips every line that it cannot read. That could drop a line that frames the body,
//! or a `Content-Disposition` that keeps a browser from showing an upload. What nginx refuses stays invalid here.

use std::{
    io::{self, IoSlice},
    mem::MaybeUninit,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes};
use http::HeaderName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::proxy::socket::BUFFER;

const PROTOCOL: &[u8] = b"HTTP/";

/// A connection to a backend.
pub struct Repairing<T> {
    inner: T,
    /// Whether the next data begins a head or continues `held`. The sender of a request sets it.
    awaits_head: Arc<AtomicBool>,
    /// The start of a head whose end has not arrived.
    held: Vec<u8>,
    /// What the reader gets next.
    repaired: Bytes,
}

impl<T> Repairing<T> {
    pub fn new(inner: T, awaits_head: Arc<AtomicBool>) -> Self {
        Self { inner, awaits_head, held: Vec::new(), repaired: Bytes::new() }
    }

    /// Takes the next data of a response, and returns what is ready for the reader. No data means the connection's end.
    fn receive(&mut self, data: &[u8]) -> Vec<u8> {
        // An empty line may have begun in the earlier data.
        let mut searched = self.held.len().saturating_sub(2);
        self.held.extend_from_slice(data);
        let mut output = Vec::new();
        let mut rest = &self.held[..];
        // hyper reports the error if this is not HTTP, is cut or is too long.
        while !data.is_empty() && rest.len() <= BUFFER && rest.iter().zip(PROTOCOL).all(|(a, b)| a == b) {
            let Some(end) = end_of_head(rest, searched) else {
                self.held.drain(..self.held.len() - rest.len());
                return output;
            };
            let head = repair(&rest[..end]);
            output.extend(&head);
            rest = &rest[end..];
            searched = 0;
            let is_interim = head.starts_with(b"HTTP/1.1 1") && !head.starts_with(b"HTTP/1.1 101");
            if !is_interim {
                break;
            }
        }
        output.extend(rest);
        self.held = Vec::new();
        self.awaits_head.store(false, Relaxed);
        output
    }
}

/// Whether the data begins with a whole final head that hyper accepts, as nearly all do.
fn is_tidy(data: &[u8]) -> bool {
    let mut headers = [const { MaybeUninit::uninit() }; 100];
    let mut head = httparse::Response::new(&mut []);
    let parsed = httparse::ParserConfig::default().parse_response_with_uninit_headers(&mut head, data, &mut headers);
    parsed.is_ok_and(|status| status.is_complete()) && head.version == Some(1) && head.code >= Some(200)
}

/// Returns the position after the first empty line that follows `start`.
fn end_of_head(data: &[u8], start: usize) -> Option<usize> {
    (start..data.len()).find_map(|at| match data[at..] {
        [b'\n', b'\n', ..] => Some(at + 2),
        [b'\n', b'\r', b'\n', ..] => Some(at + 3),
        _ => None,
    })
}

fn repair(head: &[u8]) -> Vec<u8> {
    let mut lines = head.split(|byte| *byte == b'\n').take_while(|line| !matches!(line, [] | [b'\r']));
    let Some((version, code, reason)) = lines.next().and_then(status_line) else { return head.to_vec() };
    // hyper refuses all versions but two, and chunks in HTTP/1.0.
    let mut repaired = [b"HTTP/1.1 ", code, b" "].concat();
    append_text(&mut repaired, reason);
    if version == b"HTTP/1.0" {
        repaired.extend(b"Connection: close\r\n");
    }
    // IIS may repeat the status line.
    for line in lines.filter(|line| !line.starts_with(PROTOCOL)).map(without_line_end) {
        let colon = line.iter().position(|byte| *byte == b':');
        let (name, value) = colon.map_or((line, &[][..]), |colon| (&line[..colon], &line[colon + 1..]));
        if name.is_empty() || name.iter().any(|byte| *byte == b' ' || byte.is_ascii_control()) {
            return head.to_vec();
        }
        // No client knows a header whose name is not a token.
        if HeaderName::from_bytes(name).is_ok() {
            repaired.extend(name);
            repaired.push(b':');
            append_text(&mut repaired, value);
        }
    }
    repaired.extend(b"\r\n");
    repaired
}

/// Returns the version, the status code and the reason phrase.
fn status_line(line: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let line = without_line_end(line);
    let (version, rest) = line.split_at(line.iter().position(|byte| *byte == b' ')?);
    let (code, reason) = rest.trim_ascii_start().split_at_checked(3)?;
    // IIS has codes such as 403.1.
    let is_valid = matches!(version.strip_prefix(PROTOCOL)?, [b'1'..=b'9', b'.', b'0'..=b'9'])
        && matches!(reason, [] | [b' ' | b'.', ..]);
    is_valid.then(|| (version, code, reason.get(1..).unwrap_or_default()))
}

/// Some servers end a line with several carriage returns.
fn without_line_end(line: &[u8]) -> &[u8] {
    &line[..line.iter().rposition(|byte| *byte != b'\r').map_or(0, |last| last + 1)]
}

/// Appends the rest of a line, with spaces for the control characters that nginx accepts and hyper does not.
fn append_text(head: &mut Vec<u8>, text: &[u8]) {
    let is_replaced = |byte: u8| byte.is_ascii_control() && !matches!(byte, b'\0' | b'\t' | b'\r');
    head.extend(text.iter().map(|byte| if is_replaced(*byte) { b' ' } else { *byte }));
    head.extend(b"\r\n");
}

impl<T: AsyncRead + Unpin> AsyncRead for Repairing<T> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let start = buffer.filled().len();
        while this.repaired.is_empty() {
            ready!(Pin::new(&mut this.inner).poll_read(context, buffer))?;
            let data = &buffer.filled()[start..];
            if !this.awaits_head.load(Relaxed) {
                return Poll::Ready(Ok(()));
            }
            if this.held.is_empty() && (data.is_empty() || is_tidy(data)) {
                this.awaits_head.store(false, Relaxed);
                return Poll::Ready(Ok(()));
            }
            this.repaired = this.receive(data).into();
            buffer.set_filled(start);
        }
        let size = this.repaired.len().min(buffer.remaining());
        buffer.put_slice(&this.repaired[..size]);
        this.repaired.advance(size);
        if this.repaired.is_empty() {
            // This frees the memory.
            this.repaired = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Repairing<T> {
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
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// What a reader gets of a response that arrives in pieces of this size.
    async fn read(response: &str, piece: usize) -> String {
        let (near, mut far) = tokio::io::duplex(piece);
        let mut socket = Repairing::new(near, Arc::new(true.into()));
        let mut text = String::new();
        let writing = async move { far.write_all(response.as_bytes()).await.unwrap() };
        tokio::join!(writing, socket.read_to_string(&mut text)).1.unwrap();
        text
    }

    #[tokio::test]
    async fn only_heads_are_repaired_however_the_data_is_split() {
        let body = "HTTP/1.0  200\n\x01\n\n";
        for (head, expected) in [
            ("HTTP/1.1 200 OK\r\nA: b\r\n\r\n", "HTTP/1.1 200 OK\r\nA: b\r\n\r\n"),
            ("HTTP/1.0  403.1\nA\nB(: c\nD: \x01\r\r\n\n", "HTTP/1.1 403 1\r\nConnection: close\r\nA:\r\nD:  \r\n\r\n"),
            ("HTTP/1.1 100\n\nHTTP/1.1  200\r\n\r\n", "HTTP/1.1 100 \r\n\r\nHTTP/1.1 200 \r\n\r\n"),
            ("HTTP/1.1 101 Switch\r\n\r\n", "HTTP/1.1 101 Switch\r\n\r\n"),
            ("HTTP/1.1 200 OK\r\nContent-Length : 1\r\n\r\n", "HTTP/1.1 200 OK\r\nContent-Length : 1\r\n\r\n"),
            ("SSH-2.0\r\n", "SSH-2.0\r\n"),
        ] {
            let response = format!("{head}{body}");
            for piece in 1..=response.len() {
                assert_eq!(read(&response, piece).await, format!("{expected}{body}"), "pieces of {piece}");
            }
        }
        assert_eq!(read("HTTP/1.1 200 OK\r\nA", 4).await, "HTTP/1.1 200 OK\r\nA");
    }

    #[test]
    fn a_head_without_an_end_is_held_only_up_to_hypers_limit() {
        let mut socket = Repairing::new((), Arc::new(true.into()));
        assert!(socket.receive(b"HTTP/1.1 200 ").is_empty());
        assert!(socket.receive(&vec![b'a'; BUFFER]).len() > BUFFER);
    }
}
