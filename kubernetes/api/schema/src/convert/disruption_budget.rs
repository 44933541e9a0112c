//! PodDisruptionBudget conversion. `policy/v1beta1` is not served, but an old cluster's store may still hold it. Its
//! empty selector matches no pod, whereas that of `policy/v1` matches all.

use serde_json::{Map, Value, json};

use crate::object::ObjectExt;

/// No pod has this label. Upstream uses it to express the other version's empty selector.
const PLACEHOLDER: &str = "pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match";

pub(super) fn from_v1beta1(budget: &mut Map<String, Value>) {
    let selector = budget.get_mut("spec").and_then(|spec| spec.get_mut("selector"));
    let Some(selector) = selector.filter(|selector| selector.is_object()) else { return };
    let has_labels = selector.map("/matchLabels").is_some_and(|labels| !labels.is_empty());
    if !has_labels && selector.items("/matchExpressions").is_empty() {
        *selector = json!({"matchExpressions": [{"key": PLACEHOLDER, "operator": "Exists"}]});
    } else if let Some(Value::Array(expressions)) = selector.get_mut("matchExpressions") {
        expressions.retain(|expression| expression["key"] != PLACEHOLDER);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LabelSelector, convert};

    #[test]
    fn a_selector_matches_the_same_pods_after_the_conversion() {
        let pod = json!({"metadata": {"labels": {"a": "b"}}});
        for (selector, is_matched) in [
            (json!({}), false),
            (json!({"matchLabels": {"a": "b"}}), true),
            (json!({"matchExpressions": [{"key": PLACEHOLDER, "operator": "DoesNotExist"}]}), true),
        ] {
            let spec = json!({"selector": selector});
            let mut budget = json!({"apiVersion": "policy/v1beta1", "kind": "PodDisruptionBudget", "spec": spec});
            convert(&mut budget, "policy/v1");
            let converted = LabelSelector::from_object(&budget["spec"]["selector"]).unwrap();
            assert_eq!(converted.matches(&pod), is_matched, "{selector}");
        }
    }
}
