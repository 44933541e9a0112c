//! No component acts on an object that it cannot decode, so the types must read all that the API server stores.

use std::collections::BTreeMap;

use api_types::{
    ApiObject, IntOrString, Json, Time, apps::ControllerRevision, core, policy::PodDisruptionBudget, salvage,
};
use schema::{DecodeError, Encoding, Shape, Strictness};
use serde_json::{Value, json};

fn store(body: &[u8], encoding: Encoding) -> Result<Value, DecodeError> {
    let type_ = schema::builtin("policy/v1.PodDisruptionBudget").unwrap();
    Ok(schema::decode(body, &type_, encoding, Strictness::Warn)?.object)
}

fn budget(field: &str, value: Value) -> Value {
    json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", field: value})
}

fn protobuf(object: &Value) -> Vec<u8> {
    schema::encode_protobuf(object, &schema::builtin("policy/v1.PodDisruptionBudget").unwrap())
}

#[test]
fn the_server_rejects_a_json_time_whose_year_in_utc_has_no_four_digit_form() {
    let store = |time: &str| {
        store(budget("metadata", json!({"creationTimestamp": time})).to_string().as_bytes(), Encoding::Json)
    };
    for time in ["0000-01-01T00:00:00+01:00", "9999-12-31T23:59:59-01:00"] {
        assert!(store(time).unwrap_err().to_string().ends_with("year out of range"), "{time}");
    }
    for time in ["0000-01-01T01:00:00+01:00", "9999-12-31T22:59:59-01:00"] {
        PodDisruptionBudget::from_json(&store(time).unwrap()).unwrap();
    }
}

#[test]
fn the_server_rejects_a_protobuf_time_before_year_zero() {
    let mut body = protobuf(&budget("metadata", json!({"creationTimestamp": "0000-01-01T00:00:00Z"})));
    store(&body, Encoding::Protobuf).unwrap();
    // The seconds are a negative varint. Its first byte is 0x80, and a smaller second byte is an earlier time.
    let seconds = body.windows(2).position(|bytes| bytes == [0x08, 0x80]).unwrap() + 1;
    body[seconds + 1] -= 1;
    assert!(store(&body, Encoding::Protobuf).unwrap_err().to_string().contains("year outside of range"));
}

#[test]
fn the_server_cuts_a_protobuf_int_or_string_to_32_bits() {
    let body = protobuf(&budget("spec", json!({"minAvailable": (1_i64 << 32) + 7})));
    assert_eq!(store(&body, Encoding::Protobuf).unwrap()["spec"]["minAvailable"], 7);
}

#[test]
fn out_of_range_values_that_are_already_stored_are_decoded() {
    let time = |text: &str| Time::from_json(&json!(text)).map(|time| time.to_string());
    assert_eq!(time("-001-12-31T23:00:00Z").unwrap(), "0000-01-01T00:00:00Z");
    assert_eq!(time("-9999-01-01T00:00:00Z").unwrap(), "0000-01-01T00:00:00Z");
    assert_eq!(time("10000-01-01T00:59:59Z").unwrap(), "9999-12-31T23:59:59Z");
    assert!(["", "-", "soon", "-soon-01-01T00:00:00Z", "2026-13-01T00:00:00Z"].iter().all(|text| time(text).is_err()));
    assert_eq!(IntOrString::from_json(&json!((1_i64 << 32) + 7)).unwrap(), IntOrString::Int(7));
}

/// JSON texts on which parsers tend to differ, separated by spaces.
const ODD_VALUES: &str = r#"null true 0 -0 -0.0 1.0 1e2 1E+400 2147483648 -2147483649 9223372036854775807 9223372036854775808
    18446744073709551616 1e21 0.1e-400 "" "\ud800" "\udc00\ud800x" "\u0000" "1e2147483647" "1e-2147483648" "1e99999999999"
    "9999999999999999999999999999999Ei" "0.0000000000000000001Ki" "+.5" "5." "-0" "1e0" "1E" "\u00201\u0020" "1n" "12e-9" "+"
    "." "e3" "Ki" "2026-01-02T03:04:05,5Z" "2026-01-02T3:04:05Z" "2026-01-02t03:04:05z" "2026-01-02T23:59:60Z"
    "2026-01-02T03:04:05+24:00" "2026-01-02T03:04:05-23:60" "2026-01-02T03:04:05.1234567891Z" "2026-01-02T03:04:05.000001+00:01"
    "0000-01-01T00:00:00Z" "0001-01-01T00:00:00Z" "9999-12-31T23:59:59.999999Z" "2026-02-29T00:00:00Z" "QQ==" "QR==" "Q\nQ==" "QQ"
    [] [null] [[]] {} {"a":null} {"a":1,"a":2} {"$serde_json::private::RawValue":"5"} {"$serde_json::private::Number":"5"}"#;

