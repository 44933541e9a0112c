//! Tests with a client, the proxy and a mock kubelet, connected by in-memory pipes.

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Message, protocol::Role},
};
use tokio_util::codec::Framed;

use crate::{
    Body, BoxError, Streams,
    backend::{PROTOCOL_VERSION, send},
    body::empty,
    forward::forward,
    spdy::{Codec, Frame},
};

fn text(text: &str) -> Body {
    Full::new(Bytes::copy_from_slice(text.as_bytes())).map_err(|never| match never {}).boxed_unsync()
}

/// A server for one connection.
fn serve<F, A>(respond: F) -> DuplexStream
where
    F: Fn(Request<Incoming>) -> A + Send + 'static,
    A: Future<Output = Response<Body>> + Send + 'static,
{
    let (near, far) = duplex(4096);
    let service = service_fn(move |request| {
        let response = respond(request);
        async { Ok::<_, Infallible>(response.await) }
    });
    tokio::spawn(async move {
        let http = hyper::server::conn::http1::Builder::new();
        http.serve_connection(TokioIo::new(far), service).with_upgrades().await.ok();
    });
    near
}

/// The proxy in front of a server.
fn proxied<F, A>(streams: Option<Streams>, respond: F) -> DuplexStream
where
    F: Fn(Request<Incoming>) -> A + Clone + Send + 'static,
    A: Future<Output = Response<Body>> + Send + 'static,
{
    serve(move |request| {
        let server = serve(respond.clone());
        let request = request.map(|body| body.map_err(BoxError::from).boxed_unsync());
        async move { forward(request, server, streams).await.unwrap() }
    })
}

fn upgrade(protocol: &str) -> Request<Body> {
    Request::get("/exec/default/web/c?command=cat")
        .header(header::HOST, "cluster")
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_KEY, "dGhlIHNhbXBsZSBub25jZQ==")
        .header(header::SEC_WEBSOCKET_VERSION, "13")
        .header(header::SEC_WEBSOCKET_PROTOCOL, protocol)
        .body(empty())
        .unwrap()
}

async fn websocket(to: DuplexStream, protocol: &str) -> WebSocketStream<TokioIo<hyper::upgrade::Upgraded>> {
    let mut response = send(upgrade(protocol), to).await.unwrap();
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    assert_eq!(response.headers()[header::SEC_WEBSOCKET_ACCEPT], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    assert_eq!(response.headers()[header::SEC_WEBSOCKET_PROTOCOL], protocol);
    let io = TokioIo::new(hyper::upgrade::on(&mut response).await.unwrap());
    WebSocketStream::from_raw_socket(io, Role::Client, None).await
}

fn switch(protocol: &str) -> Response<Body> {
    Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "SPDY/3.1")
        .header(PROTOCOL_VERSION, protocol)
        .body(empty())
        .unwrap()
}

