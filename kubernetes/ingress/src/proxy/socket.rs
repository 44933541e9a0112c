//! The sockets to clients and to backends, set up so that a slow peer ties up little memory.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    sync::oneshot,
};

use super::budget::Account;

/// For each direction of an HTTP/1 connection. A head must fit.
pub const BUFFER: usize = 128 * 1024;
/// hyper doubles its buffer whenever a read fills it, and a stalled response holds several buffers.
const MAX_BACKEND_READ: usize = 32 * 1024 - 1;
/// The kernel takes no more data while it has this much that it has not begun to send.
const MAX_UNSENT: u32 = 64 * 1024;
/// hyper's first buffer, which every connection is charged for.
const FIRST_BUFFER: usize = 8 * 1024;

/// Sends small writes at once, and lets the kernel end a connection whose peer is gone or has stopped reading.
pub fn tune(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(15)),
    )?;
    socket.set_tcp_user_timeout(Some(Duration::from_secs(120)))?;
    socket.set_tcp_notsent_lowat(MAX_UNSENT)?;
    stream.set_nodelay(true)
}

/// Implements `AsyncWrite` by that of the field `inner`.
macro_rules! write_through {
    () => {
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
    };
}
pub(super) use write_through;

pub struct ClientSocket {
    inner: TcpStream,
    account: Arc<Account>,
    /// The bytes read of the current head.
    read: usize,
    /// The size of the read buffer that has been charged.
    charged: usize,
}

impl ClientSocket {
    pub fn new(inner: TcpStream, account: Arc<Account>) -> io::Result<Self> {
        tune(&inner).map(|()| Self { inner, account, read: 0, charged: FIRST_BUFFER })
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(context, buffer))?;
        // An unfinished head stays in the buffer, which does not shrink afterwards.
        let size = buffer.filled().len() - before;
        self.read = if self.account.note_read() { (self.read + size).min(BUFFER) } else { size };
        if self.read > self.charged {
            self.account.grow(self.read - self.charged);
            self.charged = self.read;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientSocket {
    write_through!();
}

impl Drop for ClientSocket {
    fn drop(&mut self) {
        // A reset frees the data that the kernel would go on offering to a client that does not read.
        if self.account.is_shed() {
            let _ = SockRef::from(&self.inner).set_linger(Some(Duration::ZERO));
        }
    }
}

pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

pub struct BackendSocket {
    inner: Box<dyn Duplex>,
    has_read: bool,
    processed: Option<oneshot::Sender<()>>,
}

impl BackendSocket {
    pub fn new(inner: impl Duplex + 'static) -> Self {
        Self { inner: Box::new(inner), has_read: false, processed: None }
    }

    /// The receiver ends when the reader has got data and comes back for more, or has dropped the socket.
    pub fn first_data_processed(&mut self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.processed = Some(sender);
        receiver
    }
}

impl AsyncRead for BackendSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.has_read {
            self.processed = None;
        }
        let mut limited = tokio::io::AsyncReadExt::take(&mut self.inner, MAX_BACKEND_READ as u64);
        ready!(Pin::new(&mut limited).poll_read(context, buffer))?;
        self.has_read = true;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for BackendSocket {
    write_through!();
}
