//! Connections whose bytes are copied unread: those of TCP and TLS routes, and WebSockets.

use std::{io, sync::Arc, time::Duration};

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, timeout},
};

use super::{
    backend::Choice,
    budget::{Account, Use},
    connection::Connection,
    record::Record,
    table::Site,
    tls::Protocol,
};

const MAX_ATTEMPTS: usize = 8;
const SMALL_BUFFER: usize = 2 * 1024;
const LARGE_BUFFER: usize = 32 * 1024;
/// What the kernel holds for a sender whose receiver is behind.
const KERNEL_BUFFERS: usize = 192 * 1024;

/// Connects a client to a target of the site's stream route, which first gets the bytes that were `read` already.
pub async fn serve(
    client: impl AsyncRead + AsyncWrite,
    read: Vec<u8>,
    site: Arc<Site>,
    connection: Connection,
) -> io::Result<()> {
    let Some(route) = &site.stream else { return Ok(()) };
    let connection = Arc::new(connection);
    let mut record = Record::of_stream(connection.clone());
    record.set_route(&route.counters, None);
    record.status = 503;
    let backend = route.backend(connection.client).and_then(|name| connection.proxy.backends.get(name));
    let Some(backend) = backend else { return Ok(()) };
    let relays = route.relays.clone();
    drop(site);
    let mut tried = Vec::new();
    while tried.len() < MAX_ATTEMPTS && !backend.has_only(&tried) {
        let Some(endpoint) = backend.choose(Choice::Client(connection.client), &tried) else { break };
        (record.status, record.endpoint) = (502, endpoint.address());
        // Bytes that are copied unread cannot carry a count of hops.
        let is_relay =
            record.endpoint.is_some_and(|address| connection.proxy.table().is_relay(connection.client, address));
        let Ok(_permit) = is_relay.then(|| relays.try_acquire()).transpose() else {
            record.status = 508;
            break;
        };
        if let Ok(mut server) = Box::pin(endpoint.connect(Protocol::Opaque, None)).await {
            record.status = 200;
            server.write_all(&read).await?;
            drop(read);
            return join(client, server, None, &connection.account, &mut record.sent).await;
        }
        tried.push(endpoint.id);
    }
    Ok(())
}

/// Copies a WebSocket's bytes. It counts as the client's connection until it ends, or until neither side has sent
/// anything for `read_timeout`, as in nginx.
pub async fn tunnel(
    client: OnUpgrade,
    backend: OnUpgrade,
    connection: Arc<Connection>,
    read_timeout: Option<Duration>,
) {
    let account = &connection.account;
    let _charge = account.charge(Use::Request, 0);
    let copying = async {
        let (client, backend) = tokio::try_join!(client, backend).map_err(io::Error::other)?;
        join(TokioIo::new(client), TokioIo::new(backend), read_timeout, account, &mut 0).await
    };
    account.unless_shed(copying).await;
}

/// Copies in both directions until both have ended or one fails. `sent` counts the bytes for the client.
async fn join(
    client: impl AsyncRead + AsyncWrite,
    server: impl AsyncRead + AsyncWrite,
    read_timeout: Option<Duration>,
    account: &Arc<Account>,
    sent: &mut u64,
) -> io::Result<()> {
    let (from_client, to_client) = tokio::io::split(client);
    let (from_server, to_server) = tokio::io::split(server);
    let received = &mut 0;
    let active_at = &Mutex::new(Instant::now());
    let up = copy(from_client, to_server, None, active_at, account, received);
    tokio::try_join!(biased; up, copy(from_server, to_client, read_timeout, active_at, account, sent)).map(drop)
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    read_timeout: Option<Duration>,
    active_at: &Mutex<Instant>,
    account: &Arc<Account>,
    total: &mut u64,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(SMALL_BUFFER);
    loop {
        let left = read_timeout.map(|limit| limit.checked_sub(active_at.lock().elapsed()));
        let size = match left {
            // Silence causes no event.
            Some(Some(left)) => match timeout(left, from.read_buf(&mut buffer)).await {
                Ok(size) => size?,
                Err(_) => continue,
            },
            Some(None) => return Err(io::ErrorKind::TimedOut.into()),
            None => from.read_buf(&mut buffer).await?,
        };
        if size == 0 {
            return to.shutdown().await;
        }
        let charge = account.charge(Use::Upload, size + KERNEL_BUFFERS);
        to.write_all(&buffer).await?;
        to.flush().await?;
        charge.note_written(size);
        *total += size as u64;
        *active_at.lock() = Instant::now();
        // Most of these connections are silent most of the time, and keep only the small buffer then.
        let wanted = if size < SMALL_BUFFER { SMALL_BUFFER } else { LARGE_BUFFER };
        if buffer.capacity() != wanted {
            buffer = Vec::with_capacity(wanted);
        }
        buffer.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::budget::Budget;

    #[tokio::test]
    async fn the_clients_data_restarts_the_read_timeout() {
        const LIMIT: Duration = Duration::from_millis(200);
        let (mut client, near) = tokio::io::duplex(64);
        let (far, _server) = tokio::io::duplex(64);
        let account = Budget::new().open();
        let sent = &mut 0;
        let mut joined = std::pin::pin!(join(near, far, Some(LIMIT), &account, sent));
        assert!(futures::poll!(&mut joined).is_pending());
        // The passing of time is what is tested.
        tokio::time::sleep(LIMIT / 2).await;
        let written_at = Instant::now();
        client.write_u8(1).await.unwrap();
        assert_eq!(joined.await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(written_at.elapsed() >= LIMIT);
    }
}
