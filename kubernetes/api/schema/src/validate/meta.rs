//! Validation of `ObjectMeta`, conditions and label selectors.

use std::collections::HashSet;

use serde_json::Value;

use super::at::At;
use super::formats::{self, Messages};
use crate::LabelSelector;
use crate::go_format::quote;

/// A function that validates the names of one kind.
pub type Name = fn(&str) -> Messages;

const ANNOTATIONS_BYTES_MAX: usize = 256 << 10;

/// Masks the trailing dash of a `generateName` prefix, which is valid because a suffix follows.
fn mask_trailing_dash(start: &str) -> String {
    match start.strip_suffix('-') {
        Some(rest) if !rest.is_empty() => {
            let mut masked: String = rest.to_owned();
            masked.pop();
            masked + "a"
        }
        _ => start.to_owned(),
    }
}

/// Validates the metadata of a new object.
pub fn create(meta: At<'_>, is_namespaced: bool, name: Name) {
    generic_create(meta, is_namespaced, name);
    standard_finalizers(meta);
}

/// Like [`create`], for kinds that do not require standard or qualified finalizer names.
pub fn generic_create(meta: At<'_>, is_namespaced: bool, name: Name) {
    let start = meta.at("generateName");
    if !start.is_empty() {
        start.each(name(&mask_trailing_dash(start.text())));
    }
    if meta.at("name").is_empty() {
        meta.at("name").required("name or generateName is required");
    } else {
        meta.at("name").check_format(name);
    }
    let namespace = meta.at("namespace");
    if !is_namespaced {
        if !namespace.is_empty() {
            namespace.forbidden("not allowed on this type");
        }
    } else if namespace.require() {
        namespace.check_format(formats::dns_label);
    }
    meta.at("generation").not_negative();
    labels(meta.at("labels"));
    annotations(meta.at("annotations"));
    owner_references(meta.at("ownerReferences"));
    let finalizers = meta.at("finalizers");
    for finalizer in finalizers.texts() {
        for error in formats::qualified_name(finalizer) {
            finalizers.invalid_as(finalizer, &error);
        }
    }
    let has = |name: &str| finalizers.texts().any(|finalizer| finalizer == name);
    if has("orphan") && has("foregroundDeletion") {
        finalizers.invalid("finalizer orphan and foregroundDeletion cannot be both set");
    }
    managed_fields(meta.at("managedFields"));
}

pub fn update(meta: At<'_>, old: At<'_>) {
    generic_update(meta, old);
    standard_finalizers(meta);
}

pub fn generic_update(meta: At<'_>, old: At<'_>) {
    let finalizers = meta.at("finalizers");
    if old.at("deletionTimestamp").is_set() {
        let before: HashSet<&str> = old.at("finalizers").texts().collect();
        let mut added: Vec<&str> = finalizers.texts().filter(|finalizer| !before.contains(finalizer)).collect();
        added.sort_unstable();
        if !added.is_empty() {
            let added: Vec<String> = added.into_iter().map(quote).collect();
            finalizers.forbidden(&format!(
                "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
                added.join(", ")
            ));
        }
    }
    if meta.at("resourceVersion").is_empty() {
        meta.at("resourceVersion").invalid("must be specified for an update");
    }
    if meta.at("generation").int() < old.at("generation").int() {
        meta.at("generation").invalid_as(meta.at("generation").int(), "must not be decremented");
    }
    for name in ["name", "namespace"] {
        meta.at(name).immutable(old.at(name));
    }
    // An update may omit the fields that the server has set, and cannot clear them.
    for name in ["uid", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        let is_kept = name == "deletionTimestamp" && old.at(name).is_set();
        if meta.at(name).is_set() && !is_kept {
            meta.at(name).immutable(old.at(name));
        }
    }
    labels(meta.at("labels"));
    annotations(meta.at("annotations"));
    owner_references(meta.at("ownerReferences"));
    managed_fields(meta.at("managedFields"));
}

fn standard_finalizers(meta: At<'_>) {
    for finalizer in meta.at("finalizers").items() {
        standard_finalizer(finalizer);
    }
}

/// Checks that a finalizer without a domain is one of the standard finalizers.
pub fn standard_finalizer(finalizer: At<'_>) {
    let text = finalizer.text();
    if !text.contains('/') && !["kubernetes", "orphan", "foregroundDeletion"].contains(&text) {
        finalizer.invalid("name is neither a standard finalizer name nor is it fully qualified");
    }
}

pub fn label_name(at: At<'_>) {
    at.check_format(formats::qualified_name);
}

pub fn labels(at: At<'_>) {
    for (key, value) in at.value.as_object().into_iter().flatten() {
        for error in formats::qualified_name(key) {
            at.invalid_as(key.as_str(), &error);
        }
        for error in formats::label_value(value.as_str().unwrap_or("")) {
            at.invalid_as(value.clone(), &error);
        }
    }
}

pub fn annotations(at: At<'_>) {
    let mut size = 0;
    for (key, value) in at.value.as_object().into_iter().flatten() {
        let is_plain = key.bytes().all(|byte| !byte.is_ascii_uppercase());
        let errors = if is_plain { formats::qualified_name(key) } else { formats::qualified_name(&key.to_lowercase()) };
        for error in errors {
            at.invalid_as(key.as_str(), &error);
        }
        size += key.len() + value.as_str().map_or(0, str::len);
    }
    if size > ANNOTATIONS_BYTES_MAX {
        at.too_long(ANNOTATIONS_BYTES_MAX);
    }
}

