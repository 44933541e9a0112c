//! An endless answer as messages of a WebSocket: browsers and the Java client of fabric8 get watches and logs so.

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

/// Where a body's messages end. None reaches over two of its pieces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    Lines,
    /// Each follows its length, in four bytes.
    Lengths,
    /// Anywhere: a log.
    Pieces,
}

/// Accepts the request's WebSocket, and sends the body until one side ends.
pub fn as_messages(mut request: Parts, framing: Framing, body: Body) -> Result<Response<Body>, BoxError> {
    let client = request.extensions.remove::<OnUpgrade>().ok_or("this connection cannot be upgraded")?;
    let fits = |name: &&str| framing != Framing::Pieces || [BINARY, BASE64].contains(name);
    let protocol = websocket::protocols(&request.headers).find(fits).unwrap_or("");
    let is_base64 = protocol == BASE64;
    tokio::spawn(async move {
        if let Err(error) = send(client, framing, is_base64, body).await {
            debug!(error, "a WebSocket broke");
        }
    });
    websocket::accept(&request, protocol)
}

async fn send(client: OnUpgrade, framing: Framing, is_base64: bool, mut body: Body) -> Result<(), BoxError> {
    let mut socket = websocket::socket(client).await?;
    if framing == Framing::Pieces {
        // Clients take an empty message as the sign that the log is open.
        socket.send(take(&mut Bytes::new(), framing, is_base64)?).await?;
    }
    loop {
        tokio::select! {
            // Reading answers pings and the client's goodbye.
            heard = socket.next() => if heard.transpose()?.is_none() {
                return Ok(());
            },
            frame = body.frame() => {
                let Some(frame) = frame else { break };
                let mut piece = frame?.into_data().unwrap_or_default();
                while !piece.is_empty() {
                    socket.feed(take(&mut piece, framing, is_base64)?).await?;
                }
                socket.flush().await?;
            }
        }
    }
    websocket::close(socket).await
}

/// The first message of a piece.
fn take(piece: &mut Bytes, framing: Framing, is_base64: bool) -> Result<Message, BoxError> {
    Ok(match framing {
        Framing::Lines => {
            let length = piece.iter().position(|byte| *byte == b'\n').map_or(piece.len(), |end| end + 1);
            Message::Text(piece.split_to(length).try_into()?)
        }
        Framing::Lengths => {
            let length = piece.try_get_u32()? as usize;
            Message::Binary(piece.split_to(length))
        }
        Framing::Pieces if is_base64 => Message::text(BASE64_STANDARD.encode(std::mem::take(piece))),
        Framing::Pieces => Message::Binary(std::mem::take(piece)),
    })
}
