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

use crate::{Body, BoxError, body::empty, relay::LINGER};

pub type Socket = WebSocketStream<TokioIo<hyper::upgrade::Upgraded>>;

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

pub async fn socket(client: OnUpgrade) -> Result<Socket, BoxError> {
    // By default each socket has a buffer of 128 KiB, and there may be thousands of watches.
    let config = WebSocketConfig::default().read_buffer_size(16 << 10);
    Ok(WebSocketStream::from_raw_socket(TokioIo::new(client.await?), Role::Server, Some(config)).await)
}

/// Closes the WebSocket and waits until the client has read everything. [`crate::relay`] explains why.
pub async fn close(mut socket: Socket) -> Result<(), BoxError> {
    // Clients treat a close frame without a status code as an abnormal closure.
    socket.close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() })).await?;
    while let Ok(Some(Ok(_))) = tokio::time::timeout(LINGER, socket.next()).await {}
    Ok(())
}