/// A kubelet whose container is `cat`.
async fn cat(mut request: Request<Incoming>) -> Response<Body> {
    assert_eq!(request.headers()[header::UPGRADE], "SPDY/3.1");
    assert_eq!(request.uri().query(), Some("command=cat"));
    let response = switch(request.headers()[PROTOCOL_VERSION].to_str().unwrap());
    tokio::spawn(async move {
        let io = TokioIo::new(hyper::upgrade::on(&mut request).await.unwrap());
        let mut client = Framed::new(io, Codec::new().unwrap());
        let mut kinds = Vec::new();
        while let Some(Ok(frame)) = client.next().await {
            match frame {
                Frame::Open { stream, headers } => {
                    client.send(Frame::Reply { stream, headers: vec![] }).await.unwrap();
                    kinds.push((headers[0].1.clone(), stream));
                }
                Frame::Data { data, end, .. } => {
                    let stream = |kind: &str| kinds.iter().find(|(known, _)| known == kind).unwrap().1;
                    client.send(Frame::Data { stream: stream("stdout"), data, end }).await.unwrap();
                    if end {
                        let data = Bytes::from_static(br#"{"metadata":{},"status":"Success"}"#);
                        client.send(Frame::Data { stream: stream("error"), data, end }).await.unwrap();
                    }
                }
                _ => {}
            }
        }
    });
    response
}

#[tokio::test]
async fn exec_over_websocket() {
    let streams = Streams { stdin: true, stdout: true, ..Streams::default() };
    let mut socket = websocket(proxied(Some(streams), cat), "v5.channel.k8s.io").await;
    socket.send(Message::text("\x00hello")).await.unwrap();
    // Close stdin.
    socket.send(Message::binary(&b"\xff\x00"[..])).await.unwrap();
    let mut received = Vec::new();
    while let Some(Ok(Message::Binary(data))) = socket.next().await {
        received.push(String::from_utf8(data.to_vec()).unwrap());
    }
    assert_eq!(received, ["\u{1}", "\u{1}hello", "\u{3}{\"metadata\":{},\"status\":\"Success\"}"]);
}

/// A kubelet whose container writes output and exits after its first input.
async fn exits_early(mut request: Request<Incoming>) -> Response<Body> {
    tokio::spawn(async move {
        let io = TokioIo::new(hyper::upgrade::on(&mut request).await.unwrap());
        let mut client = Framed::new(io, Codec::new().unwrap());
        // Read the frames that open error, stdin and stdout, and the first input.
        for _ in 0..4 {
            client.next().await.unwrap().unwrap();
        }
        for (stream, data) in [(5, "bye"), (1, "done")] {
            client.send(Frame::Data { stream, data: Bytes::from(data), end: false }).await.unwrap();
        }
    });
    switch("v4.channel.k8s.io")
}

#[tokio::test]
async fn output_is_delivered_when_a_command_exits_with_unread_input() {
    let streams = Streams { stdin: true, stdout: true, ..Streams::default() };
    let mut socket = websocket(proxied(Some(streams), exits_early), "v5.channel.k8s.io").await;
    let more = (0..50).map(|_| Ok(Message::binary(&b"\x00more"[..])));
    socket.send_all(&mut futures::stream::iter(more)).await.unwrap();
    let mut received = Vec::new();
    while let Some(Ok(Message::Binary(data))) = socket.next().await {
        received.push(String::from_utf8(data.to_vec()).unwrap());
    }
    assert_eq!(received, ["\u{1}", "\u{1}bye", "\u{3}done"]);
}

#[tokio::test]
async fn a_failed_upgrade_is_reported_on_the_error_channel() {
    let refuse = |_| async { Response::builder().status(404).body(text("container not found (\"c\")\n")).unwrap() };
    let mut socket = websocket(proxied(Some(Streams::default()), refuse), "v5.channel.k8s.io").await;
    assert_eq!(socket.next().await.unwrap().unwrap(), Message::binary(&b"\x03"[..]));
    let status = socket.next().await.unwrap().unwrap().into_data();
    let status: serde_json::Value = serde_json::from_slice(&status[1..]).unwrap();
    let message = "Internal error occurred: unable to upgrade connection: container not found (\"c\")";
    assert_eq!(status["message"], message);
}

/// A backend that echoes all bytes on the upgraded connection.
async fn echo(mut request: Request<Incoming>) -> Response<Body> {
    let response = switch("portforward.k8s.io");
    tokio::spawn(async move {
        let (mut read, mut write) = tokio::io::split(TokioIo::new(hyper::upgrade::on(&mut request).await.unwrap()));
        tokio::io::copy(&mut read, &mut write).await.unwrap();
    });
    response
}

#[tokio::test]
async fn ports_are_forwarded_in_a_tunnel() {
    let mut socket = websocket(proxied(None, echo), "SPDY/3.1+portforward.k8s.io").await;
    socket.send(Message::binary(&b"frames"[..])).await.unwrap();
    assert_eq!(socket.next().await.unwrap().unwrap(), Message::binary(&b"frames"[..]));
}

#[tokio::test]
async fn spdy_is_relayed_unchanged() {
    let request = Request::post("/portForward/default/web")
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "SPDY/3.1")
        .body(empty())
        .unwrap();
    let mut response = send(request, proxied(None, echo)).await.unwrap();
    assert_eq!(response.headers()[PROTOCOL_VERSION], "portforward.k8s.io");
    let mut io = TokioIo::new(hyper::upgrade::on(&mut response).await.unwrap());
    io.write_all(b"bytes").await.unwrap();
    let mut back = [0; 5];
    io.read_exact(&mut back).await.unwrap();
    assert_eq!(&back, b"bytes");
}

#[tokio::test]
async fn plain_requests_are_forwarded_without_hop_by_hop_headers() {
    let respond = |request: Request<Incoming>| async move {
        let hop = request.headers().contains_key(header::TE);
        Response::new(text(&format!("{} {hop}", request.uri())))
    };
    let request = Request::get("/containerLogs/a/b/c?follow=true").header(header::TE, "trailers").body(empty());
    let response = send(request.unwrap(), proxied(None, respond)).await.unwrap();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(body, "/containerLogs/a/b/c?follow=true false");
}

const CHUNKS: usize = 100;
const CHUNK: [u8; 4096] = [0; 4096];

