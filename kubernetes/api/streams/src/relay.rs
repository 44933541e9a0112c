//! Copies an upgraded connection in both directions without losing the end of the server's output.
//!
//! TCP resets a connection that receives data after it was closed, and discards unsent data. Clients ping every few
//! seconds, even while they read slowly. The client connection is therefore closed only after the client has finished,
//! and pings are not forwarded to a server that may have closed already.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::watch,
    time::timeout,
};

/// After the server has closed, a client is disconnected once it has been idle for this long.
pub const LINGER: Duration = Duration::from_secs(30);
/// A server that has sent nothing for this long is assumed to have no buffered output.
const DRAINED: Duration = Duration::from_secs(1);
const BUFFER: usize = 32 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Flowing,
    Drained,
    Ended,
}

pub async fn relay(client: impl AsyncRead + AsyncWrite, server: impl AsyncRead + AsyncWrite) -> io::Result<()> {
    let (from_client, mut to_client) = tokio::io::split(client);
    let (mut from_server, to_server) = tokio::io::split(server);
    let (output, state) = watch::channel(Output::Flowing);
    let down = async {
        let mut buffer = vec![0; BUFFER];
        loop {
            let read = match timeout(DRAINED, from_server.read(&mut buffer)).await {
                Ok(read) => read,
                Err(_) => {
                    output.send_replace(Output::Drained);
                    from_server.read(&mut buffer).await
                }
            };
            let Ok(length @ 1..) = read else { break };
            output.send_if_modified(|output| std::mem::replace(output, Output::Flowing) != Output::Flowing);
            to_client.write_all(&buffer[..length]).await?;
            to_client.flush().await?;
        }
        output.send_replace(Output::Ended);
        to_client.shutdown().await
    };
    tokio::try_join!(down, up(from_client, to_server, state)).map(drop)
}

async fn up(
    mut client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
    mut output: watch::Receiver<Output>,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER];
    let mut waiting = Vec::new();
    let mut is_server_writable = true;
    loop {
        let state = *output.borrow_and_update();
        let mut held = state == Output::Flowing;
        tokio::select! {
            read = client.read(&mut buffer) => {
                let data = &buffer[..read?];
                if data.is_empty() {
                    let _ = server.shutdown().await;
                    return Ok(());
                }
                waiting.extend_from_slice(data);
                held &= is_spdy_ping(data) && waiting.len() < BUFFER;
            }
            _ = output.changed(), if state != Output::Ended => held = *output.borrow() == Output::Flowing,
            () = tokio::time::sleep(LINGER), if state == Output::Ended => return Ok(()),
        }
        if !held && !waiting.is_empty() {
            // A command may exit before it has read its input. Its output must still be delivered.
            is_server_writable =
                is_server_writable && server.write_all(&waiting).await.is_ok() && server.flush().await.is_ok();
            waiting.clear();
        }
    }
}

/// Nothing waits for the reply to a SPDY ping; it only keeps idle connections open.
fn is_spdy_ping(data: &[u8]) -> bool {
    data.len() == 12 && data.starts_with(&[0x80, 3, 0, 6, 0, 0, 0, 4])
}
