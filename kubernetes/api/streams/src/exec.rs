//! Translates exec and attach between a WebSocket client and a kubelet that speaks SPDY.

use std::collections::HashMap;

use bytes::{BufMut, Bytes, BytesMut};
use futures::{SinkExt, StreamExt};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
};
use tokio_tungstenite::tungstenite::Message;
use tokio_util::codec::Framed;
use tracing::debug;

use crate::{
    Body, BoxError, Streams,
    backend::{send, spdy_request},
    spdy::{Codec, Frame},
    websocket::{self, Socket},
};

/// The WebSocket subprotocol of newer clients.
pub const PROTOCOL: &str = "v5.channel.k8s.io";
/// The stream protocol that is used with the backend.
const BACKEND_PROTOCOL: &str = "v4.channel.k8s.io";

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;
/// A message on this channel half-closes the channel that its payload names.
const CLOSE: u8 = 255;
/// kubectl times out after a minute without a pong, and a slow reader's pongs queue behind all buffered output. An
/// unsolicited pong is therefore inserted after this many bytes.
const PONG_INTERVAL_BYTES: usize = 64 << 10;

/// Accepts the WebSocket immediately. Later failures are reported on its error channel.
pub fn translate<C>(
    request: Request<Body>,
    client: OnUpgrade,
    connection: C,
    streams: Streams,
) -> Result<Response<Body>, BoxError>
where
    C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (parts, _) = request.into_parts();
    let response = websocket::accept(&parts, PROTOCOL)?;
    let inner = spdy_request(&parts, &[BACKEND_PROTOCOL.to_owned()])?;
    let memory = parts.extensions.get().cloned();
    tokio::spawn(async move {
        let session = async {
            let mut socket = websocket::socket(client, memory).await?;
            if let Err(error) = run(&mut socket, inner, connection, streams).await {
                let message = format!("Internal error occurred: {error}");
                let cause = json!({"message": error.to_string()});
                let status = json!({
                    "metadata": {}, "status": "Failure", "message": message, "reason": "InternalError",
                    "details": {"causes": [cause]}, "code": 500,
                });
                socket.send(channel(ERROR, status.to_string().as_bytes())).await?;
            }
            websocket::close(socket).await
        };
        if let Err(error) = session.await {
            debug!(%error, "exec ended");
        }
    });
    Ok(response)
}

async fn run<C>(socket: &mut Socket, request: Request<Body>, connection: C, streams: Streams) -> Result<(), BoxError>
where
    C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    // An empty message tells the client that the connection is established.
    let lowest = if streams.stdout {
        STDOUT
    } else if streams.stderr && !streams.tty {
        STDERR
    } else {
        ERROR
    };
    socket.send(channel(lowest, &[])).await?;

    let mut response = send(request, connection).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let text = response.into_body().collect().await?.to_bytes();
        return Err(format!("unable to upgrade connection: {}", error_message(&text)).into());
    }
    let server = TokioIo::new(hyper::upgrade::on(&mut response).await?);
    let mut server = Framed::new(server, Codec::new()?);

    // The backend waits until all requested streams are open.
    let wanted = [
        (true, "error", ERROR),
        (streams.stdin, "stdin", STDIN),
        (streams.stdout, "stdout", STDOUT),
        (streams.stderr && !streams.tty, "stderr", STDERR),
        (streams.tty, "resize", RESIZE),
    ];
    let mut channels = HashMap::new();
    for (id, (_, kind, number)) in (1..).step_by(2).zip(wanted.into_iter().filter(|(wanted, ..)| *wanted)) {
        server.send(Frame::Open { stream: id, headers: vec![("streamtype".into(), kind.into())] }).await?;
        channels.insert(id, number);
    }
    pump(socket, &mut server, channels).await
}

