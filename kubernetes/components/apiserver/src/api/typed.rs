//! Typed objects for security checks, where a misspelt field or a value of the wrong type must not read as absent.

use std::collections::BTreeMap;

use api_types::{DecodeError, Json};
use schema::Object;
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Serialize)]
#[serde(untagged)]
enum Part<'a> {
    Whole(&'a Value),
    Fields(BTreeMap<&'a str, Part<'a>>),
}

impl<'a> Part<'a> {
    /// Adds what `pointer` leads to in `value`. If something on the way is no object, that is added, and fails to decode.
    fn add(&mut self, value: &'a Value, pointer: &'a str) {
        let Part::Fields(parts) = self else { return };
        let (Some(rest), Value::Object(fields)) = (pointer.strip_prefix('/'), value) else {
            return *self = Part::Whole(value);
        };
        let (name, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if let Some(value) = fields.get(name) {
            parts.entry(name).or_insert_with(|| Part::Fields(BTreeMap::new())).add(value, rest);
        }
    }
}

/// Decodes the fields at these JSON pointers, and leaves all others at their defaults. A whole pod would cost several
/// times as much at each of its status updates.
pub fn fields<T: Json + Default>(object: &Object, pointers: &[&str]) -> Result<T, DecodeError> {
    let mut part = Part::Fields(BTreeMap::new());
    pointers.iter().for_each(|pointer| part.add(object, pointer));
    T::from_slice(&serde_json::to_vec(&part).expect("a JSON value can be written to memory"))
}

/// Who a PodCertificateRequest is for. Each field is required, so none can be misspelt.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodCertificateRequestSpec {
    pub signer_name: String,
    pub node_name: String,
    #[serde(rename = "nodeUID")]
    pub node_uid: String,
    pub pod_name: String,
    #[serde(rename = "podUID")]
    pub pod_uid: String,
    pub service_account_name: String,
    #[serde(rename = "serviceAccountUID")]
    pub service_account_uid: String,
}

impl PodCertificateRequestSpec {
    pub fn of(request: &Object) -> serde_json::Result<Self> {
        Self::deserialize(&request["spec"])
    }
}

#[cfg(test)]
mod tests {
    use api_types::core::Pod;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_chosen_fields_are_decoded_and_their_types_are_checked() {
        let read = |pod: Value| fields::<Pod>(&pod, &["/spec/nodeName", "/metadata/name"]);
        let pod = read(json!({"metadata": {"name": "a"}, "spec": {"nodeName": "n", "hostPID": 1}})).unwrap();
        assert_eq!((&*pod.metadata.name, &*pod.spec.node_name), ("a", "n"));
        assert!(read(json!({"spec": {"nodeName": 1}})).is_err() && read(json!({"spec": []})).is_err());
    }
}
