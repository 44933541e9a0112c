//! Tunnels SPDY through WebSocket messages, which newer clients use for port forwarding.

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_tungstenite::tungstenite::Message;
use tracing::debug;

use crate::{
    Body, BoxError, MessageMemory,
    backend::{PROTOCOL_VERSION, send, spdy_request},
    websocket,
};

const PREFIX: &str = "SPDY/3.1+";

pub fn is_requested(headers: &HeaderMap) -> bool {
    websocket::protocols(headers).any(|protocol| protocol.starts_with(PREFIX))
}

pub async fn open<C>(request: Request<Body>, client: OnUpgrade, connection: C) -> Result<Response<Body>, BoxError>
where
    C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (parts, _) = request.into_parts();
    let inner = websocket::protocols(&parts.headers).filter_map(|protocol| protocol.strip_prefix(PREFIX));
    let inner: Vec<String> = inner.map(str::to_owned).collect();
    let mut response = send(spdy_request(&parts, &inner)?, connection).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(response.map(|body| body.map_err(BoxError::from).boxed_unsync()));
    }
    let chosen = response.headers().get(PROTOCOL_VERSION).and_then(|chosen| chosen.to_str().ok());
    let chosen = format!("{PREFIX}{}", chosen.or(inner.first().map(String::as_str)).unwrap_or_default());
    let server = hyper::upgrade::on(&mut response);
    let memory = parts.extensions.get().cloned();
    tokio::spawn(async move {
        if let Err(error) = copy_both_ways(client, server, memory).await {
            debug!(%error, "tunnel ended");
        }
    });
    websocket::accept(&parts, &chosen)
}

async fn copy_both_ways(client: OnUpgrade, server: OnUpgrade, memory: Option<MessageMemory>) -> Result<(), BoxError> {
    let socket = websocket::socket(client, memory).await?;
    let unfinished = socket.get_ref().unfinished.clone();
    let (mut to_client, mut from_client) = socket.split();
    let mut is_server_writable = true;
    let (mut from_server, mut to_server) = tokio::io::split(TokioIo::new(server.await?));
    let up = async {
        while let Some(message) = from_client.next().await {
            match message? {
                // A failed write is not fatal: what the server sent before it closed must still be delivered.
                Message::Binary(data) => {
                    unfinished.clear();
                    is_server_writable = is_server_writable
                        && to_server.write_all(&data).await.is_ok()
                        && to_server.flush().await.is_ok();
                }
                Message::Close(_) => break,
                _ => {}
            }
        }
        Ok::<_, BoxError>(())
    };
    let down = async {
        let mut buffer = vec![0; 32 * 1024];
        loop {
            match from_server.read(&mut buffer).await {
                Ok(0) | Err(_) => break,
                Ok(read) => to_client.send(Message::Binary(Bytes::copy_from_slice(&buffer[..read]))).await?,
            }
        }
        Ok::<_, BoxError>(())
    };
    // SPDY signals the end of a stream in its own frames, so the tunnel ends when either side closes.
    tokio::select! { ended = up => ended?, ended = down => ended? }
    websocket::close(to_client.reunite(from_client)?).await
}