fn owner_references(at: At<'_>) {
    let mut controller = String::new();
    for owner in at.items() {
        // Upstream's field paths omit the index of the owner reference.
        let owner = at.with(owner.value);
        let api_version = owner.at("apiVersion");
        let kind = owner.at("kind");
        let name = owner.at("name");
        if api_version.text().rsplit('/').next().is_none_or(str::is_empty) {
            api_version.invalid("version must not be empty");
        }
        for field in [kind, name, owner.at("uid")] {
            if field.is_empty() {
                field.invalid("must not be empty");
            }
        }
        if (api_version.text(), kind.text()) == ("v1", "Event") {
            owner.invalid("/v1, Kind=Event is disallowed from being an owner");
        }
        if owner.at("controller").flag() {
            let this = format!("{}/{}", kind.text(), name.text());
            if controller.is_empty() {
                controller = this;
            } else {
                at.invalid(&format!(
                    "Only one reference can have Controller set to true. Found \"true\" in references for {controller} and {this}"
                ));
            }
        }
    }
}

fn managed_fields(at: At<'_>) {
    for entry in at.items() {
        let operation = entry.at("operation");
        if !["Apply", "Update"].contains(&operation.text()) {
            operation.invalid("must be `Apply` or `Update`");
        }
        if !["", "FieldsV1"].contains(&entry.at("fieldsType").text()) {
            entry.at("fieldsType").invalid("must be `FieldsV1`");
        }
        field_manager(entry.at("manager"));
        if entry.at("subresource").len() > 256 {
            entry.at("subresource").too_long(256);
        }
    }
}

/// Validates the name of a field manager.
pub fn field_manager(at: At<'_>) {
    if at.len() > 128 {
        at.too_long(128);
    }
    for (position, c) in at.text().char_indices().filter(|(_, c)| c.is_control()) {
        at.invalid(&format!("invalid character U+{:04X} (at position {position})", u32::from(c)));
    }
}

/// Label selector checks that are relaxed because the old object already violates them.
#[derive(Clone, Copy, Default)]
pub struct Options {
    pub invalid_values: bool,
}

pub fn label_selector(at: At<'_>, options: Options) {
    if !at.is_set() {
        return;
    }
    labels(at.at("matchLabels"));
    for requirement in at.at("matchExpressions").items() {
        let values = requirement.at("values");
        match requirement.at("operator").text() {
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
            _ => requirement.at("operator").invalid("not a valid selector operator"),
        }
        label_name(requirement.at("key"));
        if !options.invalid_values {
            for value in values.items() {
                value.check_format(formats::label_value);
            }
        }
    }
}

/// Whether a selector has invalid label values, which are rejected in new objects.
pub fn has_invalid_values(selector: Option<&Value>) -> bool {
    let expressions = selector.and_then(|selector| selector.get("matchExpressions")).and_then(Value::as_array);
    let values = expressions.into_iter().flatten().filter_map(|expression| expression.get("values")?.as_array());
    values.flatten().filter_map(Value::as_str).any(|value| !formats::label_value(value).is_empty())
}

/// Checks that a selector matches the template's labels.
pub fn selects_template(selector: At<'_>, template: At<'_>) {
    let labels = template.at("metadata").at("labels");
    let selects = LabelSelector::from_object(selector.value)
        .is_ok_and(|selector| selector.is_everything() || selector.matches_labels(labels.value.as_object()));
    if !selects {
        labels.invalid_as(labels.value.clone(), "`selector` does not match template `labels`");
    }
}

pub fn conditions(at: At<'_>) {
    let mut seen: HashSet<&str> = HashSet::new();
    for condition in at.items() {
        let kind = condition.at("type");
        if seen.contains(&kind.text()) {
            kind.duplicate();
        } else {
            seen.insert(kind.text());
        }
        label_name(kind);
        condition.at("status").one_of(&["False", "True", "Unknown"]);
        if condition.at("observedGeneration").int() < 0 {
            condition.at("observedGeneration").invalid("must be greater than or equal to zero");
        }
        condition.at("lastTransitionTime").require();
        let reason = condition.at("reason");
        if reason.require() {
            reason.each(condition_reason(reason.text()));
            if reason.len() > 1 << 10 {
                reason.too_long(1 << 10);
            }
        }
        if condition.at("message").len() > 32 << 10 {
            condition.at("message").too_long(32 << 10);
        }
    }
}

fn condition_reason(text: &str) -> Messages {
    let is_inner = |c: char| c.is_ascii_alphanumeric() || "_,:".contains(c);
    let is_ok = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.ends_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && text.chars().all(is_inner);
    if is_ok {
        return Messages::new();
    }
    vec![formats::pattern(
        "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric characters or '_,:', and must end with an alphanumeric character or '_'",
        "[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?",
        &["my_name", "MY_NAME", "MyName", "ReasonA,ReasonB", "ReasonA:ReasonB"],
    )]
}

/// Validates a template's metadata, in which only labels and annotations may be set.
pub fn template_metadata(at: At<'_>) {
    annotations(at.at("annotations"));
    labels(at.at("labels"));
    for (name, value) in at.value.as_object().into_iter().flatten() {
        let is_empty = value.is_null() || value == "" || value == 0;
        if !is_empty && name != "labels" && name != "annotations" {
            at.at(name).forbidden("cannot be set");
        }
    }
}
