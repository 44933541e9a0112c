//! Malformed input is rejected quickly, without panics and without unbounded growth.

use proptest::prelude::*;
use schema::codec::{self, Encoding, Strictness};
use schema::patch::apply_json_patch;
use schema::{FieldSelector, LabelSelector, Object, Quantity, builtin};
use serde_json::{Value, json};

/// The factor by which an object's JSON may exceed its input, because fields without `omitempty` are filled in.
const GROWTH: usize = 200;

fn read(bytes: &[u8], encoding: Encoding) {
    for name in ["core/v1.Pod", "apiextensions.k8s.io/v1.CustomResourceDefinition", "core/v1.Secret"] {
        let of = builtin(name).unwrap();
        codec::transcode(bytes, &of);
        if let Ok(read) = codec::decode(bytes, &of, encoding, Strictness::Warn) {
            let shown = codec::encode_json(&read.object, &of);
            assert!(shown.len() <= 1000 + GROWTH * bytes.len(), "{} bytes of {}", shown.len(), bytes.len());
            codec::encode_protobuf(&read.object, &of);
        }
    }
    let _ = codec::decode_untyped(bytes, encoding, Strictness::Strict);
}

fn pod() -> Object {
    json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "a", "labels": {"a": "b"}, "creationTimestamp": "2026-01-02T03:04:05Z"},
        "spec": {"containers": [{"name": "c", "resources": {"limits": {"cpu": "1"}}, "command": ["x", "y"],
            "livenessProbe": {"httpGet": {"port": 80}}}], "priority": 5, "hostNetwork": true}})
}

/// Generates copies of the input with bytes replaced, truncated or repeated.
fn damaged(whole: Vec<u8>) -> impl Strategy<Value = Vec<u8>> {
    let length = whole.len();
    (proptest::collection::vec((0..length, any::<u8>()), 0..8), 0..=length, 0..length).prop_map(
        move |(changes, end, twice)| {
            let mut bytes = whole.clone();
            changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            let tail = bytes[twice..].to_vec();
            bytes.truncate(end);
            bytes.extend(tail);
            bytes
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn json(text in r#"[\[\]{}",:0-9eE+.a-u\\ -]{0,200}"#, bytes in damaged(pod().to_string().into_bytes())) {
        read(text.as_bytes(), Encoding::Json);
        read(&bytes, Encoding::Json);
    }

    #[test]
    fn yaml(text in "[\\[\\]{}\"',:&*!|>?#%@`0-9a-c\n\t -]{0,120}", bytes in any::<Vec<u8>>()) {
        read(text.as_bytes(), Encoding::Yaml);
        read(&bytes, Encoding::Yaml);
    }

    #[test]
    fn protobuf(
        bytes in damaged(codec::encode_protobuf(&pod(), &builtin("core/v1.Pod").unwrap())),
        tail in any::<Vec<u8>>(),
    ) {
        read(&bytes, Encoding::Protobuf);
        read(&[codec::PREFIX.as_slice(), &tail].concat(), Encoding::Protobuf);
    }

    #[test]
    fn selectors_and_amounts(text in "[a-z!=<>,()./\\\\ -]{0,60}", amount in "[0-9.eEinumkKMGTP+-]{0,40}") {
        let pods = schema::resource("", "v1", "pods").unwrap();
        let _ = (LabelSelector::parse(&text), FieldSelector::parse(&text, pods), amount.parse::<Quantity>());
    }

    #[test]
    fn patches(steps in proptest::collection::vec(("add|remove|replace|move|copy|test", "(/[a-c0-2~-]{0,2}){0,3}", "(/[a-c0-2]){0,2}"), 0..12)) {
        let steps = steps.iter().map(|(op, path, from)| json!({"op": op, "path": path, "from": from, "value": {"a": [1]}}));
        let _ = apply_json_patch(&mut json!({"a": [1, {"b": 2}], "b": {"c": []}}), &steps.collect::<Value>());
    }
}

#[test]
fn nesting_depth_is_limited_in_every_encoding() {
    let of = builtin("apiextensions.k8s.io/v1.JSONSchemaProps").unwrap();
    for levels in [100, 1_000, 100_000] {
        let nested = |open: &str, close: &str| format!("{}1{}", open.repeat(levels), close.repeat(levels));
        for text in [nested("[", "]"), nested("{\"items\":", "}"), "- ".repeat(levels)] {
            read(text.as_bytes(), Encoding::Json);
            read(text.as_bytes(), Encoding::Yaml);
        }
        // Nest schemas through the `not` field.
        let tag = u64::from(of.field("not").unwrap().number) << 3 | 2;
        let message = (0..levels.min(2_000))
            .fold(Vec::new(), |message: Vec<u8>, _| [varint(tag), varint(message.len() as u64), message].concat());
        let body = codec::encode_protobuf_unknown("", "", &message);
        let read = codec::decode(&body, &of, Encoding::Protobuf, Strictness::Warn);
        assert_eq!(read.is_ok(), levels == 100, "{read:?}");
    }
}

fn varint(number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(number, &mut bytes);
    bytes
}

#[test]
fn yaml_alias_expansion_is_limited() {
    let mut text = "a: &a0 [1, 1, 1, 1, 1, 1, 1, 1, 1]\n".to_owned();
    for level in 1..12 {
        let aliases = [format!("*a{}", level - 1), String::new()].join(", ").repeat(9);
        text.push_str(&format!("b{level}: &a{level} [{aliases}]\n"));
    }
    assert!(codec::decode_untyped(text.as_bytes(), Encoding::Yaml, Strictness::Warn).is_err());
}
