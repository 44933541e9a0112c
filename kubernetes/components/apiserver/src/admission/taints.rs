//! The TaintNodesByCondition plugin, which taints new nodes as not ready, and the DefaultTolerationSeconds plugin.

use schema::{Taint, taints::NO_SCHEDULE};
use serde_json::{Value, json};

use crate::api::Attributes;

const NOT_READY: &str = "node.kubernetes.io/not-ready";
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

pub fn mutate(attributes: &mut Attributes) {
    if attributes.is("", "nodes") && attributes.is_create() {
        let known = Taint::of_node(&attributes.object);
        if !known.iter().any(|taint| taint.key == NOT_READY && taint.effect == NO_SCHEDULE) {
            push(&mut attributes.object["spec"], "taints", json!({"key": NOT_READY, "effect": NO_SCHEDULE}));
        }
    }
}

pub fn tolerate(attributes: &mut Attributes, seconds: [i64; 2]) {
    if !attributes.is_pod() || !attributes.is_create() && !attributes.is_update() {
        return;
    }
    for (key, seconds) in [NOT_READY, UNREACHABLE].into_iter().zip(seconds) {
        let spec = &mut attributes.object["spec"];
        let is = |toleration: &Value, field: &str, wanted: &str| {
            let value = toleration[field].as_str().unwrap_or("");
            value.is_empty() || value == wanted
        };
        let mut known = spec["tolerations"].as_array().into_iter().flatten();
        if !known.any(|toleration| is(toleration, "key", key) && is(toleration, "effect", "NoExecute")) {
            let toleration =
                json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
            push(spec, "tolerations", toleration);
        }
    }
}

fn push(spec: &mut Value, list: &str, item: Value) {
    match spec.get_mut(list).and_then(Value::as_array_mut) {
        Some(items) => items.push(item),
        None => spec[list] = vec![item].into(),
    }
}
