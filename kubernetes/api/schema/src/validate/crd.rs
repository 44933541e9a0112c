//! Validation of CRDs, except their CEL rules (`apiextensions-apiserver/pkg/apis/apiextensions/validation`).

mod structural;

use std::collections::BTreeSet;

use serde_json::Value;

use super::at::{At, Report};
use super::formats::{self, Messages};
use super::{admission_registration, internal, meta};
use crate::ObjectExt;
use crate::go_format::quote;
use crate::structural::Format;

const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: [&str; 8] = ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];
const APPROVAL: &str = "api-approved.kubernetes.io";
const SELECTABLE_MAX: usize = 8;

/// Joins all messages into one error, as upstream does for CRDs.
fn joined(at: At<'_>, errors: &Messages) {
    if !errors.is_empty() {
        at.invalid(&errors.join(","));
    }
}

pub fn definition(definition: At<'_>, old: Option<At<'_>>) {
    let metadata = definition.at("metadata");
    let spec = definition.at("spec");
    let names = spec.at("names");
    match old {
        Some(old) => meta::generic_update(metadata, old.at("metadata")),
        None => {
            meta::generic_create(metadata, false, formats::dns_subdomain);
            let name = metadata.at("name").text();
            if !name.is_empty() && name != format!("{}.{}", names.at("plural").text(), spec.at("group").text()) {
                metadata.at("name").invalid("must be spec.names.plural+\".\"+spec.group");
            }
        }
    }
    self::spec(spec);
    if let Some(old) = old {
        let before = old.at("spec");
        if old.value.is_condition_true("Established") {
            spec.at("scope").immutable_string(before.at("scope"));
            names.at("kind").immutable_string(before.at("names").at("kind"));
        }
        spec.at("group").immutable_string(before.at("group"));
        names.at("plural").immutable_string(before.at("names").at("plural"));
    }
    resource_names(definition.at("status").at("acceptedNames"));
    stored_versions(definition.at("status").at("storedVersions"), spec.at("versions"));
    approval(definition, old);
    let preserves_unknown = spec.at("preserveUnknownFields");
    if preserves_unknown.flag() && !old.is_some_and(|old| old.at("spec").at("preserveUnknownFields").flag()) {
        preserves_unknown.invalid(
            "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead",
        );
    }
}

pub fn status(definition: At<'_>, old: At<'_>) {
    meta::generic_update(definition.at("metadata"), old.at("metadata"));
    resource_names(definition.at("status").at("acceptedNames"));
}

fn spec<'a>(spec: At<'a>) {
    let group = spec.at("group");
    let scope = spec.at("scope");
    let versions = spec.at("versions");
    let names = spec.at("names");
    if group.require() {
        let errors = formats::dns_subdomain(group.text());
        joined(group, &errors);
        if errors.is_empty() && !group.text().contains('.') {
            group.invalid("should be a domain with at least one dot");
        }
    }
    if scope.require() {
        scope.one_of(&["Cluster", "Namespaced"]);
    }
    for version in versions.items() {
        if !version.at("schema").at("openAPIV3Schema").is_set() {
            version.at("schema").at("openAPIV3Schema").required("");
        }
    }
    let shared: Vec<bool> = VERSION_FIELDS.iter().map(|part| is_shared(versions, part.name)).collect();
    let parts = |is_shared: bool| VERSION_FIELDS.iter().zip(&shared).filter(move |(_, shared)| **shared == is_shared);
    let schema_of = |version: At<'a>| version.at("schema").at("openAPIV3Schema");
    let has_status = |version: At<'a>| version.at("subresources").at("status").is_set();
    let mut seen: Vec<&str> = Vec::new();
    for version in versions.items() {
        let name = version.at("name");
        let errors = formats::dns1035_label(name.text());
        if !errors.is_empty() {
            name.invalid(&errors.join(","));
        }
        seen.push(name.text());
        deprecation(version);
        let schema = (!shared[0]).then(|| schema_of(version));
        for (part, _) in parts(false) {
            part.check(version.at(part.name), schema, has_status(version));
        }
    }
    seen.sort_unstable();
    if seen.windows(2).any(|pair| pair[0] == pair[1]) {
        versions.invalid_text(&rendered(versions, &shared), "must contain unique version names");
    }
    if versions.items().filter(|version| version.at("storage").flag()).count() != 1 {
        versions.invalid_text(&rendered(versions, &shared), "must have exactly one version marked as storage version");
    }
    let first = versions.item(0).at("name");
    let errors = formats::dns1035_label(first.text());
    if !first.is_empty() && !errors.is_empty() {
        spec.at("version").invalid_as(first.text(), &errors.join(","));
    }
    names.require_all(&["plural", "singular", "kind", "listKind"]);
    resource_names(names);
    let schema = shared[0].then(|| schema_of(versions.item(0)));
    for (part, _) in parts(true) {
        let at = versions.item(0).at(part.name).under(spec, part.top_level);
        part.check(at, schema, versions.items().any(has_status));
    }
    conversion(spec.at("conversion"));
}

