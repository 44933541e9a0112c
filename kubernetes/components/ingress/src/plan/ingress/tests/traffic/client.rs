//! The clients for HTTP/1 and HTTP/2. They return no response if it is cut.

use std::net::SocketAddr;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::message::{Message, latin1};

pub async fn send_http1(proxy: SocketAddr, request: &[u8]) -> Option<Message> {
    let mut stream = TcpStream::connect(proxy).await.unwrap();
    let mut data = Vec::new();
    // A refusal may end with a reset.
    let _ = stream.write_all(request).await;
    let _ = stream.read_to_end(&mut data).await;
    let response = Message::parse(data.strip_prefix(b"HTTP/1.1 100 Continue\r\n\r\n").unwrap_or(&data))?;
    if request.starts_with(b"HEAD ") || matches!(response.status(), "204" | "304") {
        return Some(response);
    }
    response.into_whole()
}

/// Returns the same request for HTTP/2, if that has one.
pub fn as_http2(request: &[u8]) -> Option<Request<Full<Bytes>>> {
    const ONLY_HTTP1: [&str; 6] = ["host", "connection", "keep-alive", "transfer-encoding", "content-length", "expect"];
    let message = Message::parse(request)?.into_whole()?;
    let (method, target) = message.first_line.strip_suffix(" HTTP/1.1")?.split_once(" /")?;
    let mut builder = Request::builder().method(method).uri(format!("http://{}/{target}", message.header("host")?));
    for (name, value) in &message.headers {
        if !ONLY_HTTP1.iter().any(|other| name.eq_ignore_ascii_case(other)) {
            builder = builder.header(name, value);
        }
    }
    builder.body(message.body.into()).ok()
}

pub async fn send_http2(proxy: SocketAddr, request: Request<Full<Bytes>>) -> Option<Message> {
    let stream = TcpStream::connect(proxy).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let mut builder = http2::Builder::new(TokioExecutor::new());
    let (mut sender, connection) = builder.max_header_list_size(1 << 20).handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request).await.ok()?.into_parts();
    Some(Message {
        first_line: format!("HTTP/2 {}", head.status.as_str()),
        headers: head.headers.iter().map(|(name, value)| (name.to_string(), latin1(value.as_bytes()))).collect(),
        body: body.collect().await.ok()?.to_bytes().into(),
    })
}
