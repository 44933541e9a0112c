//! Connections through a konnectivity server, by its gRPC protocol: one call carries one connection, in packets.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{SinkExt, channel::mpsc};
use http::uri::PathAndQuery;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tonic::Streaming;
use tonic_prost::ProstCodec;

use crate::{connect::Connection, plugin::Socket};

const BUFFER_BYTES: usize = 32 << 10;
/// How long the server may take to confirm the end of a connection.
const CLOSE: Duration = Duration::from_secs(10);

const DIAL_REQUEST: i32 = 0;
const CLOSE_REQUEST: i32 = 2;
const CLOSE_RESPONSE: i32 = 3;
const DATA: i32 = 4;

/// It has the one part that its kind names.
#[derive(Message)]
struct Packet {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(message, optional, tag = "2")]
    dial: Option<Dial>,
    #[prost(message, optional, tag = "3")]
    dialed: Option<Dialed>,
    #[prost(message, optional, tag = "4")]
    data: Option<Data>,
    #[prost(message, optional, tag = "5")]
    close: Option<Close>,
}

#[derive(Message)]
struct Dial {
    #[prost(string, tag = "1")]
    protocol: String,
    #[prost(string, tag = "2")]
    address: String,
    /// What the server finds this call by when its agent answers.
    #[prost(int64, tag = "3")]
    random: i64,
}

#[derive(Message)]
struct Dialed {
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
struct Close {
    #[prost(int64, tag = "1")]
    connection: i64,
}

/// `address`: `host:port`. Each call has a connection to the server of its own, so a slow reader holds up no other.
pub async fn open(socket: &str, address: String) -> Result<Connection, String> {
    let (mut sender, packets) = mpsc::channel(1);
    let dial = Dial { protocol: "tcp".to_owned(), address, random: rand::random_range(1..i64::MAX) };
    let first = Packet { kind: DIAL_REQUEST, dial: Some(dial), ..Packet::default() };
    sender.feed(first).await.map_err(|error| error.to_string())?;
    let failed = |status: tonic::Status| format!("its proxy: {}", status.message());
    let (mut client, path) = (Socket::new(socket).client().await?, PathAndQuery::from_static("/ProxyService/Proxy"));
    let call = client.streaming(tonic::Request::new(packets), path, ProstCodec::<Packet, Packet>::default());
    let mut answers = call.await.map_err(failed)?.into_inner();
    let dialed = answers.message().await.map_err(failed)?.and_then(|packet| packet.dialed);
    let dialed = dialed.ok_or("dial closed")?;
    if !dialed.error.is_empty() {
        return Err(dialed.error);
    }
    let (near, far) = tokio::io::duplex(BUFFER_BYTES);
    tokio::spawn(carry(far, dialed.connection, sender, answers));
    Ok(Box::new(near))
}

/// Until either side has closed.
async fn carry(
    stream: DuplexStream,
    connection: i64,
    mut sender: mpsc::Sender<Packet>,
    mut answers: Streaming<Packet>,
) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let outward = async {
        let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
        while reader.read_buf(&mut buffer).await.is_ok_and(|count| count > 0) {
            let data = Data { connection, bytes: buffer.split().freeze() };
            sender.send(Packet { kind: DATA, data: Some(data), ..Packet::default() }).await?;
            buffer.reserve(BUFFER_BYTES);
        }
        sender.send(Packet { kind: CLOSE_REQUEST, close: Some(Close { connection }), ..Packet::default() }).await
    };
    let inward = async {
        while let Ok(Some(packet)) = answers.message().await {
            let bytes = packet.data.map(|data| data.bytes).unwrap_or_default();
            if packet.kind == CLOSE_RESPONSE || writer.write_all(&bytes).await.is_err() {
                break;
            }
        }
    };
    tokio::pin!(inward);
    tokio::select! {
        // What was sent last may still be on its way.
        _ = outward => drop(tokio::time::timeout(CLOSE, inward).await),
        () = &mut inward => {}
    }
}