/// A per-version field. If it is identical in all versions, upstream's internal type moves it to the top level of the
/// spec, and errors use that path.
struct VersionField {
    name: &'static str,
    top_level: &'static str,
}

const VERSION_FIELDS: [VersionField; 4] = [
    VersionField { name: "schema", top_level: "validation" },
    VersionField { name: "subresources", top_level: "subresources" },
    VersionField { name: "additionalPrinterColumns", top_level: "additionalPrinterColumns" },
    VersionField { name: "selectableFields", top_level: "selectableFields" },
];

fn is_shared(versions: At<'_>, name: &'static str) -> bool {
    let first = versions.item(0).at(name).value;
    versions.items().all(|version| version.at(name).value == first)
}

/// Returns the field path that errors use for a version's schema. If all versions share one schema, only the first has
/// a path.
pub fn schema_field_path(definition: &Value, version: usize) -> Option<String> {
    let report = Report::default();
    if !is_shared(report.root(definition).at("spec").at("versions"), "schema") {
        return Some(format!("spec.versions[{version}].schema.openAPIV3Schema"));
    }
    (version == 0).then(|| "spec.validation.openAPIV3Schema".to_owned())
}

/// Returns the formats in a CRD's schemas that are not recognized, and so not validated.
pub fn unknown_formats(definition: &Value) -> Vec<&str> {
    let unknown = schemas(definition).into_iter().filter_map(|schema| {
        let format = schema.text("/format");
        let is_known = match schema.text("/type") {
            "" | "string" => Format::named(&format.replace('-', "")).is_some(),
            "integer" => ["int32", "int64"].contains(&format),
            "number" => ["float", "double"].contains(&format),
            _ => false,
        };
        (!format.is_empty() && !is_known).then_some(format)
    });
    unknown.collect()
}

/// The item types, `array` or `object`, of the sets whose items are not scalars.
pub fn compound_set_items(definition: &Value) -> BTreeSet<&str> {
    let sets = schemas(definition).into_iter().filter(|schema| schema["x-kubernetes-list-type"] == "set");
    sets.map(|set| set.text("/items/type")).filter(|item| ["array", "object"].contains(item)).collect()
}

/// The schemas of all versions, each followed by those that it contains.
fn schemas(definition: &Value) -> Vec<&Value> {
    let mut found = Vec::new();
    for version in definition.items("/spec/versions") {
        collect_schemas(&version["schema"]["openAPIV3Schema"], &mut found);
    }
    found
}

fn collect_schemas<'v>(schema: &'v Value, found: &mut Vec<&'v Value>) {
    let Value::Object(fields) = schema else { return };
    found.push(schema);
    for (name, value) in fields {
        match name.as_str() {
            "items" | "not" | "additionalProperties" => collect_schemas(value, found),
            "allOf" | "anyOf" | "oneOf" => value.items("").iter().for_each(|part| collect_schemas(part, found)),
            "properties" => {
                value.as_object().into_iter().flatten().for_each(|(_, property)| collect_schemas(property, found))
            }
            _ => {}
        }
    }
}

impl VersionField {
    /// Validates the field. `schema` is the version's schema if it is on the same level (per-version or top-level).
    fn check<'a>(&self, at: At<'a>, schema: Option<At<'a>>, has_status: bool) {
        match self.name {
            "schema" => structural::schema(at.at("openAPIV3Schema"), has_status),
            "subresources" => scale(at.at("scale")),
            "additionalPrinterColumns" => at.items().for_each(column),
            _ if at.is_empty() => {}
            _ => match schema.filter(|schema| schema.is_set()) {
                Some(schema) => selectable(at, schema),
                None if at.path().starts_with("spec.versions") => {
                    at.invalid_as("", "may only be set when `version.schema.openAPIV3Schema` is not included");
                }
                None => at.invalid_as("", "may only be set when validations.schema is included"),
            },
        }
    }
}

