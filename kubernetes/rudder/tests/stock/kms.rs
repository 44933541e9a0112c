//! A KMS v2 plugin whose secret is to turn bytes around.

use futures::StreamExt as _;
use prost::Message;

use crate::grpc;

pub const SOCKET: &str = "/run/kms.sock";
const KEY_ID: &str = "first";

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

pub fn start() {
    grpc::start(SOCKET, |method, requests| {
        let method = method.to_owned();
        requests.map(move |asked| answer(&method, asked).encode_to_vec()).boxed()
    });
}

fn answer(method: &str, asked: Fields) -> Fields {
    let turned: Vec<u8> = asked.first.into_iter().rev().collect();
    match method {
        "Status" => Fields { first: b"v2".into(), second: "ok".into(), third: KEY_ID.into() },
        "Encrypt" => Fields { first: turned, second: KEY_ID.into(), ..Fields::default() },
        _ => Fields { first: turned, ..Fields::default() },
    }
}
