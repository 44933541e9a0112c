//! The stored form of an object: the JSON that clients receive, without `metadata.resourceVersion`.
//!
//! Values start with `{"kind":"Pod","apiVersion":"v1","metadata":{`, like upstream's JSON. So a response can insert the
//! resource version, and a list can omit `kind` and `apiVersion`, without parsing the object:
//!
//! ```text
//!  {"kind":"Pod","apiVersion":"v1","metadata":{"name":"web"},"spec":{}}      stored at revision 7
//!  {"kind":"Pod","apiVersion":"v1","metadata":{"resourceVersion":"7","name":"web"},"spec":{}}
//!  {                               "metadata":{"resourceVersion":"7","name":"web"},"spec":{}}      in a list
//! ```

use bytes::Bytes;
use schema::Object;
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Map, Value};

/// Protobuf values start with `k8s`, and encrypted values with `k8s:enc:`.
pub(crate) fn is_json(value: &[u8]) -> bool {
    value.first() == Some(&b'{')
}

/// Encodes an object for storage.
pub fn encode(object: &Object) -> Bytes {
    let empty = Map::new();
    let fields = object.as_object().unwrap_or(&empty);
    let mut out = Vec::with_capacity(1024);
    out.push(b'{');
    for key in ["kind", "apiVersion"] {
        if let Some(value) = fields.get(key) {
            field(&mut out, key, value);
            out.push(b',');
        }
    }
    let metadata = fields.get("metadata").and_then(Value::as_object).unwrap_or(&empty);
    out.extend_from_slice(b"\"metadata\":{");
    members(&mut out, metadata.iter().filter(|(key, _)| *key != "resourceVersion"));
    out.push(b'}');
    let rest = fields.iter().filter(|(key, _)| !matches!(key.as_str(), "kind" | "apiVersion" | "metadata"));
    for (key, value) in rest {
        out.push(b',');
        field(&mut out, key, value);
    }
    out.push(b'}');
    out.into()
}

fn members<'a>(out: &mut Vec<u8>, fields: impl Iterator<Item = (&'a String, &'a Value)>) {
    for (index, (key, value)) in fields.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        field(out, key, value);
    }
}

fn field(out: &mut Vec<u8>, key: &str, value: &Value) {
    serde_json::to_writer(&mut *out, key).expect("text can be written to memory");
    out.push(b':');
    serde_json::to_writer(out, value).expect("a JSON value can be written to memory");
}

/// Decodes a value and sets its resource version. `None` if it is not a JSON object, or is nested too deeply.
pub fn decode(value: &[u8], revision: i64) -> Option<Object> {
    let mut object: Object = schema::codec::parse_json(value)?;
    object.as_object_mut()?.entry("metadata").or_insert_with(|| Value::Object(Map::new()));
    object["metadata"].as_object_mut()?.insert("resourceVersion".to_owned(), revision.to_string().into());
    Some(object)
}

/// A copy with only `kind`, `apiVersion` and `metadata`. `None` if the value is malformed, or has another field order.
pub(crate) fn metadata_only(value: &[u8]) -> Option<Vec<u8>> {
    let start = is_json(value).then(|| metadata_at(value))?? + b"\"metadata\":".len();
    serde_json::from_slice::<IgnoredAny>(value).ok()?;
    let mut values = Deserializer::from_slice(&value[start..]).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    Some([&value[..start + values.byte_offset()], b"}"].concat())
}

pub fn api_version(value: &[u8]) -> Value {
    let part = super::Projection::of(["/apiVersion"]).read(value).unwrap_or_default();
    part["apiVersion"].clone()
}

/// The offset of `"metadata":{`, if only `kind` and `apiVersion` precede it.
fn metadata_at(value: &[u8]) -> Option<usize> {
    const METADATA: &[u8] = b"\"metadata\":{";
    let mut at = 1;
    for _ in 0..3 {
        if value[at..].starts_with(METADATA) {
            return Some(at);
        }
        // Skip `"kind":"Pod",`. These keys and values contain no quotes or backslashes.
        let field = &value[at..];
        let end = field.iter().position(|byte| *byte == b',')?;
        let is_plain = field.starts_with(b"\"kind\":\"") || field.starts_with(b"\"apiVersion\":\"");
        if !is_plain || field[end - 1] != b'"' {
            return None;
        }
        at += end + 1;
    }
    None
}

/// The rest of a value from the opening brace of its metadata, if only `kind` and `apiVersion` precede that.
pub(crate) fn starting_at_metadata(value: &[u8]) -> Option<&[u8]> {
    is_json(value).then(|| metadata_at(value))?.map(|at| &value[at + b"\"metadata\":".len()..])
}

