//! A KMS v2 plugin whose secret is to turn bytes around.

use std::convert::Infallible;

use futures::stream;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::{
    body::{Body, Bytes, Frame, Incoming},
    server::conn::http2,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::UnixListener;

pub const SOCKET: &str = "/run/kms.sock";
const KEY_ID: &str = "first";
/// Of a message in gRPC: a flag, and its length.
const PREFIX_BYTES: usize = 5;

/// Every request and answer of the protocol, as far as it matters here.
#[derive(Message)]
struct Fields {
    #[prost(bytes = "vec", tag = "1")]
    first: Vec<u8>,
    #[prost(string, tag = "2")]
    second: String,
    #[prost(string, tag = "3")]
    third: String,
}

/// Serves for as long as the runtime is there.
pub fn start() {
    let listener = UnixListener::bind(SOCKET).expect("a disk in memory");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(
                http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service_fn(answer)),
            );
        }
    });
}

async fn answer(request: Request<Incoming>) -> hyper::Result<Response<impl Body<Data = Bytes, Error = Infallible>>> {
    let (head, body) = request.into_parts();
    let asked = Fields::decode(body.collect().await?.to_bytes().slice(PREFIX_BYTES..)).expect("a request");
    let turned: Vec<u8> = asked.first.into_iter().rev().collect();
    let fields = match head.uri.path().rsplit('/').next() {
        Some("Status") => Fields { first: b"v2".into(), second: "ok".into(), third: KEY_ID.into() },
        Some("Encrypt") => Fields { first: turned, second: KEY_ID.into(), ..Fields::default() },
        _ => Fields { first: turned, ..Fields::default() },
    };
    let length = u32::try_from(fields.encoded_len()).expect("a key is short");
    let message = [&[0][..], &length.to_be_bytes(), &fields.encode_to_vec()].concat();
    let mut status = HeaderMap::new();
    status.insert("grpc-status", HeaderValue::from_static("0"));
    let frames = stream::iter([Frame::data(message.into()), Frame::trailers(status)].map(Ok));
    Ok(Response::builder().header("content-type", "application/grpc").body(StreamBody::new(frames)).expect("an answer"))
}
