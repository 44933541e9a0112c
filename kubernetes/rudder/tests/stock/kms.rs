//! A fake KMS v2 plugin that encrypts by reversing the bytes.

use futures::StreamExt as _;
use prost::Message;
use testkit::peers::grpc;

pub const SOCKET: &str = "/run/kms.sock";
const KEY_ID: &str = "first";

/// The first three fields, which have the same wire types in all messages that the test uses.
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
        requests.map(move |request| respond(&method, request).encode_to_vec()).boxed()
    });
}

fn respond(method: &str, request: Fields) -> Fields {
    let reversed: Vec<u8> = request.first.into_iter().rev().collect();
    match method {
        "Status" => Fields { first: b"v2".into(), second: "ok".into(), third: KEY_ID.into() },
        "Encrypt" => Fields { first: reversed, second: KEY_ID.into(), ..Fields::default() },
        _ => Fields { first: reversed, ..Fields::default() },
    }
}
