//! The konnectivity gRPC client. Each streaming call tunnels one connection as packets.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{SinkExt, channel::mpsc};
use http::uri::PathAndQuery;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tonic::Streaming;
use tonic_prost::ProstCodec;

use super::error::DialError;
use crate::transport::{dial::Connection, grpc_socket::Socket};

const BUFFER_BYTES: usize = 32 << 10;
/// How long to wait for the server's close response.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

const DIAL_REQUEST: i32 = 0;
const CLOSE_REQUEST: i32 = 2;
const CLOSE_RESPONSE: i32 = 3;
const DATA: i32 = 4;

/// `kind` determines which of the other fields is set.
#[derive(Message)]
struct Packet {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(message, optional, tag = "2")]
    dial: Option<DialRequest>,
    #[prost(message, optional, tag = "3")]
    dial_response: Option<DialResponse>,
    #[prost(message, optional, tag = "4")]
    data: Option<Data>,
    #[prost(message, optional, tag = "5")]
    close: Option<CloseRequest>,
}

#[derive(Message)]
struct DialRequest {
    #[prost(string, tag = "1")]
    protocol: String,
    #[prost(string, tag = "2")]
    address: String,
    /// The ID by which the server matches its agent's dial response to this call.
    #[prost(int64, tag = "3")]
    random: i64,
}

#[derive(Message)]
struct DialResponse {
    #[prost(string, tag = "1")]
    error: String,
    #[prost(int64, tag = "2")]
    connection: i64,
}

#[derive(Message)]
struct Data {
    #[prost(int64, tag = "1")]
    connection: i64,
    #[prost(bytes = "bytes", tag = "3")]
    bytes: Bytes,
}

#[derive(Message)]
struct CloseRequest {
    #[prost(int64, tag = "1")]
    connection: i64,
}

/// Dials `address`, a `host:port`. Each tunnel has its own gRPC connection, so a slow reader blocks no other.
pub async fn open(socket: &str, address: String) -> Result<Connection, DialError> {
    let (mut sender, packets) = mpsc::channel(1);
    let dial = DialRequest { protocol: "tcp".to_owned(), address, random: rand::random_range(1..i64::MAX) };
    let first = Packet { kind: DIAL_REQUEST, dial: Some(dial), ..Packet::default() };
    sender.feed(first).await?;
    let failed = |status: tonic::Status| DialError::Status(Box::new(status));
    let mut client = Socket::new(socket).client().await?;
    let path = PathAndQuery::from_static("/ProxyService/Proxy");
    let call = client.streaming(tonic::Request::new(packets), path, ProstCodec::<Packet, Packet>::default());
    let mut responses = call.await.map_err(failed)?.into_inner();
    let dial_response = responses.message().await.map_err(failed)?.and_then(|packet| packet.dial_response);
    let dial_response = dial_response.ok_or(DialError::Closed)?;
    if !dial_response.error.is_empty() {
        return Err(DialError::Refused(dial_response.error));
    }
    let (local, tunneled) = tokio::io::duplex(BUFFER_BYTES);
    host::task::spawn(relay(tunneled, dial_response.connection, sender, responses));
    Ok(Box::new(local))
}

/// Copies data in both directions until either side closes.
async fn relay(
    stream: DuplexStream,
    connection: i64,
    mut sender: mpsc::Sender<Packet>,
    mut responses: Streaming<Packet>,
) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let outbound = async {
        let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
        while reader.read_buf(&mut buffer).await.is_ok_and(|count| count > 0) {
            let data = Data { connection, bytes: buffer.split().freeze() };
            sender.send(Packet { kind: DATA, data: Some(data), ..Packet::default() }).await?;
            buffer.reserve(BUFFER_BYTES);
        }
        sender.send(Packet { kind: CLOSE_REQUEST, close: Some(CloseRequest { connection }), ..Packet::default() }).await
    };
    let inbound = async {
        while let Ok(Some(packet)) = responses.message().await {
            let bytes = packet.data.map(|data| data.bytes).unwrap_or_default();
            if packet.kind == CLOSE_RESPONSE || writer.write_all(&bytes).await.is_err() {
                break;
            }
        }
    };
    tokio::pin!(inbound);
    tokio::select! {
        // The last data sent may still be in flight.
        _ = outbound => drop(tokio::time::timeout(CLOSE_TIMEOUT, inbound).await),
        () = &mut inbound => {}
    }
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, future::ready};

    use futures::{StreamExt, stream};
    use http::{Request, Response};
    use http_body_util::StreamBody;
    use hyper::{
        body::{Frame, Incoming},
        server::conn::http2,
        service::service_fn,
    };
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::net::UnixListener;

    use super::*;

    fn frame(packet: Packet) -> Result<Frame<Bytes>, Infallible> {
        let message = packet.encode_to_vec();
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        Ok(Frame::data([&[0][..], &length, &message].concat().into()))
    }

    /// As `kubectl logs --follow` with short lines and a pager.
    #[tokio::test]
    async fn small_packets_wait_for_a_slow_reader() {
        const PACKETS: usize = 100_000;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        let (ended, mut end) = mpsc::unbounded();
        let service = service_fn(move |request: Request<Incoming>| {
            let dialed = Packet { dial_response: Some(DialResponse::default()), ..Packet::default() };
            let data =
                || Packet { kind: DATA, data: Some(Data { connection: 0, bytes: "x".into() }), ..Packet::default() };
            let packets = stream::iter([dialed]).chain(stream::repeat_with(data).take(PACKETS));
            let ended = ended.clone();
            let silence = stream::once(async move {
                let _open = request;
                ended.unbounded_send(()).unwrap();
                std::future::pending().await
            });
            ready(Ok::<_, Infallible>(Response::new(StreamBody::new(packets.chain(silence).map(frame)))))
        });
        tokio::spawn(async move {
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service).await
        });
        let mut tunnel = open(path.to_str().unwrap(), "node:10250".into()).await.unwrap();
        end.next().await.expect("the connection was closed");
        tunnel.read_exact(&mut vec![0; PACKETS]).await.unwrap();
    }
}
