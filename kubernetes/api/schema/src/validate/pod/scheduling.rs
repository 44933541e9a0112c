//! Validation of scheduling constraints: affinity, tolerations and topology spread.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::Options;
use crate::validate::at::At;
use crate::validate::{formats, meta};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

pub fn affinity(at: At<'_>, options: &Options<'_>) {
    let node = at.at("nodeAffinity");
    if node.at(REQUIRED).is_set() {
        node_selector(node.at(REQUIRED), options.allows_invalid_node_values());
    }
    for term in node.at(PREFERRED).items() {
        weight(term);
        node_selector_term(term.at("preference"), true);
    }
    for kind in ["podAffinity", "podAntiAffinity"] {
        for term in at.at(kind).at(REQUIRED).items() {
            pod_term(term, options);
        }
        for term in at.at(kind).at(PREFERRED).items() {
            weight(term);
            pod_term(term.at("podAffinityTerm"), options);
        }
    }
}

fn weight(term: At<'_>) {
    let weight = term.at("weight");
    if !(1..=100).contains(&weight.int()) {
        weight.invalid_as(weight.int(), "must be in the range 1-100");
    }
}

pub fn node_selector(at: At<'_>, allows_invalid_values: bool) {
    let terms = at.at("nodeSelectorTerms");
    if terms.is_empty() {
        return terms.required("must have at least one node selector term");
    }
    terms.items().for_each(|term| node_selector_term(term, allows_invalid_values));
}

pub fn node_selector_term(at: At<'_>, allows_invalid_values: bool) {
    for requirement in at.at("matchExpressions").items() {
        let operator = requirement.at("operator");
        let values = requirement.at("values");
        match operator.text() {
            "In" | "NotIn" => {
                if values.is_empty() {
                    values.required("must be specified when `operator` is 'In' or 'NotIn'");
                }
            }
            "Exists" | "DoesNotExist" => {
                if !values.is_empty() {
                    values.forbidden("may not be specified when `operator` is 'Exists' or 'DoesNotExist'");
                }
            }
            "Gt" | "Lt" => {
                if values.len() != 1 {
                    values.required("must be specified single value when `operator` is 'Lt' or 'Gt'");
                }
            }
            _ => operator.invalid("not a valid selector operator"),
        }
        meta::label_name(requirement.at("key"));
        if !allows_invalid_values {
            values.items().for_each(|value| value.check_format(formats::label_value));
        }
    }
    for requirement in at.at("matchFields").items() {
        let operator = requirement.at("operator");
        let values = requirement.at("values");
        let key = requirement.at("key");
        if !["In", "NotIn"].contains(&operator.text()) {
            operator.invalid("not a valid selector operator");
        } else if values.len() != 1 {
            values.required("must be only one value when `operator` is 'In' or 'NotIn' for node field selector");
        }
        if key.text() == "metadata.name" {
            values.items().for_each(|value| value.check_format(formats::dns_subdomain));
        } else {
            key.invalid("not a valid field selector key");
        }
    }
}

fn pod_term(at: At<'_>, options: &Options<'_>) {
    meta::label_selector(at.at("labelSelector"), options.selectors());
    meta::label_selector(at.at("namespaceSelector"), options.selectors());
    for namespace in at.at("namespaces").texts() {
        for error in formats::dns_label(namespace) {
            at.at_unchecked("namespace").invalid_as(namespace, &error);
        }
    }
    label_keys(at, true);
    let key = at.at("topologyKey");
    if key.is_empty() {
        key.required("can not be empty");
    }
    meta::label_name(key);
}

/// Validates `matchLabelKeys` and `mismatchLabelKeys`, which add the pod's own labels to the selector.
fn label_keys(at: At<'_>, has_mismatch: bool) {
    let selector = at.at("labelSelector");
    let matching = at.at("matchLabelKeys");
    let other = has_mismatch.then(|| at.at("mismatchLabelKeys"));
    for keys in std::iter::once(matching).chain(other) {
        if keys.is_empty() {
            continue;
        }
        if !selector.is_set() {
            keys.forbidden("must not be specified when labelSelector is not set");
            continue;
        }
        keys.items().for_each(meta::label_name);
    }
    if matching.is_empty() {
        return;
    }
    let last_positions: HashMap<&str, usize> = matching.texts().zip(0..).collect();
    let mut selected: HashSet<&str> = selector.at("matchLabels").entries().map(|(key, _)| key).collect();
    for expression in selector.at("matchExpressions").items() {
        let key = expression.at("key").text();
        if !selected.insert(key)
            && let Some(&position) = last_positions.get(key)
        {
            at.item(position).invalid_as(key, "exists in both matchLabelKeys and labelSelector");
        }
    }
    let other: HashSet<&str> = other.into_iter().flat_map(At::texts).collect();
    for key in matching.items().filter(|key| other.contains(key.text())) {
        key.invalid("exists in both matchLabelKeys and mismatchLabelKeys");
    }
}

