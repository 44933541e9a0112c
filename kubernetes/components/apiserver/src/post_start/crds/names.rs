//! The CRD naming controller: no two CRDs in a group may share a resource name or kind.

use std::collections::HashSet;

use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use crate::{api::set_condition, registry::strategies::custom_resource_definition::has_valid_ca_bundle};

/// Computes a CRD's accepted names and conditions, given the names that `others` hold.
pub fn status<'a>(definition: &Object, others: impl Iterator<Item = &'a Object>) -> Value {
    let group = definition.text("/spec/group");
    let others: Vec<&Value> = others
        .filter(|other| other.text("/spec/group") == group && other.name() != definition.name())
        .map(|other| &other["status"]["acceptedNames"])
        .collect();
    let used = |fields: &[&str]| -> HashSet<&str> {
        let texts = others.iter().flat_map(|names| fields.iter().filter_map(|field| names[*field].as_str()));
        texts.collect()
    };
    let mut resources = used(&["plural", "singular"]);
    resources.extend(others.iter().flat_map(|names| names.items("/shortNames").iter().filter_map(Value::as_str)));
    let kinds = used(&["kind", "listKind"]);
    let wanted = &definition["spec"]["names"];
    let current = &definition["status"]["acceptedNames"];
    let mut accepted = if current.is_object() { current.clone() } else { json!({}) };
    let mut conflict: Option<(&str, String)> = None;
    for (field, used, reason) in [
        ("plural", &resources, "PluralConflict"),
        ("singular", &resources, "SingularConflict"),
        ("kind", &kinds, "KindConflict"),
        ("listKind", &kinds, "ListKindConflict"),
    ] {
        let name = wanted[field].as_str().unwrap_or("");
        if wanted[field] != current[field] && used.contains(name) {
            conflict = Some((reason, format!("{name:?} is already in use")));
        } else {
            accepted[field] = wanted[field].clone();
        }
    }
    let short = |names: &Value| names.items("/shortNames").to_vec();
    let taken: Vec<String> = short(wanted)
        .iter()
        .filter(|name| !short(current).contains(name))
        .filter_map(Value::as_str)
        .filter(|name| resources.contains(name))
        .map(|name| format!("{name:?} is already in use"))
        .collect();
    match taken.as_slice() {
        [] => accepted["shortNames"] = wanted["shortNames"].clone(),
        [one] => conflict = Some(("ShortNamesConflict", one.clone())),
        _ => conflict = Some(("ShortNamesConflict", format!("[{}]", taken.join(", ")))),
    }
    accepted["categories"] = wanted["categories"].clone();
    if let Some(fields) = accepted.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }

    let mut status = definition["status"].clone();
    if !status.is_object() {
        status = json!({});
    }
    status["acceptedNames"] = accepted;
    let is_established = definition.is_condition_true("Established");
    let (is_accepted, reason, message) = match &conflict {
        None => ("True", "NoConflicts", "no conflicts found"),
        Some((reason, message)) => ("False", *reason, message.as_str()),
    };
    set_condition(&mut status, "NamesAccepted", is_accepted, reason, message);
    if !is_established {
        match &conflict {
            None if !has_valid_ca_bundle(definition) => {
                let message = "The conversion webhook CABundle is invalid";
                set_condition(&mut status, "Established", "False", "InvalidCABundle", message);
            }
            None => set_condition(
                &mut status,
                "Established",
                "True",
                "InitialNamesAccepted",
                "the initial names have been accepted",
            ),
            Some(_) => set_condition(&mut status, "Established", "False", "NotAccepted", "not all names are accepted"),
        }
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(name: &str, kind: &str) -> Object {
        json!({
            "metadata": {"name": format!("{name}.x.io")},
            "spec": {"group": "x.io", "names": {"plural": name, "singular": kind, "kind": kind, "listKind": format!("{kind}List")}},
        })
    }

    #[test]
    fn the_first_crd_keeps_conflicting_names() {
        let mut first = definition("as", "A");
        first["status"] = status(&first, std::iter::empty());
        assert!(first.is_condition_true("Established"));
        let mut second = definition("bs", "A");
        second["status"] = status(&second, [&first].into_iter());
        assert_eq!(second.condition("NamesAccepted").unwrap()["reason"], "ListKindConflict");
        assert!(!second.is_condition_true("Established"));
        assert_eq!(second["status"]["acceptedNames"]["plural"], "bs");
    }
}
