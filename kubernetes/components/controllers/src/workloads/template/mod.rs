//! Compares and hashes pod templates. The hashes name ReplicaSets and ControllerRevisions, so they must never change.

mod dump;

use api_types::{Json, core::PodTemplateSpec};

/// The label that distinguishes the pods of a Deployment's ReplicaSets.
pub const POD_TEMPLATE_HASH: &str = "pod-template-hash";

/// Upstream's `EqualIgnoreHash`. Equality is semantic: empty lists and maps equal absent ones, and quantities are
/// compared by their amounts.
pub fn equal_ignore_hash(a: &PodTemplateSpec, b: &PodTemplateSpec) -> bool {
    a.spec == b.spec && without_hash(a).metadata == without_hash(b).metadata
}

/// Like [`equal_ignore_hash`], but compares the JSON documents. Quantities must be spelled alike, while the keys inside
/// unknown fields may be in any order.
pub fn equal_as_json(a: &PodTemplateSpec, b: &PodTemplateSpec) -> bool {
    without_hash(a).to_json() == without_hash(b).to_json()
}

pub fn without_hash(template: &PodTemplateSpec) -> PodTemplateSpec {
    let mut template = template.clone();
    template.metadata.labels.remove(POD_TEMPLATE_HASH);
    template
}

const FNV_OFFSET_BASIS: u32 = 0x811c_9dc5;
const FNV_PRIME: u32 = 0x0100_0193;

/// Continues a 32-bit FNV-1a hash.
fn fnv_1a(hash: u32, bytes: &[u8]) -> u32 {
    bytes.iter().fold(hash, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(FNV_PRIME))
}

/// The 32-bit FNV-1 hash, encoded for use in a name.
pub fn fnv_1(bytes: &[u8]) -> String {
    safe_encode(bytes.iter().fold(FNV_OFFSET_BASIS, |hash, byte| hash.wrapping_mul(FNV_PRIME) ^ u32::from(*byte)))
}

/// Upstream's `ComputeHash`. The collision count gives another hash when a name is taken.
pub fn compute_hash(template: &PodTemplateSpec, collision_count: Option<i32>) -> String {
    let mut hash = fnv_1a(FNV_OFFSET_BASIS, dump::dump(&template.to_json()).as_bytes());
    if let Some(count) = collision_count {
        hash = fnv_1a(hash, &u64::from(u32::try_from(count).unwrap_or(u32::MAX)).to_le_bytes());
    }
    safe_encode(hash)
}

/// Upstream's `SafeEncodeString` of the decimal digits. The alphabet has no vowels, so no words can appear.
fn safe_encode(hash: u32) -> String {
    const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    hash.to_string().bytes().map(|byte| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()])).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn templates_are_compared_semantically() {
        let equal = |a: &Value, b: &Value| {
            equal_ignore_hash(&PodTemplateSpec::from_json(a).unwrap(), &PodTemplateSpec::from_json(b).unwrap())
        };
        let template =
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "resources": {}}]}});
        let stored = json!({
            "metadata": {"creationTimestamp": null, "labels": {"a": "b", POD_TEMPLATE_HASH: "x"}},
            "spec": {"containers": [{"name": "c", "env": []}], "nodeSelector": {}},
        });
        assert!(equal(&template, &stored) && equal(&stored, &template));
        let mut other = template.clone();
        other["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
        assert!(!equal(&template, &other) && !equal(&other, &template));
        let mut other = template.clone();
        other["metadata"]["labels"]["a"] = "c".into();
        assert!(!equal(&template, &other));
        let memory = |amount: &str| json!({"spec": {"containers": [{"resources": {"limits": {"memory": amount}}}]}});
        assert!(equal(&memory("1Ki"), &memory("1024")) && !equal(&memory("1Ki"), &memory("1k")));
    }

    #[test]
    fn hashes_are_those_of_kubernetes() {
        // The file was made with `ComputeHash` of Kubernetes 1.36.
        let known: Value = serde_json::from_str(include_str!("hashes.json")).unwrap();
        for known in known.as_array().unwrap() {
            let template = PodTemplateSpec::from_json(&known["template"]).unwrap();
            let hashes = [compute_hash(&template, None), compute_hash(&template, Some(1))];
            assert_eq!(hashes, [&known["hash"], &known["collided"]].map(|hash| hash.as_str().unwrap()));
        }
    }
}
