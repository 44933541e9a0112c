//! The sockets to clients and to backends, set up so that a slow peer ties up little memory.

use std::{
    io::{self, IoSlice},
    net::Shutdown,
    os::fd::{AsRawFd, BorrowedFd, RawFd},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use socket2::{SockRef, Socket, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    sync::oneshot,
    time::{Sleep, sleep, timeout},
};

use super::budget::{Account, Queues};

/// For each direction of an HTTP/1 connection. A head must fit.
pub const BUFFER: usize = 128 * 1024;
/// hyper doubles its buffer whenever a read fills it, and a stalled response holds several buffers.
const MAX_BACKEND_READ: usize = 32 * 1024 - 1;
/// The kernel takes no more data while it has this much that it has not begun to send.
const MAX_UNSENT: u32 = 64 * 1024;
/// hyper's first buffer, which every connection is charged for.
const FIRST_BUFFER: usize = 8 * 1024;
/// What may be written to a client before the kernel is asked how much it holds.
const MAX_UNMEASURED: usize = 8 * 1024;
/// How long a peer may acknowledge nothing.
const PEER_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a failed write waits for the backend's last data to be read.
const LAST_DATA_WAIT: Duration = Duration::from_secs(1);

/// Sends small writes at once, and lets the kernel end a connection whose peer is gone or has stopped reading.
pub fn tune(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(15)),
    )?;
    socket.set_tcp_user_timeout(Some(PEER_TIMEOUT))?;
    socket.set_tcp_notsent_lowat(MAX_UNSENT)?;
    stream.set_nodelay(true)
}

pub struct ClientSocket {
    inner: TcpStream,
    account: Arc<Account>,
    /// The bytes read of the current head.
    read: usize,
    /// The size of the read buffer that has been charged.
    charged: usize,
    unmeasured: usize,
}

impl ClientSocket {
    pub fn new(inner: TcpStream, account: Arc<Account>) -> io::Result<Self> {
        tune(&inner)?;
        account.set_socket(Some(inner.as_raw_fd()));
        Ok(Self { inner, account, read: 0, charged: FIRST_BUFFER, unmeasured: 0 })
    }

    fn note_written(&mut self, size: usize) -> Poll<io::Result<usize>> {
        self.unmeasured += size;
        if self.unmeasured > MAX_UNMEASURED {
            self.unmeasured = 0;
            self.account.measure_socket();
        }
        Poll::Ready(Ok(size))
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
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let size = ready!(Pin::new(&mut self.inner).poll_write(context, data))?;
        self.note_written(size)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let size = ready!(Pin::new(&mut self.inner).poll_write_vectored(context, data))?;
        self.note_written(size)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

impl Drop for ClientSocket {
    fn drop(&mut self) {
        let socket = SockRef::from(&self.inner);
        self.account.set_socket(None);
        if self.account.is_shed() {
            reset_on_close(&socket);
        } else if self.account.has_queued_data()
            && Queues::of(socket.as_raw_fd()).sending > 0
            && let Ok(socket) = socket.try_clone()
        {
            host::task::spawn(linger(socket, self.account.clone()));
        }
    }
}

/// A reset frees the data that the kernel would go on offering to a peer that does not read.
fn reset_on_close(socket: &Socket) {
    let _ = socket.set_linger(Some(Duration::ZERO));
}

/// Keeps a finished connection in the budget until the client has got all its data.
async fn linger(socket: Socket, account: Arc<Account>) {
    let _ = socket.shutdown(Shutdown::Write);
    account.set_socket(Some(socket.as_raw_fd()));
    account.measure_socket();
    let delivered = async {
        while Queues::of(socket.as_raw_fd()).sending > 0 {
            // The kernel does not announce that a queue is empty.
            sleep(Duration::from_secs(1)).await;
        }
    };
    // A client that reads very slowly causes no event. The kernel then takes over.
    if account.unless_shed(timeout(PEER_TIMEOUT, delivered)).await.is_none() {
        reset_on_close(&socket);
    }
    account.set_socket(None);
}

pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

pub struct BackendSocket {
    inner: Box<dyn Duplex>,
    has_read: bool,
    processed: Option<oneshot::Sender<()>>,
    /// That of `inner`, until that has been shut down.
    descriptor: Option<RawFd>,
    /// The error of a write, and the time until it is reported.
    failure: Option<(io::ErrorKind, Pin<Box<Sleep>>)>,
}

impl BackendSocket {
    pub fn new(inner: impl Duplex + AsRawFd + 'static) -> Self {
        let descriptor = Some(inner.as_raw_fd());
        Self { descriptor, inner: Box::new(inner), has_read: false, processed: None, failure: None }
    }

    /// A backend that refuses an upload responds and closes. Failing at once would lose that response.
    fn poll_sending<T>(
        &mut self,
        context: &mut Context<'_>,
        send: impl FnOnce(Pin<&mut dyn Duplex>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let (kind, wait) = match &mut self.failure {
            Some(failure) => failure,
            None => match ready!(send(Pin::new(&mut *self.inner), context)) {
                Err(error) if self.descriptor.is_some_and(|descriptor| Queues::of(descriptor).received > 0) => {
                    // A reader that never takes the data causes no event.
                    self.failure.insert((error.kind(), Box::pin(sleep(LAST_DATA_WAIT))))
                }
                result => return Poll::Ready(result),
            },
        };
        wait.as_mut().poll(context).map(|()| Err((*kind).into()))
    }

    /// The receiver ends when the reader has got data and comes back for more, or has dropped the socket.
    pub(crate) fn first_data_processed(&mut self) -> oneshot::Receiver<()> {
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
        let room = buffer.remaining();
        let mut limited = tokio::io::AsyncReadExt::take(&mut self.inner, MAX_BACKEND_READ as u64);
        match ready!(Pin::new(&mut limited).poll_read(context, buffer)) {
            // Many servers end TLS without close_notify, which nginx accepts. A length or chunks still show a cut.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            read => read?,
        }
        self.has_read = true;
        // The kernel reports a reset only once, and the data before it may be incomplete.
        if buffer.remaining() == room && matches!(self.failure, Some((io::ErrorKind::ConnectionReset, _))) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for BackendSocket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_sending(context, |inner, context| inner.poll_write(context, data))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_sending(context, |inner, context| inner.poll_write_vectored(context, data))
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_sending(context, |inner, context| inner.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.inner).poll_shutdown(context))?;
        self.descriptor = None;
        Poll::Ready(Ok(()))
    }
}

impl Drop for BackendSocket {
    fn drop(&mut self) {
        if let Some(descriptor) = self.descriptor.filter(|descriptor| Queues::of(*descriptor).sending > 0) {
            // SAFETY: `inner` owns the descriptor, and is dropped after this.
            reset_on_close(&SockRef::from(&unsafe { BorrowedFd::borrow_raw(descriptor) }));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_backends_last_data_is_read_before_a_write_fails() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut backend = listener.accept().await.unwrap().0;
        backend.write_all(b"413").await.unwrap();
        stream.readable().await.unwrap();
        reset_on_close(&SockRef::from(&backend));
        drop(backend);
        stream.ready(tokio::io::Interest::ERROR).await.unwrap();

        let mut socket = BackendSocket::new(stream);
        let mut response = Vec::new();
        assert!(futures::poll!(std::pin::pin!(socket.write(b"upload"))).is_pending());
        assert_eq!(socket.read_to_end(&mut response).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert_eq!(response, b"413");
        assert!(socket.write(b"upload").await.is_err());
    }
}
