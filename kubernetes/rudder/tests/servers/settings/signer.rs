//! A fake external signer for service account tokens.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use futures::StreamExt as _;
use parking_lot::Mutex;
use prost::Message;
use ring::signature::KeyPair as _;
use serde_json::json;
use testkit::peers::{grpc, jwt::Key};

pub const SOCKET: &str = "/run/signer.sock";
/// The ID of a key that is excluded from OIDC discovery.
pub const HIDDEN: &str = "hidden";
/// The DER prefix of a P-256 public key, up to the point.
const KEY_PREFIX: &[u8] =
    b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";

/// The keys with their IDs. The last one signs.
pub type Keys = Arc<Mutex<Vec<(&'static str, Key)>>>;

#[derive(Message)]
struct SignRequest {
    #[prost(string, tag = "1")]
    claims: String,
}

#[derive(Message)]
struct MetadataResponse {
    #[prost(int64, tag = "1")]
    longest_seconds: i64,
}

#[derive(Message)]
struct SignResponse {
    #[prost(string, tag = "1")]
    header: String,
    #[prost(string, tag = "2")]
    signature: String,
}

#[derive(Message)]
struct FetchKeysResponse {
    #[prost(message, repeated, tag = "1")]
    keys: Vec<PublicKey>,
    #[prost(message, optional, tag = "2")]
    data_timestamp: Option<()>,
    #[prost(int64, tag = "3")]
    refresh_seconds: i64,
}

#[derive(Message)]
struct PublicKey {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(bytes = "vec", tag = "2")]
    der: Vec<u8>,
    #[prost(bool, tag = "3")]
    is_hidden: bool,
}

pub fn start() -> Keys {
    let keys: Keys = Arc::new(Mutex::new(vec![(HIDDEN, Key::generate()), ("first", Key::generate())]));
    let own = keys.clone();
    grpc::start(SOCKET, move |method, requests| {
        let method = method.to_owned();
        let keys = own.clone();
        requests.map(move |request| respond(&method, &request, &keys.lock())).boxed()
    });
    keys
}

fn respond(method: &str, request: &SignRequest, keys: &[(&str, Key)]) -> Vec<u8> {
    match method {
        "Metadata" => MetadataResponse { longest_seconds: 7200 }.encode_to_vec(),
        "Sign" => {
            let (id, key) = keys.last().expect("there is a key");
            let header = BASE64.encode(json!({"alg": "ES256", "kid": id, "typ": "JWT"}).to_string());
            SignResponse { signature: key.signature(&format!("{header}.{}", request.claims)), header }.encode_to_vec()
        }
        _ => {
            let keys = keys.iter().map(|(id, key)| PublicKey {
                id: (*id).to_owned(),
                der: [KEY_PREFIX, key.0.public_key().as_ref()].concat(),
                is_hidden: *id == HIDDEN,
            });
            FetchKeysResponse { keys: keys.collect(), data_timestamp: Some(()), refresh_seconds: 3600 }.encode_to_vec()
        }
    }
}
