//! Sends a streaming response as WebSocket messages. Browsers and the fabric8 Java client read watches and logs this
//! way.

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::{Buf, Bytes};
use futures::{SinkExt, StreamExt};
use http::{Response, request::Parts};
use http_body_util::BodyExt;
use hyper::upgrade::OnUpgrade;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message,
        protocol::frame::{
            FrameHeader,
            coding::{Data, OpCode},
        },
    },
};
use tracing::debug;

use crate::{Body, BoxError, websocket};

const BINARY: &str = "binary.k8s.io";
const BASE64: &str = "base64.binary.k8s.io";
/// A socket's write buffer never shrinks, so a larger message bypasses it.
const BUFFERED_BYTES_MAX: usize = 32 << 10;

/// How a body is split into messages.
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
    let mut socket = websocket::output_socket(client).await?;
    if framing == Framing::Pieces {
        // Clients expect an empty message once the log stream is open.
        socket.send(take(&mut Bytes::new(), framing, is_base64)?).await?;
    }
    // The start of a message that continues in the next chunk.
    let mut begun = Vec::new();
    loop {
        tokio::select! {
            // Reading from the socket also replies to pings and to the client's close frame.
            received = socket.next() => if received.transpose()?.is_none() {
                return Ok(());
            },
            frame = body.frame() => {
                let Some(frame) = frame else { break };
                let mut chunk = whole_messages(&mut begun, frame?.into_data().unwrap_or_default(), framing);
                while !chunk.is_empty() {
                    feed(&mut socket, take(&mut chunk, framing, is_base64)?).await?;
                }
                socket.flush().await?;
            }
        }
    }
    websocket::close(socket).await
}

async fn feed<S>(socket: &mut WebSocketStream<S>, message: Message) -> Result<(), BoxError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    if message.len() <= BUFFERED_BYTES_MAX {
        return Ok(socket.feed(message).await?);
    }
    let opcode = OpCode::Data(if message.is_text() { Data::Text } else { Data::Binary });
    let mut header = Vec::new();
    FrameHeader { is_final: true, opcode, ..FrameHeader::default() }.format(message.len() as u64, &mut header)?;
    socket.flush().await?;
    socket.get_mut().write_all(&header).await?;
    socket.get_mut().write_all(&message.into_data()).await?;
    Ok(socket.get_mut().flush().await?)
}

/// Returns the messages that `chunk` completes, and leaves the rest in `begun`.
fn whole_messages(begun: &mut Vec<u8>, chunk: Bytes, framing: Framing) -> Bytes {
    let known = begun.len();
    begun.extend_from_slice(&chunk);
    let end = match framing {
        Framing::Lines => chunk.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| known + last + 1),
        Framing::Lengths => {
            let mut rest = begun.as_slice();
            while let Some((length, after)) = rest.split_first_chunk::<4>()
                && let Some(next) = after.get(u32::from_be_bytes(*length) as usize..)
            {
                rest = next;
            }
            begun.len() - rest.len()
        }
        Framing::Pieces => begun.len(),
    };
    if end == 0 {
        return Bytes::new();
    }
    let rest = begun.split_off(end);
    Bytes::from(std::mem::replace(begun, rest))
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

#[cfg(test)]
mod tests {
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;

    #[tokio::test]
    async fn large_and_small_messages_arrive_in_order() {
        let (client, server) = tokio::io::duplex(4096);
        let client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        let mut server = WebSocketStream::from_raw_socket(server, Role::Server, None).await;
        let sizes = [1, BUFFERED_BYTES_MAX + 1, BUFFERED_BYTES_MAX, 1 << 17, 2];
        let messages = sizes.map(|size| [Message::text("a".repeat(size)), Message::binary(vec![0xff; size])]).concat();
        let send = async {
            for message in messages.clone() {
                feed(&mut server, message).await.unwrap();
            }
            server.flush().await.unwrap();
        };
        let ((), received) = tokio::join!(send, client.take(messages.len()).map(Result::unwrap).collect::<Vec<_>>());
        assert!(received == messages);
    }

    #[test]
    fn messages_do_not_depend_on_the_chunks() {
        let cases = [
            (Framing::Lines, "a\näöü\nbc\n", ["a\n", "äöü\n", "bc\n"]),
            (Framing::Lengths, "\0\0\0\x01a\0\0\0\x06äöü\0\0\0\x02bc", ["a", "äöü", "bc"]),
        ];
        for (framing, body, expected) in cases {
            for size in 1..=body.len() {
                let mut begun = Vec::new();
                let mut messages = Vec::new();
                for chunk in body.as_bytes().chunks(size) {
                    let mut whole = whole_messages(&mut begun, Bytes::copy_from_slice(chunk), framing);
                    while !whole.is_empty() {
                        messages.push(take(&mut whole, framing, false).unwrap().into_data());
                    }
                }
                assert_eq!(messages, expected.map(Bytes::from), "{framing:?} in chunks of {size}");
                assert!(begun.is_empty());
            }
        }
    }
}
