//! Three proxies that forward every address to [`backend`]: one with konnectivity's protocol, two with `CONNECT`.

use std::{collections::BTreeSet, sync::Arc};

use futures::{SinkExt as _, StreamExt as _, channel::mpsc, stream::BoxStream};
use parking_lot::Mutex;
use prost::Message;
use testkit::peers::grpc;
use tokio::{
    io::{self, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream, UnixListener},
};

use super::backend;

/// The path is relative, because upstream sends it as a host name.
pub const GRPC: &str = "konnectivity.sock";
pub const CONNECT: &str = "/run/connect.sock";
pub const HTTPS_PROXY_ADDRESS: &str = "127.0.0.1:3128";
/// The proxy reports "connection refused" for this port.
pub const CLOSED_PORT: u16 = 9;

/// Each proxy's name with an address that it was told to dial.
type Dialed = Arc<Mutex<BTreeSet<String>>>;

#[derive(Message)]
struct Packet {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(message, optional, tag = "2")]
    dial: Option<DialRequest>,
    #[prost(message, optional, tag = "3")]
    dialed: Option<DialResponse>,
    #[prost(message, optional, tag = "4")]
    data: Option<Data>,
    #[prost(message, optional, tag = "6")]
    closed: Option<DialResponse>,
}

#[derive(Message)]
struct DialRequest {
    #[prost(string, tag = "2")]
    address: String,
    #[prost(int64, tag = "3")]
    random: i64,
}

#[derive(Message)]
struct DialResponse {
    #[prost(string, tag = "1")]
    error: String,
    #[prost(int64, tag = "2")]
    connection: i64,
    #[prost(int64, tag = "3")]
    random: i64,
}

#[derive(Message)]
struct Data {
    #[prost(int64, tag = "1")]
    connection: i64,
    #[prost(bytes = "vec", tag = "3")]
    bytes: Vec<u8>,
}

pub async fn start() -> Dialed {
    let dialed = Dialed::default();
    let seen = dialed.clone();
    grpc::start(GRPC, move |_, packets| {
        let (sender, responses) = mpsc::channel(1);
        tokio::spawn(konnectivity(packets, sender, seen.clone()));
        responses.map(|packet| packet.encode_to_vec()).boxed()
    });
    let socket = UnixListener::bind(CONNECT).expect("the test machine's tmpfs is writable");
    let port = TcpListener::bind(HTTPS_PROXY_ADDRESS).await.expect("the port is free on the test machine");
    let seen = dialed.clone();
    tokio::spawn(async move {
        loop {
            tokio::select! {
                Ok((stream, _)) = socket.accept() => tokio::spawn(connect(stream, "CONNECT", seen.clone())),
                Ok((stream, _)) = port.accept() => tokio::spawn(connect(stream, "HTTPS_PROXY", seen.clone())),
            };
        }
    });
    dialed
}

async fn connect(stream: impl AsyncRead + AsyncWrite + Unpin, name: &str, dialed: Dialed) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while stream.read_line(&mut head).await? > "\r\n".len() {}
    dialed.lock().insert(format!("{name} {}", head.split(' ').nth(1).unwrap_or("")));
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    io::copy_bidirectional(&mut stream, &mut TcpStream::connect(backend::ADDRESS).await?).await.map(drop)
}

async fn konnectivity(
    mut packets: BoxStream<'static, Packet>,
    mut sender: mpsc::Sender<Packet>,
    dialed: Dialed,
) -> Option<()> {
    let DialRequest { address, random } = packets.next().await?.dial?;
    let connection = 7;
    dialed.lock().insert(format!("gRPC {address}"));
    let error = if address.ends_with(&format!(":{CLOSED_PORT}")) { "connection refused" } else { "" };
    let response = DialResponse { error: error.to_owned(), connection, random };
    sender.send(Packet { kind: 1, dialed: Some(response), ..Packet::default() }).await.ok()?;
    let (mut reader, mut writer) = TcpStream::connect(backend::ADDRESS).await.ok()?.into_split();
    tokio::spawn(async move {
        while let Some(data) = packets.next().await.and_then(|packet| packet.data) {
            assert_eq!(data.connection, connection);
            writer.write_all(&data.bytes).await?;
        }
        io::Result::Ok(())
    });
    let mut buffer = vec![0; 4096];
    while let Ok(count @ 1..) = reader.read(&mut buffer).await {
        let data = Data { connection, bytes: buffer[..count].to_vec() };
        sender.send(Packet { kind: 4, data: Some(data), ..Packet::default() }).await.ok()?;
    }
    sender
        .send(Packet {
            kind: 3,
            closed: Some(DialResponse { connection, ..DialResponse::default() }),
            ..Packet::default()
        })
        .await
        .ok()
}