/// Formats the versions as upstream's internal type.
fn rendered(versions: At<'_>, shared: &[bool]) -> String {
    if !versions.is_set() {
        return "null".to_owned();
    }
    let rendered = versions.items().map(|version| {
        let mut version = version.value.clone();
        for (part, _) in VERSION_FIELDS.iter().zip(shared).filter(|(_, shared)| **shared) {
            version[part.name] = Value::Null;
        }
        internal::rendered(&version, "apiextensions.k8s.io/v1.CustomResourceDefinitionVersion")
    });
    format!("[{}]", rendered.collect::<Vec<String>>().join(","))
}

fn deprecation(version: At<'_>) {
    let warning = version.at("deprecationWarning");
    if !warning.is_set() {
        return;
    }
    if !version.at("deprecated").flag() {
        return warning.invalid("can only be set for deprecated versions");
    }
    if warning.len() > 256 {
        warning.invalid("must be <= 256 characters long");
    }
    if warning.is_empty() {
        warning.invalid("must not be an empty string");
    }
    if let Some((at, _)) = warning.text().char_indices().find(|(_, c)| c.is_control()) {
        warning.invalid(&format!(
            "must only contain printable UTF-8 characters; non-printable character found at index {at}"
        ));
    }
}

fn path(at: At<'_>, starts: &[&str], detail: &str) {
    if at.is_empty() {
        at.required("");
    } else if !at.text().starts_with('.') {
        at.invalid("must be a simple json path starting with .");
    } else if !starts.iter().any(|start| at.text().starts_with(start)) {
        at.invalid(detail);
    }
}

fn scale(scale: At<'_>) {
    if !scale.is_set() {
        return;
    }
    path(scale.at("specReplicasPath"), &[".spec."], "should be a json path under .spec");
    path(scale.at("statusReplicasPath"), &[".status."], "should be a json path under .status");
    if !scale.at("labelSelectorPath").is_empty() {
        let detail = "should be a json path under either .spec or .status";
        path(scale.at("labelSelectorPath"), &[".spec.", ".status."], detail);
    }
}

fn column(column: At<'_>) {
    let kind = column.at("type");
    let format = column.at("format");
    column.at("name").require();
    let types = format!("must be one of {}", COLUMN_TYPES.join(","));
    if kind.is_empty() {
        kind.required(&types);
    } else if !COLUMN_TYPES.contains(&kind.text()) {
        kind.invalid(&types);
    }
    if !format.is_empty() && !COLUMN_FORMATS.contains(&format.text()) {
        format.invalid(&format!("must be one of {}", COLUMN_FORMATS.join(",")));
    }
    path(column.at("jsonPath").renamed("JSONPath"), &["."], "");
}

fn selectable(list: At<'_>, schema: At<'_>) {
    let mut seen: Vec<&str> = Vec::new();
    for path in list.items().map(|field| field.at("jsonPath")) {
        if !path.require() {
            continue;
        }
        let found = match structural::field_schema(path.text(), schema.value, false) {
            Ok(found) => found,
            Err(detail) => {
                path.invalid(&format!("is an invalid path: {detail}"));
                continue;
            }
        };
        if path.text().split(['.', '[']).nth(1) == Some("metadata") {
            path.invalid("must not point to fields in metadata");
        }
        if !["string", "boolean", "integer"].contains(&found["type"].as_str().unwrap_or("")) {
            path.invalid("must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.");
        }
        if seen.contains(&path.text()) {
            path.duplicate();
        } else {
            seen.push(path.text());
        }
    }
    if seen.len() > SELECTABLE_MAX {
        list.too_many_of(seen.len(), SELECTABLE_MAX);
    }
}

fn resource_names(names: At<'_>) {
    const MIXED: &str = "may have mixed case, but should otherwise match: ";
    let kind = names.at("kind");
    let list = names.at("listKind");
    for name in [names.at("plural"), names.at("singular")].into_iter().filter(|name| !name.is_empty()) {
        joined(name, &formats::dns1035_label(name.text()));
    }
    for name in [kind, list].into_iter().filter(|name| !name.is_empty()) {
        let errors = formats::dns1035_label(&name.text().to_lowercase());
        if !errors.is_empty() {
            name.invalid(&format!("{MIXED}{}", errors.join(",")));
        }
    }
    names.at("shortNames").items().for_each(|name| joined(name, &formats::dns1035_label(name.text())));
    if !kind.is_empty() && kind.text() == list.text() {
        list.invalid("kind and listKind may not be the same");
    }
    names.at("categories").items().for_each(|name| joined(name, &formats::dns1035_label(name.text())));
}

