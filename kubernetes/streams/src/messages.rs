//! Sends a streaming response as WebSocket messages. Browsers and the fabric8 Java client read watches and logs this
//! way.

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::{Buf, Bytes};
use futures::{SinkExt, StreamExt};
use http::{Response, request::Parts};
use http_body_util::BodyExt;
use hyper::upgrade::OnUpgrade;
use tokio_tungstenite::tungstenite::Message;
use tracing::debug;

use crate::{Body, BoxError, websocket};

const BINARY: &str = "binary.k8s.io";
const BASE64: &str = "base64.binary.k8s.io";

/// How a body is split into messages. A message never spans two body chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    Lines,
    /// Each message has a four-byte length prefix.
    Lengths,
    /// Each chunk is one message, as for logs.
    Pieces,
}

/// Accepts the WebSocket upgrade and streams the body until it ends or the client disconnects.
pub fn as_messages(mut request: Parts, framing: Framing, body: Body) -> Result<Response<Body>, BoxError> {
    let client = request.extensions.remove::<OnUpgrade>().ok_or("this connection cannot be upgraded")?;
    let fits = |name: &&str| framing != Framing::Pieces || [BINARY, BASE64].contains(name);
    let protocol = websocket::protocols(&request.headers).find(fits).unwrap_or("");
    let is_base64 = protocol == BASE64;
    tokio::spawn(async move {
        if let Err(error) = send(client, framing, is_base64, body).await {
            debug!(error, "WebSocket stream failed");
        }
    });
    websocket::accept(&request, protocol)
}

async fn send(client: OnUpgrade, framing: Framing, is_base64: bool, mut body: Body) -> Result<(), BoxError> {
    let mut socket = websocket::socket(client).await?;
    if framing == Framing::Pieces {
        // Clients expect an empty message once the log stream is open.
        socket.send(take(&mut Bytes::new(), framing, is_base64)?).await?;
    }
    loop {
        tokio::select! {
            // Reading from the socket also replies to pings and to the client's close frame.
            received = socket.next() => if received.transpose()?.is_none() {
                return Ok(());
            },
            frame = body.frame() => {
                let Some(frame) = frame else { break };
                let mut chunk = frame?.into_data().unwrap_or_default();
                while !chunk.is_empty() {
                    socket.feed(take(&mut chunk, framing, is_base64)?).await?;
                }
                socket.flush().await?;
            }
        }
    }
    websocket::close(socket).await
}

/// Removes the first message from a chunk.
fn take(chunk: &mut Bytes, framing: Framing, is_base64: bool) -> Result<Message, BoxError> {
    Ok(match framing {
        Framing::Lines => {
            let length = chunk.iter().position(|byte| *byte == b'\n').map_or(chunk.len(), |end| end + 1);
            Message::Text(chunk.split_to(length).try_into()?)
        }
        Framing::Lengths => {
            let length = chunk.try_get_u32()? as usize;
            Message::Binary(chunk.split_to(length))
        }
        Framing::Pieces if is_base64 => Message::text(BASE64_STANDARD.encode(std::mem::take(chunk))),
        Framing::Pieces => Message::Binary(std::mem::take(chunk)),
    })
}