pub fn tolerations(at: At<'_>) {
    for toleration in at.items() {
        let key = toleration.at("key");
        let operator = toleration.at("operator");
        let value = toleration.at("value");
        let effect = toleration.at("effect");
        key.check_format_if_set(formats::qualified_name);
        if key.is_empty() && operator.text() != "Exists" {
            operator
                .invalid("operator must be Exists when `key` is empty, which means \"match all values and all keys\"");
        }
        if toleration.at("tolerationSeconds").is_set() && effect.text() != "NoExecute" {
            effect.invalid("effect must be 'NoExecute' when `tolerationSeconds` is set");
        }
        match operator.text() {
            "Equal" | "" => {
                let errors = formats::label_value(value.text());
                if !errors.is_empty() {
                    operator.invalid_as(value.text(), &errors.join(";"));
                }
            }
            "Exists" => {
                if !value.is_empty() {
                    operator.invalid_as(value.text(), "value must be empty when `operator` is 'Exists'");
                }
            }
            "Lt" | "Gt" => operator.unsupported(&["Equal", "Exists", "Lt", "Gt"]),
            _ => operator.unsupported(&["Equal", "Exists"]),
        }
        if !effect.is_empty() {
            taint_effect(effect);
        }
    }
}

pub fn taint_effect(at: At<'_>) {
    if at.require() {
        at.one_of(&["NoSchedule", "PreferNoSchedule", "NoExecute"]);
    }
}

pub fn spread_constraints(list: At<'_>, options: &Options<'_>) {
    let pairs = list.items().map(|at| (at.at("topologyKey").text(), at.at("whenUnsatisfiable").text()));
    let last_positions: HashMap<(&str, &str), usize> = pairs.zip(0..).collect();
    for (index, at) in list.items().enumerate() {
        at.at("maxSkew").positive();
        let key = at.at("topologyKey");
        let action = at.at("whenUnsatisfiable");
        if key.is_empty() {
            key.required("can not be empty");
        }
        action.one_of(&["DoNotSchedule", "ScheduleAnyway"]);
        if last_positions.get(&(key.text(), action.text())).is_some_and(|last| *last > index) {
            let pair = format!("{{{}, {}}}", key.text(), action.text());
            at.at_unchecked("{topologyKey, whenUnsatisfiable}").duplicate_as(pair.as_str(), "");
        }
        let domains = at.at("minDomains");
        if domains.is_set() {
            domains.positive();
            if action.text() != "DoNotSchedule" {
                let action = action.text();
                domains.invalid(&format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}"));
            }
        }
        for policy in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
            if at.at(policy).is_set() {
                at.at(policy).one_of(&["Honor", "Ignore"]);
            }
        }
        label_keys(at, false);
        if !options.allows_invalid_spread_selectors() {
            meta::label_selector(at.at("labelSelector"), meta::Options::default());
        }
    }
}

/// Checks that an update of a pod with scheduling gates only narrows its required node affinity.
pub fn node_affinity_narrowed(new: At<'_>, old: &Value) {
    use crate::ObjectExt;
    let pointer = format!("/{REQUIRED}/nodeSelectorTerms");
    let before = old.items(&pointer);
    let terms = new.at(REQUIRED).at("nodeSelectorTerms");
    if before.is_empty() {
        return;
    }
    let rendered = |term: At<'_>| crate::validate::internal::rendered(term.value, "core/v1.NodeSelectorTerm");
    if before.len() != terms.len() {
        let rendered: Vec<String> = terms.items().map(rendered).collect();
        let rendered = if terms.is_set() { format!("[{}]", rendered.join(",")) } else { "null".to_owned() };
        return terms.invalid_text(&rendered, "no additions/deletions to non-empty NodeSelectorTerms list are allowed");
    }
    for (term, old) in terms.items().zip(before) {
        let starts = |name: &'static str| {
            let old = old.get(name).and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
            let new = term.at(name).value.as_array().map_or(&[][..], Vec::as_slice);
            (old.is_empty(), new.is_empty(), new.starts_with(old))
        };
        let expressions = starts("matchExpressions");
        let fields = starts("matchFields");
        let was_empty = expressions.0 && fields.0;
        let is_narrowed = expressions.2 && fields.2 && !(was_empty && !(expressions.1 && fields.1));
        if !is_narrowed {
            term.invalid_text(&rendered(term), "only additions are allowed (no mutations or deletions)");
        }
    }
}