fn conversion(conversion: At<'_>) {
    if !conversion.is_set() {
        return;
    }
    let strategy = conversion.at("strategy");
    let hook = conversion.at("webhook");
    // Errors use the field paths of upstream's internal type.
    let client = hook.at("clientConfig").under(conversion, "webhookClientConfig");
    let versions = hook.at("conversionReviewVersions").under(conversion, "conversionReviewVersions");
    if strategy.require() {
        strategy.one_of(&["None", "Webhook"]);
    }
    if strategy.text() == "Webhook" {
        if client.is_set() {
            admission_registration::client_config(client);
        } else {
            client.required("required when strategy is set to Webhook");
        }
        return admission_registration::review_versions(versions, true, "");
    }
    const NOT_SET: &str = "should not be set when strategy is not set to Webhook";
    if client.is_set() {
        client.forbidden(NOT_SET);
    }
    if !versions.is_empty() {
        versions.forbidden(NOT_SET);
    }
}

fn stored_versions(stored: At<'_>, versions: At<'_>) {
    if stored.is_empty() {
        return stored.invalid_as(Value::Null, "must have at least one stored version");
    }
    for version in versions.items().filter(|version| version.at("storage").flag()) {
        let name = version.at("name").text();
        if !stored.texts().any(|stored| stored == name) {
            stored.invalid(&format!("must have the storage version {name}"));
        }
    }
    for old in stored.items() {
        let name = old.text();
        if !versions.items().any(|version| version.at("name").text() == name) {
            old.invalid(&format!("missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in {name} and removes {name} from status.storedVersions"));
        }
    }
}

/// Checks that a CRD in a protected Kubernetes group has the API approval annotation.
fn approval(definition: At<'_>, old: Option<At<'_>>) {
    let Some((reason, message)) = api_approval_condition(definition.value) else { return };
    let annotation = definition.at("metadata").at("annotations").key(APPROVAL);
    match reason {
        _ if old.and_then(|old| api_approval_condition(old.value)).is_some_and(|(was, _)| was == reason) => {}
        "MissingAnnotation" => annotation.required(&message),
        "InvalidAnnotation" => annotation.invalid(&message),
        _ => {}
    }
}

/// Returns the reason and message of the `KubernetesAPIApprovalPolicyConformant` condition for a CRD in a protected
/// group.
pub fn api_approval_condition(definition: &Value) -> Option<(&'static str, String)> {
    const SEE: &str = "see https://github.com/kubernetes/enhancements/pull/1111";
    let group = definition.text("/spec/group");
    let is_protected = |domain: &str| group == domain || group.ends_with(&format!(".{domain}"));
    if !is_protected("k8s.io") && !is_protected("kubernetes.io") {
        return None;
    }
    let needed = format!("protected groups must have approval annotation {APPROVAL:?}");
    Some(match definition.annotation(APPROVAL).unwrap_or("") {
        "" => ("MissingAnnotation", format!("{needed}, {SEE}")),
        text if text.starts_with("unapproved") => ("UnapprovedAnnotation", format!("not approved: {}", quote(text))),
        text if text.starts_with("https://") || text.starts_with("http://") => {
            ("ApprovedAnnotation", format!("approved in {text}"))
        }
        _ => {
            ("InvalidAnnotation", format!("{needed} with either a URL or a reason starting with \"unapproved\", {SEE}"))
        }
    })
}

/// Whether a version's `openAPIV3Schema` is structural.
pub fn is_structural(schema: &Value) -> bool {
    let report = Report::default();
    structural::structural(report.root(schema));
    report.take().is_empty()
}

/// Returns the message of the `NonStructuralSchema` condition, which only CRDs from before `apiextensions.k8s.io/v1`
/// can have.
pub fn non_structural_message(definition: &Value) -> Option<String> {
    let report = Report::default();
    let spec = report.root(definition).at("spec");
    if spec.at("preserveUnknownFields").flag() {
        spec.at("preserveUnknownFields").invalid("must be false");
    }
    let schemas = spec.at("versions").items().map(|version| version.at("schema").at("openAPIV3Schema"));
    schemas.filter(|schema| schema.is_set()).for_each(structural::structural);
    let messages: Vec<String> =
        report.take().iter().map(|cause| format!("{}: {}", cause.field, cause.message)).collect();
    match messages.as_slice() {
        [] => None,
        [one] => Some(one.clone()),
        all => Some(format!("[{}]", all.join(", "))),
    }
}
