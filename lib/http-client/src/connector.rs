//! Opens the connections of a client's pool.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, atomic::AtomicBool},
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use http::Uri;
use hyper_util::{
    client::legacy::connect::{self as pool, Connected},
    rt::TokioIo,
};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;

use crate::{Connection, Dialer, Proxy, Settings, connect_tcp, host_and_port, join_host_port, urls::is_https};

/// Both as in client-go. The first also limits a proxy's answer to `CONNECT`.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct Connector(pub Arc<Settings>);

/// Whether a connection has delivered a response. Each of its responses and errors refers to it.
#[derive(Clone, Default)]
pub(crate) struct HasAnswered(pub Arc<AtomicBool>);

impl Connector {
    fn dialer(&self, url: &Uri) -> Option<&dyn Dialer> {
        self.0.dialer.as_deref().filter(|dialer| dialer.serves(url))
    }

    pub(crate) fn proxy(&self, url: &Uri) -> io::Result<Option<&Proxy>> {
        if self.dialer(url).is_some() { Ok(None) } else { self.0.proxies.select(url) }
    }

    async fn connect(self, url: Uri) -> io::Result<TokioIo<Pooled>> {
        let target = host_and_port(&url);
        let mut is_forwarded = false;
        let stream = match (self.dialer(&url), self.proxy(&url)?) {
            (Some(dialer), _) => dial(target, dialer.dial(&url)).await?,
            (None, None) => dial(target, connect_tcp(target.0, target.1)).await?,
            (None, Some(proxy)) => {
                is_forwarded = proxy.forwards(&url);
                let opened = self.through(proxy, &url).await;
                opened.map_err(|error| io::Error::new(error.kind(), format!("proxyconnect tcp: {error}")))?
            }
        };
        if !is_https(&url) {
            return Ok(TokioIo::new(Pooled { stream, is_forwarded, is_http2: false }));
        }
        let name = self.0.server_name.clone().map_or_else(|| ServerName::try_from(target.0.to_owned()), Ok);
        let protocols = self.0.http2.then(|| b"h2".to_vec()).into_iter().chain([b"http/1.1".to_vec()]).collect();
        let tls = TlsConnector::from(self.0.tls.clone());
        let handshake = tls.with_alpn(protocols).connect(name.map_err(io::Error::other)?, stream);
        let stream = within(HANDSHAKE_TIMEOUT, "TLS handshake timeout", handshake).await?;
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        Ok(TokioIo::new(Pooled { stream: Box::new(stream), is_forwarded, is_http2 }))
    }

    async fn through(&self, proxy: &Proxy, url: &Uri) -> io::Result<Connection> {
        let (host, port) = proxy.address();
        let stream = dial((host, port), connect_tcp(host, port)).await?;
        if proxy.forwards(url) {
            return within(HANDSHAKE_TIMEOUT, "TLS handshake timeout", proxy.secure(stream, &self.0.tls)).await;
        }
        within(DIAL_TIMEOUT, "i/o timeout", proxy.tunnel(stream, &self.0.tls, host_and_port(url))).await
    }
}

/// Limits the time of `connecting`, and words its errors as Go does.
async fn dial(
    (host, port): (&str, u16),
    connecting: impl Future<Output = io::Result<Connection>>,
) -> io::Result<Connection> {
    within(DIAL_TIMEOUT, "i/o timeout", connecting).await.map_err(|error| {
        let cause = match error.kind() {
            // A dialer's own message, such as that of a Service without endpoints.
            io::ErrorKind::Other => return error,
            io::ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
            _ => error.to_string(),
        };
        io::Error::new(error.kind(), format!("dial tcp {}: {cause}", join_host_port(host, port)))
    })
}

async fn within<T>(limit: Duration, message: &str, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(limit, work).await.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, message))?
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Pooled>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(self.clone().connect(url))
    }
}

/// A connection, and what the pool must know about it.
pub(crate) struct Pooled {
    stream: Connection,
    /// Whether it ends at a proxy, to which requests name the whole URL.
    is_forwarded: bool,
    is_http2: bool,
}

impl pool::Connection for Pooled {
    fn connected(&self) -> Connected {
        let info = Connected::new().proxy(self.is_forwarded).extra(HasAnswered::default());
        if self.is_http2 { info.negotiated_h2() } else { info }
    }
}

impl AsyncRead for Pooled {
    /// Many servers end a body by closing TCP without TLS's `close_notify`. Go accepts that, and rustls does not. A
    /// body that is shorter than its length or lacks its last chunk is still an error.
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.stream).poll_read(cx, buffer) {
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            other => other,
        }
    }
}

impl AsyncWrite for Pooled {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
