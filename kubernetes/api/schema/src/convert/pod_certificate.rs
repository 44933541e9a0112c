//! PodCertificateRequest conversion. Two fields of `v1beta1` are annotations in `v1`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

const ANNOTATIONS: [(&str, &str); 2] = [
    ("pkixPublicKey", "certificates.k8s.io/initial-pkix-public-key"),
    ("proofOfPossession", "certificates.k8s.io/initial-proof-of-possession"),
];

pub fn to_v1(request: &mut Map<String, Value>) {
    for (field, annotation) in ANNOTATIONS {
        let value = request.get_mut("spec").and_then(|spec| spec.as_object_mut()?.remove(field));
        if let Some(value) = value.filter(|value| value.as_str().is_some_and(|text| !text.is_empty())) {
            request.entry("metadata").or_insert(Value::Null)["annotations"][annotation] = value;
        }
    }
}

pub fn from_v1(request: &mut Map<String, Value>) {
    for (field, annotation) in ANNOTATIONS {
        let annotations = request.get_mut("metadata").and_then(|metadata| metadata.get_mut("annotations"));
        let value = annotations.and_then(|annotations| annotations.as_object_mut()?.remove(annotation));
        if let Some(value) = value.filter(|value| value.as_str().is_some_and(|text| STANDARD.decode(text).is_ok())) {
            request.entry("spec").or_insert(Value::Null)[field] = value;
        }
    }
}
