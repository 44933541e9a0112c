//! A program that signs the tokens of service accounts.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use futures::StreamExt as _;
use parking_lot::Mutex;
use prost::Message;
use ring::signature::KeyPair as _;
use serde_json::json;

use crate::{grpc, jwt::Key};

pub const SOCKET: &str = "/run/signer.sock";
/// The name of a key that others are not to be told of.
pub const HIDDEN: &str = "hidden";
/// What stands before the point in the DER of a key of P-256.
const KEY_START: &[u8] =
    b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";

/// By name; the last one signs.
pub type Keys = Arc<Mutex<Vec<(&'static str, Key)>>>;

#[derive(Message)]
struct Asked {
    #[prost(string, tag = "1")]
    claims: String,
}

#[derive(Message)]
struct Metadata {
    #[prost(int64, tag = "1")]
    longest_seconds: i64,
}

#[derive(Message)]
struct Signed {
    #[prost(string, tag = "1")]
    header: String,
    #[prost(string, tag = "2")]
    signature: String,
}

#[derive(Message)]
struct Told {
    #[prost(message, repeated, tag = "1")]
    keys: Vec<Public>,
    #[prost(message, optional, tag = "2")]
    since: Option<()>,
    #[prost(int64, tag = "3")]
    refresh_seconds: i64,
}

#[derive(Message)]
struct Public {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(bytes = "vec", tag = "2")]
    der: Vec<u8>,
    #[prost(bool, tag = "3")]
    is_hidden: bool,
}

pub fn start() -> Keys {
    let keys: Keys = Arc::new(Mutex::new(vec![(HIDDEN, Key::new()), ("first", Key::new())]));
    let own = keys.clone();
    grpc::start(SOCKET, move |method, requests| {
        let (method, keys) = (method.to_owned(), own.clone());
        requests.map(move |asked| answer(&method, &asked, &keys.lock())).boxed()
    });
    keys
}

fn answer(method: &str, asked: &Asked, keys: &[(&str, Key)]) -> Vec<u8> {
    match method {
        "Metadata" => Metadata { longest_seconds: 7200 }.encode_to_vec(),
        "Sign" => {
            let (id, key) = keys.last().expect("there are some");
            let header = BASE64.encode(json!({"alg": "ES256", "kid": id, "typ": "JWT"}).to_string());
            Signed { signature: key.signature(&format!("{header}.{}", asked.claims)), header }.encode_to_vec()
        }
        _ => {
            let keys = keys.iter().map(|(id, key)| Public {
                id: (*id).to_owned(),
                der: [KEY_START, key.0.public_key().as_ref()].concat(),
                is_hidden: *id == HIDDEN,
            });
            Told { keys: keys.collect(), since: Some(()), refresh_seconds: 3600 }.encode_to_vec()
        }
    }
}
