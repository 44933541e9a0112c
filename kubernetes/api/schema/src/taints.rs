//! Taints keep pods off a node; tolerations let them on it (`k8s.io/api/core/v1/toleration.go`).

use serde_json::{Value, json};

use crate::{Object, ObjectExt};

pub const NO_SCHEDULE: &str = "NoSchedule";

/// A node's taint. The API identifies a taint by its key and effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Taint {
    pub key: String,
    pub value: String,
    pub effect: String,
}

impl Taint {
    pub fn new(key: &str, value: &str, effect: &str) -> Self {
        Self { key: key.into(), value: value.into(), effect: effect.into() }
    }

    pub fn of_node(node: &Object) -> Vec<Self> {
        let taint = |taint: &Value| Self::new(taint.text("/key"), taint.text("/value"), taint.text("/effect"));
        node.items("/spec/taints").iter().map(taint).collect()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Toleration {
    /// An empty key matches all keys.
    pub key: String,
    /// `Equal` or `Exists`. An empty operator means `Equal`.
    pub operator: String,
    pub value: String,
    /// An empty effect matches all effects.
    pub effect: String,
    /// How long a `NoExecute` taint is tolerated. `None` means forever.
    pub seconds: Option<i64>,
}

impl Toleration {
    pub fn from_object(toleration: &Value) -> Self {
        Self {
            key: toleration.text("/key").into(),
            operator: toleration.text("/operator").into(),
            value: toleration.text("/value").into(),
            effect: toleration.text("/effect").into(),
            seconds: toleration.int("/tolerationSeconds"),
        }
    }

    pub fn of_pod(pod: &Object) -> Vec<Self> {
        pod.items("/spec/tolerations").iter().map(Self::from_object).collect()
    }

    /// Converts the toleration to an item of a pod's `spec.tolerations`.
    pub fn to_object(&self) -> Value {
        let mut object = json!({});
        for (name, text) in
            [("key", &self.key), ("operator", &self.operator), ("value", &self.value), ("effect", &self.effect)]
        {
            if !text.is_empty() {
                object[name] = text.as_str().into();
            }
        }
        if let Some(seconds) = self.seconds {
            object["tolerationSeconds"] = seconds.into();
        }
        object
    }
}

/// The fields of a taint, borrowed from any representation.
#[derive(Clone, Copy, Debug)]
pub struct TaintRef<'a> {
    pub key: &'a str,
    pub value: &'a str,
    pub effect: &'a str,
}

/// The fields of a toleration that decide what it matches, borrowed from any representation. Unset fields are empty.
#[derive(Clone, Copy, Debug)]
pub struct TolerationRef<'a> {
    pub key: &'a str,
    pub operator: &'a str,
    pub value: &'a str,
    pub effect: &'a str,
}

/// Upstream's `ToleratesTaint`. The operators `Lt` and `Gt` are behind an alpha feature gate and match nothing.
pub fn tolerates(toleration: TolerationRef<'_>, taint: TaintRef<'_>) -> bool {
    let value_matches = match toleration.operator {
        "" | "Equal" => toleration.value == taint.value,
        operator => operator == "Exists",
    };
    value_matches
        && (toleration.effect.is_empty() || toleration.effect == taint.effect)
        && (toleration.key.is_empty() || toleration.key == taint.key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_toleration_survives_a_round_trip() {
        let toleration = json!({"key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300});
        assert_eq!(Toleration::from_object(&toleration).to_object(), toleration);
    }
}