/// For each shape of a scalar in the type, one document in which `@` stands for that scalar.
fn templates(shape: &Shape) -> Vec<(String, String)> {
    let within = |shape: &Shape, before: &str, after: &str| {
        let inner = templates(shape).into_iter();
        Vec::from_iter(inner.map(|(kind, text)| (format!("{}{kind}", &before[..1]), format!("{before}{text}{after}"))))
    };
    match shape {
        Shape::Struct(of) => {
            let fields = of.fields.iter().filter(|field| !["kind", "apiVersion"].contains(&&*field.name));
            let all = fields.flat_map(|field| {
                let inner = templates(&field.shape).into_iter();
                inner.map(|(kind, text)| (kind, format!("{{\"{}\":{text}}}", field.name)))
            });
            Vec::from_iter(BTreeMap::from_iter(all))
        }
        Shape::List(list) => within(&list.items, "[", "]"),
        Shape::Map(map) => within(&map.values, "{\"k\":", "}"),
        scalar => vec![(format!("{scalar:?}"), "@".to_owned())],
    }
}

#[test]
fn whatever_the_server_accepts_reads_back_from_storage_and_in_an_informer() {
    fn check<K: Json + Default>(name: &str) -> usize {
        let type_ = schema::builtin(name).unwrap();
        let mut accepted = 0;
        let values = ODD_VALUES.split_whitespace().map(str::as_bytes).chain([&b"\"\xff\xc3\""[..]]);
        for (_, template) in templates(&Shape::Struct(type_.clone())) {
            let (before, after) = template.split_once('@').unwrap();
            for value in values.clone() {
                let body = [before.as_bytes(), value, after.as_bytes()].concat();
                let Ok(decoded) = schema::decode(&body, &type_, Encoding::Json, Strictness::Ignore) else { continue };
                let stored = schema::encode_json(&decoded.object, &type_);
                let body = String::from_utf8_lossy(&body);
                let read = schema::codec::parse_json(&stored).unwrap_or_else(|| panic!("{body}"));
                assert_eq!(read["kind"], type_.short_name());
                let typed = K::from_slice(&stored).unwrap_or_else(|error| panic!("{body}: {error}"));
                let sent = schema::decode(&typed.to_json_bytes(), &type_, Encoding::Json, Strictness::Ignore);
                sent.unwrap_or_else(|error| panic!("{body}: {error}"));
                accepted += 1;
            }
        }
        accepted
    }
    let accepted = check::<core::Pod>("core/v1.Pod")
        + check::<core::Secret>("core/v1.Secret")
        + check::<core::Event>("core/v1.Event")
        + check::<ControllerRevision>("apps/v1.ControllerRevision")
        + check::<PodDisruptionBudget>("policy/v1.PodDisruptionBudget");
    assert!(accepted > 500, "{accepted}");
}

#[test]
fn a_salvaged_object_is_marked_and_cannot_be_written_back() {
    let json =
        br#"{"metadata":{"name":"a"},"spec":{"priority":"x","volumes":[{"csi":{"driver":"d","volumeAttributes":5}}]}}"#;
    let pod: core::Pod = salvage(json).unwrap();
    assert!(pod.is_unreadable() && core::Pod::from_slice(json).is_err());
    assert_eq!((pod.spec.priority, pod.spec.volumes[0].csi.as_ref().unwrap().driver.as_str()), (None, "d"));
    let type_ = schema::builtin("core/v1.Pod").unwrap();
    assert!(schema::decode(&pod.to_json_bytes(), &type_, Encoding::Json, Strictness::Ignore).is_err());
}

#[test]
fn embedded_json_of_any_depth_is_decoded() {
    let json = format!(r#"{{"data":{}1{},"revision":7}}"#, r#"[{"a":"#.repeat(500), "}]".repeat(500));
    assert_eq!(ControllerRevision::from_slice(json.as_bytes()).unwrap().to_json()["revision"], 7);
}