/// Which fields [`copy_out`] writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    Whole,
    /// Omits `kind` and `apiVersion`, as in list items.
    Item,
}

/// Appends a stored value with its resource version. Returns false and appends nothing if it is not JSON.
pub(crate) fn copy_out(out: &mut Vec<u8>, value: &[u8], revision: i64, form: Form) -> bool {
    if !is_json(value) {
        return false;
    }
    let Some(at) = metadata_at(value) else {
        // Another writer has stored the fields in a different order.
        return match decode(value, revision) {
            Some(mut object) => {
                if let (Form::Item, Some(fields)) = (form, object.as_object_mut()) {
                    fields.remove("kind");
                    fields.remove("apiVersion");
                }
                serde_json::to_writer(out, &object).is_ok()
            }
            None => false,
        };
    };
    let loopback = at + b"\"metadata\":{".len();
    match form {
        Form::Whole => out.extend_from_slice(&value[..loopback]),
        Form::Item => out.extend_from_slice(b"{\"metadata\":{"),
    }
    out.extend_from_slice(b"\"resourceVersion\":\"");
    out.extend_from_slice(revision.to_string().as_bytes());
    out.push(b'"');
    if value.get(loopback) != Some(&b'}') {
        out.push(b',');
    }
    out.extend_from_slice(&value[loopback..]);
    true
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn copied(value: &[u8], form: Form) -> Value {
        let mut out = Vec::new();
        assert!(copy_out(&mut out, value, 7, form));
        serde_json::from_slice(&out).unwrap()
    }

    /// Other crates can turn on features of serde_json that change how it reads. Patches and projections still use it.
    #[test]
    fn odd_keys_and_floats_read_back_the_same_in_every_parser() {
        let mut random: rand::rngs::StdRng = rand::SeedableRng::seed_from_u64(1);
        let bits = std::iter::repeat_with(|| f64::from_bits(rand::Rng::random(&mut random)));
        let floats = Vec::from_iter(bits.filter(|float| float.is_finite()).take(2000));
        let keys = ["$serde_json::private::RawValue", "$serde_json::private::Number", "\"]\\", "\0"];
        let maps = keys.map(|key| json!([{key: "5"}, {key: "x", "~": 1}]));
        let spec =
            json!({"maps": maps, "floats": floats, "limits": [i64::MIN, u64::MAX, 94.527_069_555_392_23, 5e-324]});
        let value = encode(&json!({"kind": "A", "spec": spec}));
        let request = schema::codec::decode_untyped(&value, schema::Encoding::Json, schema::Strictness::Strict);
        assert_eq!(request.unwrap().object["spec"], spec);
        assert_eq!(decode(&value, 1).unwrap()["spec"], spec);
        assert_eq!(crate::storage::Projection::of(["/spec"]).read(&value).unwrap()["spec"], spec);
        assert_eq!(schema::codec::json_depth(&value), 5);
    }

    #[test]
    fn metadata_is_cut_out_of_well_formed_values() {
        let mut object = json!({"kind": "A", "apiVersion": "v1", "metadata": {"labels": {"a": "}\"},"}}});
        let short = encode(&object);
        object["spec"] = json!({"metadata": {"name": "inner"}});
        let whole = encode(&object);
        assert_eq!([metadata_only(&whole).unwrap(), metadata_only(&short).unwrap()], [short.to_vec(), short.to_vec()]);
        for other in [&whole[..whole.len() - 1], br#"{"data":1,"metadata":{}}"#, b"k8s\0", b""] {
            assert_eq!(metadata_only(other), None);
        }
    }

    #[test]
    fn resource_version_is_inserted_into_stored_values() {
        let objects = [
            json!({"kind": "A", "apiVersion": "v1", "metadata": {"name": "a"}, "data": {"metadata": "{"}}),
            json!({"kind": "A", "apiVersion": "v1", "metadata": {}}),
        ];
        for object in objects {
            let mut read = object.clone();
            read["metadata"]["resourceVersion"] = "7".into();
            let value = encode(&read);
            assert!(metadata_at(&value).is_some() && !String::from_utf8_lossy(&value).contains("resourceVersion"));
            assert_eq!(copied(&value, Form::Whole), read);
            assert_eq!(decode(&value, 7).unwrap(), read);
            // Another writer may use a different field order.
            assert_eq!(copied(json!({"data": 1, "metadata": {}}).to_string().as_bytes(), Form::Item)["data"], 1);
            read.as_object_mut().unwrap().retain(|key, _| key != "kind" && key != "apiVersion");
            assert_eq!(copied(&value, Form::Item), read);
        }
        assert!(!copy_out(&mut Vec::new(), b"k8s\0", 7, Form::Whole));
    }
}
