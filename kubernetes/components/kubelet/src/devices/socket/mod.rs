//! A gRPC server on a Unix socket.

mod authority;

use std::{
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::Path,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{UnixListener, UnixStream},
};
use tonic::{
    service::Routes,
    transport::{Server, server::Connected},
};
use tracing::warn;

use authority::AuthorityFilter;

/// The backoff after a failed bind. No event says that its cause, such as a full disk, has gone.
const RETRY: Duration = Duration::from_secs(10);
/// Without file descriptors, accept fails at once and would spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Serves until the caller drops the future, which also ends the connections. The kubelet runs on without a socket that
/// it cannot create.
pub async fn serve(path: &Path, routes: Routes) {
    serve_on(path, routes, bind).await;
}

/// Like [`serve`], on a socket that only the kubelet's user can open, whatever the umask and its directory's mode.
pub async fn serve_privately(path: &Path, routes: Routes) {
    serve_on(path, routes, bind_privately).await;
}

async fn serve_on(path: &Path, routes: Routes, bind: fn(&Path) -> io::Result<UnixListener>) {
    let mut logged = false;
    let tracker = ::host::failures::Tracker::new("kubelet plugins");
    let listener = loop {
        match bind(path) {
            Ok(listener) => break listener,
            Err(error) if !logged => {
                warn!(%error, socket = %path.display(), "cannot listen, retrying");
                tracker.failed(format!("cannot listen on {}: {error}", path.display()));
            }
            Err(_) => {}
        }
        logged = true;
        tokio::time::sleep(RETRY).await;
    };
    tracker.succeeded();
    let connections = futures::stream::unfold(listener, async |listener| {
        let accepted = listener.accept().await;
        if accepted.is_err() {
            tokio::time::sleep(ACCEPT_RETRY).await;
        }
        Some((accepted.map(|(stream, _)| Connection(stream, AuthorityFilter::default())), listener))
    });
    let served = Server::builder().add_routes(routes).serve_with_incoming_shutdown(connections, std::future::pending());
    if let Err(error) = served.await {
        warn!(%error, socket = %path.display(), "the server has failed");
    }
}

/// The directory's mode keeps other users away from the socket.
fn bind(path: &Path) -> io::Result<UnixListener> {
    path.parent().map_or(Ok(()), |directory| DirBuilder::new().recursive(true).mode(0o750).create(directory))?;
    let _ = fs::remove_file(path);
    UnixListener::bind(path)
}

fn bind_privately(path: &Path) -> io::Result<UnixListener> {
    let listener = bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

struct Connection(UnixStream, AuthorityFilter);

impl Connected for Connection {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context, buffer: &mut ReadBuf) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.0).poll_read(context, buffer))?;
        self.1.rewrite(&mut buffer.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