/// A kubelet whose container writes a lot without reading its input, and then exits or is disconnected.
async fn writes_much(mut request: Request<Incoming>, status: bool) -> Response<Body> {
    tokio::spawn(async move {
        let io = TokioIo::new(hyper::upgrade::on(&mut request).await.unwrap());
        let mut client = Framed::new(io, Codec::new().unwrap());
        // Read the frames that open error, stdin and stdout.
        for _ in 0..3 {
            client.next().await.unwrap().unwrap();
        }
        for _ in 0..CHUNKS {
            client.send(Frame::Data { stream: 5, data: Bytes::from_static(&CHUNK), end: false }).await.unwrap();
        }
        if status {
            client.send(Frame::Data { stream: 1, data: Bytes::from("done"), end: true }).await.unwrap();
        }
    });
    switch("v4.channel.k8s.io")
}

#[tokio::test]
async fn output_is_complete_or_ends_in_an_error() {
    for (status, last) in [(true, "done"), (false, "Failure")] {
        let streams = Streams { stdin: true, stdout: true, ..Streams::default() };
        let socket =
            websocket(proxied(Some(streams), move |request| writes_much(request, status)), "v5.channel.k8s.io");
        let (mut input, mut output) = socket.await.split();
        // Input that the command never reads must not hold up its output.
        let writer = tokio::spawn(async move { while input.send(Message::binary(&CHUNK[..])).await.is_ok() {} });
        let mut length = 0;
        let mut pongs = 0;
        let mut error = String::new();
        while let Some(Ok(message)) = tokio::time::timeout(Duration::from_secs(60), output.next()).await.unwrap() {
            match message {
                Message::Binary(data) if data[0] == 1 => length += data.len() - 1,
                Message::Binary(data) => error += &String::from_utf8_lossy(&data),
                Message::Pong(_) => pongs += 1,
                _ => break,
            }
        }
        writer.abort();
        assert_eq!((length, pongs), (CHUNKS * CHUNK.len(), 6));
        assert!(error.contains(last), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_websocket_stays_open_until_the_client_has_read_the_close_frame() {
    let streams = Streams { stdin: true, stdout: true, ..Streams::default() };
    let mut socket = websocket(proxied(Some(streams), cat), "v5.channel.k8s.io").await;
    socket.send(Message::binary(&b"\xff\x00"[..])).await.unwrap();
    // Over TCP, a ping to a closed connection would reset it and discard the unread output.
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_secs(5)).await;
        socket.send(Message::Ping(Bytes::new())).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn pings_wait_until_the_servers_output_is_read() {
    const PING: [u8; 12] = [0x80, 3, 0, 6, 0, 0, 0, 4, 0, 0, 0, 1];
    let (mut client, near) = duplex(64);
    let (far, mut server) = duplex(4096);
    tokio::spawn(crate::relay::relay(near, far));
    server.write_all(&CHUNK).await.unwrap();
    client.write_all(&PING).await.unwrap();
    let mut ping = [0; 12];
    assert!(tokio::time::timeout(Duration::from_secs(60), server.read(&mut ping)).await.is_err());
    client.read_exact(&mut [0; CHUNK.len()]).await.unwrap();
    server.read_exact(&mut ping).await.unwrap();
    assert_eq!(ping, PING);

    // Input for a server that has closed does not cut off its last output.
    server.write_all(&CHUNK).await.unwrap();
    drop(server);
    client.write_all(b"input").await.unwrap();
    let mut rest = Vec::new();
    client.read_to_end(&mut rest).await.unwrap();
    assert_eq!(rest.len(), CHUNK.len());
}

#[tokio::test]
async fn the_size_of_an_exec_message_is_limited_by_memory_and_their_number_is_not() {
    let proxy = serve(|request: Request<Incoming>| {
        let mut request = request.map(|body| body.map_err(BoxError::from).boxed_unsync());
        let reserved = std::sync::atomic::AtomicUsize::new(0);
        let reserve = move |bytes| reserved.fetch_add(bytes, std::sync::atomic::Ordering::Relaxed) + bytes < 4 << 20;
        request.extensions_mut().insert(crate::MessageMemory::new(reserve));
        let streams = Streams { stdin: true, stdout: true, ..Streams::default() };
        async move { forward(request, serve(cat), Some(streams)).await.unwrap() }
    });
    let mut socket = websocket(proxy, "v5.channel.k8s.io").await;
    for _ in 0..4 {
        socket.send(Message::binary(vec![0; 1 + 600_000])).await.unwrap();
        let mut echoed = 0;
        while echoed < 600_000 {
            echoed += socket.next().await.unwrap().unwrap().len().saturating_sub(1);
        }
    }
    let (mut input, mut output) = socket.split();
    let status = tokio::select! {
        status = output.next() => status,
        _ = input.send(Message::binary(vec![0; 2 << 20])) => output.next().await,
    };
    assert!(String::from_utf8_lossy(&status.unwrap().unwrap().into_data()).contains("no memory"));
}
