//! One object that cannot be decoded fails every list of its kind, so the types must read all that the API server stores.

use api_types::{IntOrString, Json, Time, policy::PodDisruptionBudget};
use schema::{DecodeError, Encoding, Strictness};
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
