//! The server side of a WebSocket on a connection that hyper upgraded.

use futures::StreamExt;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header, request::Parts};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        handshake::derive_accept_key,
        protocol::{CloseFrame, Role, WebSocketConfig, frame::coding::CloseCode},
    },
};

use crate::{
    Body, BoxError,
    body::empty,
    meter::{MessageMemory, Metered},
    relay::LINGER,
};

pub type Socket = WebSocketStream<Metered<TokioIo<hyper::upgrade::Upgraded>>>;

/// The largest message that may be written through the socket's buffer.
pub const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// The largest message that a client may send where none is expected.
const IGNORED_BYTES_MAX: usize = 64 << 10;

pub fn is_requested(headers: &HeaderMap) -> bool {
    headers.get(header::UPGRADE).is_some_and(|upgrade| upgrade.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// The subprotocols that the client offers, in order of preference.
pub fn protocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).into_iter();
    values.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(',')).map(str::trim)
}

pub fn offers(headers: &HeaderMap, protocol: &str) -> bool {
    protocols(headers).any(|offered| offered == protocol)
}

/// The handshake response that completes the upgrade.
pub fn accept(parts: &Parts, protocol: &str) -> Result<Response<Body>, BoxError> {
    let Some(key) = parts.headers.get(header::SEC_WEBSOCKET_KEY) else {
        return Ok(Response::builder().status(StatusCode::BAD_REQUEST).body(empty())?);
    };
    let mut response = Response::builder();
    if !protocol.is_empty() {
        response = response.header(header::SEC_WEBSOCKET_PROTOCOL, protocol);
    }
    Ok(response
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, HeaderValue::from_static("Upgrade"))
        .header(header::UPGRADE, HeaderValue::from_static("websocket"))
        .header(header::SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()))
        .body(empty())?)
}

/// A socket whose client's messages are forwarded. The reader clears [`Metered::unfinished`] after each.
pub async fn socket(client: OnUpgrade, memory: Option<MessageMemory>) -> Result<Socket, BoxError> {
    open(client, memory, config()).await
}

/// A socket whose client's messages are ignored.
pub async fn output_socket(client: OnUpgrade) -> Result<Socket, BoxError> {
    open(client, None, config().max_frame_size(Some(IGNORED_BYTES_MAX)).max_message_size(Some(IGNORED_BYTES_MAX))).await
}

/// By default each socket has a read buffer of 128 KiB, and there may be thousands of watches. And it would queue any
/// number of pongs for a client that does not read.
fn config() -> WebSocketConfig {
    WebSocketConfig::default().read_buffer_size(16 << 10).max_write_buffer_size(2 * MESSAGE_BYTES_MAX)
}

async fn open(client: OnUpgrade, memory: Option<MessageMemory>, config: WebSocketConfig) -> Result<Socket, BoxError> {
    let stream = Metered::new(TokioIo::new(client.await?), memory);
    Ok(WebSocketStream::from_raw_socket(stream, Role::Server, Some(config)).await)
}

/// Closes the WebSocket and waits until the client has read everything. [`crate::relay`] explains why.
pub async fn close(mut socket: Socket) -> Result<(), BoxError> {
    // Clients treat a close frame without a status code as an abnormal closure.
    socket.close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() })).await?;
    while let Ok(Some(Ok(message))) = tokio::time::timeout(LINGER, socket.next()).await {
        if message.is_binary() || message.is_text() {
            socket.get_ref().unfinished.clear();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex, sink};

    use super::*;

    #[tokio::test]
    async fn pongs_that_the_client_does_not_read_are_not_all_kept() {
        const PINGS: usize = 20_000;
        let (mut client, server) = duplex(1 << 16);
        let mut server = WebSocketStream::from_raw_socket(server, Role::Server, Some(config())).await;
        let pings = [&[0x89, 0xfd][..], &[0; 129]].concat().repeat(PINGS);
        let (written, read) = tokio::join!(client.write_all(&pings), server.by_ref().take(PINGS).count());
        assert!(written.is_ok() && read == PINGS);
        let flush = async move { futures::SinkExt::flush(&mut server).await.unwrap() };
        let mut sink = sink();
        let ((), pongs) = tokio::join!(flush, tokio::io::copy(&mut client, &mut sink));
        assert!(pongs.unwrap() < 1 << 20);
    }
}