/// Copies messages until the backend has closed all its output streams or either side disconnects.
async fn pump<S>(socket: &mut Socket, server: &mut Framed<S, Codec>, channels: HashMap<u32, u8>) -> Result<(), BoxError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let stream_of = |channel: u8| channels.iter().find(|(_, number)| **number == channel).map(|(id, _)| *id);
    let unfinished = socket.get_ref().unfinished.clone();
    let (mut to_client, mut from_client) = socket.split();
    let (mut to_server, mut from_server) = server.split();
    let (pings, mut pinged) = mpsc::channel(1);
    // The two directions run independently, because a command may not read input until its output is consumed.
    let up = async {
        // A command may exit before it has read all its input. Its output must still be delivered.
        let mut is_server_writable = true;
        loop {
            let frame = tokio::select! {
                Some(id) = pinged.recv() => Frame::Ping(id),
                message = from_client.next() => {
                    let data = match message.transpose()? {
                        // The Python client sends strings as text messages.
                        Some(message @ (Message::Binary(_) | Message::Text(_))) => message.into_data(),
                        None | Some(Message::Close(_)) => return Ok(()),
                        Some(_) => continue,
                    };
                    unfinished.clear();
                    let Some((number, data)) = data.split_first() else { continue };
                    let (number, end) = match (*number, data) {
                        (CLOSE, [ended]) => (*ended, true),
                        (number, _) => (number, false),
                    };
                    let Some(stream) = stream_of(number).filter(|_| [STDIN, RESIZE].contains(&number)) else { continue };
                    Frame::Data { stream, data: if end { Bytes::new() } else { Bytes::copy_from_slice(data) }, end }
                }
            };
            is_server_writable = is_server_writable && to_server.send(frame).await.is_ok();
        }
    };
    let down = async {
        let mut open: Vec<u8> =
            channels.values().copied().filter(|number| [STDOUT, STDERR, ERROR].contains(number)).collect();
        let mut has_status = false;
        let mut since_pong = 0;
        while !open.is_empty() {
            let ended = match from_server.next().await {
                None | Some(Err(_) | Ok(Frame::GoAway)) if has_status || !open.contains(&ERROR) => break,
                // Without a status the client would report success for output that was cut off.
                None | Some(Ok(Frame::GoAway)) => return Err("the connection ended before the command did".into()),
                Some(Err(error)) => return Err(error),
                Some(Ok(Frame::Data { stream, data, end })) => {
                    let Some(number) = channels.get(&stream) else { continue };
                    if !data.is_empty() {
                        has_status |= *number == ERROR;
                        since_pong += data.len();
                        if since_pong >= PONG_INTERVAL_BYTES {
                            since_pong = 0;
                            to_client.send(Message::Pong(Bytes::new())).await?;
                        }
                        for piece in data.chunks(websocket::MESSAGE_BYTES_MAX) {
                            to_client.send(channel(*number, piece)).await?;
                        }
                    }
                    end.then_some(*number)
                }
                Some(Ok(Frame::Reset { stream })) => channels.get(&stream).copied(),
                Some(Ok(Frame::Ping(id))) => {
                    let _ = pings.try_send(id);
                    None
                }
                Some(Ok(Frame::Open { .. } | Frame::Reply { .. } | Frame::Other)) => None,
            };
            open.retain(|number| Some(*number) != ended);
        }
        Ok(())
    };
    tokio::select! {
        ended = up => ended,
        ended = down => ended,
    }
}

fn channel(number: u8, data: &[u8]) -> Message {
    let mut message = BytesMut::with_capacity(1 + data.len());
    message.put_u8(number);
    message.put_slice(data);
    Message::Binary(message.freeze())
}

/// The message of an error response: `Status.message` if the body is a `Status`, otherwise the body.
fn error_message(text: &[u8]) -> String {
    let status = serde_json::from_slice::<serde_json::Value>(text).ok();
    let message = status.as_ref().and_then(|status| status["message"].as_str());
    message.map_or_else(|| String::from_utf8_lossy(text).trim().to_owned(), str::to_owned)
}
