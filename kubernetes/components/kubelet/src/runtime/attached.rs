//! The connections of exec and attach sessions, by container. containerd does not report a container's exit while an
//! attached client has output left to read, so a client that does not read would keep the pod from ever stopping.

use std::{
    io,
    os::fd::{AsFd, AsRawFd, OwnedFd},
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tracing::warn;

/// The time that clients get for the last output of a container that was killed.
const LAST_OUTPUT: Duration = Duration::from_secs(10);

static CONNECTIONS: Mutex<Vec<(String, Weak<OwnedFd>)>> = Mutex::new(Vec::new());

/// Keeps a connection registered, and open.
pub struct Registration {
    _socket: Arc<OwnedFd>,
}

pub fn register(container: &str, socket: &impl AsFd) -> io::Result<Registration> {
    let socket = Arc::new(socket.as_fd().try_clone_to_owned()?);
    let mut connections = CONNECTIONS.lock();
    connections.retain(|(_, socket)| socket.strong_count() > 0);
    connections.push((container.to_owned(), Arc::downgrade(&socket)));
    Ok(Registration { _socket: socket })
}

/// Awaits a container's `stop`, and resets its connections if that takes much longer than `grace`.
pub async fn unblocking<T>(container: &str, grace: Duration, stop: impl Future<Output = T>) -> T {
    let mut stop = std::pin::pin!(stop);
    // The runtime has no event for a stop that a client holds up.
    if let Ok(stopped) = tokio::time::timeout(grace.saturating_add(LAST_OUTPUT), &mut stop).await {
        return stopped;
    }
    for socket in sockets(container) {
        warn!(container, "disconnecting a client of a container that does not stop");
        reset(&socket);
    }
    stop.await
}

fn sockets(container: &str) -> Vec<Arc<OwnedFd>> {
    CONNECTIONS.lock().iter().filter(|(id, _)| id == container).filter_map(|(_, socket)| socket.upgrade()).collect()
}

/// Connecting to `AF_UNSPEC` resets a TCP connection. Unlike `shutdown`, that ends the peer's blocked write.
fn reset(socket: &OwnedFd) {
    let nowhere = libc::sockaddr { sa_family: libc::AF_UNSPEC as libc::sa_family_t, sa_data: [0; 14] };
    // SAFETY: the descriptor is open, and the length is that of the address.
    unsafe { libc::connect(socket.as_raw_fd(), &raw const nowhere, size_of::<libc::sockaddr>() as libc::socklen_t) };
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_is_disconnected_after_the_grace_period() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let session = |container: &str| {
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            (register(container, &client).unwrap(), client, listener.accept().unwrap().0)
        };
        let (_registration, client, mut runtime) = session("stalled");
        let (_other_registration, other, _other_runtime) = session("other");
        let grace = Duration::from_secs(30);
        unblocking("stalled", grace, async {}).await;
        assert!(client.peer_addr().is_ok());

        // As in containerd, the stop ends when the write to the client does.
        let (written, stop) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || written.send(io::copy(&mut io::repeat(0), &mut runtime)));
        let begun = Instant::now();
        unblocking("stalled", grace, stop).await.unwrap().unwrap_err();
        assert!(begun.elapsed() >= grace + LAST_OUTPUT);
        assert!(other.peer_addr().is_ok());
    }
}
