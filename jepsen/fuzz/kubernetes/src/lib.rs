//! What the API server does with a body, up to the store.

use schema::{Encoding, ObjectExt, Strictness, codec, validate::Change};

/// Of an object in JSON, for each byte that it was read from: some fields are shown when they are empty.
const GROWTH_MAX: usize = 400;

/// Reads it as the kind that it names, or as a pod.
pub fn object(bytes: &[u8], encoding: Encoding) {
    let untyped = || Some(codec::decode_untyped(bytes, encoding, Strictness::Ignore).ok()?.object);
    let named = codec::protobuf_kind(bytes).or_else(untyped).unwrap_or_default();
    let mut all = schema::resources().iter().filter(|known| known.kind == named.text("/kind"));
    let resource = all.find(|known| known.api_version() == named.text("/apiVersion"));
    let resource = resource.or(schema::resource("", "v1", "pods")).expect("pods are built in");
    let of = &resource.schema;
    let Ok(read) = codec::decode(bytes, of, encoding, Strictness::Warn) else { return };
    let mut object = read.object;
    assert!(codec::encode_json(&object, of).len() <= 1000 + GROWTH_MAX * bytes.len());
    schema::defaults::apply(&mut object, of, schema::time::now());
    let change = Change { resource, subresource: "", new: &object, old: None };
    if change.validate().is_empty() {
        change.warnings();
    }
    codec::encode_protobuf(&object, of);
    serde_json::from_slice::<serde_json::Value>(&codec::encode_json(&object, of)).expect("what is stored can be read");
}
