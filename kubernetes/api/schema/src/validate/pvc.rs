//! Validation of PersistentVolumeClaim.

use serde_json::Value;

use super::at::{At, quantity};
use super::{formats, internal, meta, resources};
use crate::ObjectExt;
use crate::go_format::quote;

const CLASS: &str = "volume.beta.kubernetes.io/storage-class";
pub const ACCESS_MODES: [&str; 4] = ["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];

/// Checks that are relaxed because the old claim already violates them.
#[derive(Clone, Copy, Default)]
struct Options {
    selector: meta::Options,
    any_data_source: bool,
}

impl Options {
    fn of(old: Option<&Value>) -> Options {
        let Some(old) = old else { return Options::default() };
        let has_group =
            |name: &str| old.pointer(&format!("/spec/{name}/apiGroup")).is_some_and(|group| !group.is_null());
        Options {
            selector: meta::Options { invalid_values: meta::has_invalid_values(old.pointer("/spec/selector")) },
            any_data_source: has_group("dataSource") || has_group("dataSourceRef"),
        }
    }
}

pub fn create(claim: At<'_>) {
    metadata_and_spec(claim, Options::default());
}

fn metadata_and_spec(claim: At<'_>, options: Options) {
    meta::create(claim.at("metadata"), true, formats::dns_subdomain);
    spec(claim.at("spec"), options);
}

/// Validates the claim template of an ephemeral volume.
pub fn template(at: At<'_>) {
    meta::template_metadata(at.at("metadata"));
    spec(at.at("spec"), Options::default());
}

/// Validates the spec of a StatefulSet's volume claim template.
pub fn spec_create(at: At<'_>) {
    spec(at, Options::default());
}

pub fn access_modes(at: At<'_>) {
    for mode in at.texts().filter(|mode| !ACCESS_MODES.contains(mode)) {
        at.unsupported_as(quote(mode), &ACCESS_MODES);
    }
    let has_other = at.texts().any(|mode| ACCESS_MODES[..3].contains(&mode));
    if has_other && at.texts().any(|mode| mode == "ReadWriteOncePod") {
        at.forbidden("may not use ReadWriteOncePod with other access modes");
    }
}

fn spec(at: At<'_>, options: Options) {
    if at.at("accessModes").is_empty() {
        at.at("accessModes").required("at least 1 access mode is required");
    }
    meta::label_selector(at.at("selector"), options.selector);
    access_modes(at.at("accessModes"));
    let size = at.at("resources").at("requests").at("storage");
    let rendered = at.at("resources").key("storage").with(size.value);
    if !size.is_set() {
        rendered.required("");
    } else {
        resources::positive(rendered);
    }
    at.at("storageClassName").check_format_if_set(formats::dns_subdomain);
    if at.at("volumeMode").is_set() {
        at.at("volumeMode").one_of(&["Block", "Filesystem"]);
    }
    let source = at.at("dataSource");
    let reference = at.at("dataSourceRef");
    for source in [source, reference].into_iter().filter(|source| source.is_set()) {
        data_source(source, options);
    }
    let namespace = reference.at("namespace");
    if !namespace.is_empty() {
        namespace.check_format(formats::dns_label);
        if source.is_set() {
            at.invalid_text("{}", "may not be specified when dataSourceRef.namespace is specified");
        }
    } else if source.is_set() && reference.is_set() {
        let is_same =
            ["apiGroup", "kind", "name"].into_iter().all(|name| source.at(name).value == reference.at(name).value);
        if !is_same {
            at.invalid_text("{}", "must match dataSourceRef");
        }
    }
    at.at("volumeAttributesClassName").check_format_if_set(formats::dns_subdomain);
}

fn data_source(at: At<'_>, options: Options) {
    at.require_all(&["name", "kind"]);
    let group = at.at("apiGroup");
    if group.is_empty() {
        if at.at("kind").text() != "PersistentVolumeClaim" {
            let kind = at.at("kind").text();
            at.invalid_as(kind, "must be 'PersistentVolumeClaim' when referencing the default apiGroup");
        }
    } else if !options.any_data_source {
        group.check_format(formats::dns_subdomain);
    }
}

pub fn update(claim: At<'_>, old: At<'_>) {
    meta::update(claim.at("metadata"), old.at("metadata"));
    metadata_and_spec(claim, Options::of(Some(old.value)));
    let new = claim.at("spec");
    let before = old.at("spec");
    let mut rest = new.value.clone();
    let mut kept = before.value.clone();
    let reset_field = super::pod::reset_field;
    // A claim from before Kubernetes 1.22 has only `dataSource`. Its first update copies that to `dataSourceRef`.
    if !before.at("dataSourceRef").is_set() && new.value["dataSourceRef"] == before.value["dataSource"] {
        reset_field(&mut kept, new.value, "dataSourceRef");
    }
    if before.at("volumeName").is_empty() {
        reset_field(&mut kept, new.value, "volumeName");
    }
    let class = |object: At<'_>| object.value.annotation(CLASS).map(str::to_owned);
    let old_class = class(old);
    let new_class = class(claim);
    let was = before.at("storageClassName");
    let is = new.at("storageClassName");
    let is_moved = old_class.is_some()
        && !was.is_set()
        && is.value.as_str() == old_class.as_deref()
        && (new_class.is_none() || new_class == old_class);
    if is_moved {
        reset_field(&mut rest, before.value, "storageClassName");
    } else {
        if old_class.clone().unwrap_or_default() != new_class.clone().unwrap_or_default() {
            let field_path = claim.at("metadata").at("annotations").at(CLASS);
            field_path.invalid_as(new_class.unwrap_or_default(), "field is immutable");
        }
        if is.is_set() && !was.is_set() && old_class.is_none_or(|class| class == is.text()) {
            reset_field(&mut rest, before.value, "storageClassName");
        }
    }
    let size = |spec: &Value| spec.pointer("/resources/requests/storage").cloned().unwrap_or_default();
    if claim.at("status").at("phase").text() == "Bound" {
        if let Some(requests) = rest.pointer_mut("/resources/requests") {
            requests["storage"] = size(before.value);
        }
        reset_field(&mut rest, before.value, "volumeAttributesClassName");
    }
    if rest != kept {
        let difference = internal::difference(&kept, &rest, "core/v1.PersistentVolumeClaimSpec");
        new.forbidden(&format!("spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims\n{difference}"));
    }
    let new_size = quantity(&size(new.value));
    let old_size = quantity(&size(before.value));
    let capacity = old.at("status").at("capacity").at("storage").quantity();
    if new_size < old_size && new_size <= capacity {
        let field_path = new.at("resources").at("requests").at("storage");
        field_path.forbidden("field can not be less than status.capacity");
    }
    new.at("volumeMode").under(claim, "volumeMode").immutable(before.at("volumeMode"));
    let attributes = new.at("volumeAttributesClassName");
    let is_changed = attributes.value != before.at("volumeAttributesClassName").value;
    if is_changed && old.at("status").at("currentVolumeAttributesClassName").is_set() && attributes.is_empty() {
        let what = if attributes.is_set() { "empty string" } else { "nil" };
        attributes.forbidden(&format!(
            "update to {what} is forbidden when status.currentVolumeAttributesClassName is not nil"
        ));
    }
}

pub fn status_update(claim: At<'_>, old: At<'_>) {
    meta::update(claim.at("metadata"), old.at("metadata"));
    let status = claim.at("status");
    status.at("capacity").entries().for_each(|(_, amount)| resources::basic_resource(amount));
    let key = |at: At<'_>, name: &str| {
        let before = at.count();
        for error in formats::qualified_name(name) {
            at.invalid_as(name, &error);
        }
        if at.count() == before && resources::is_native(name) && name != "storage" {
            at.unsupported_as(quote(name), &["storage"]);
        }
        at.count() == before
    };
    let statuses = status.at("allocatedResourceStatuses");
    for (name, value) in statuses.entries() {
        key(statuses, name);
        const STATES: [&str; 5] = [
            "ControllerResizeInProgress",
            "ControllerResizeInfeasible",
            "NodeResizeInProgress",
            "NodeResizeInfeasible",
            "NodeResizePending",
        ];
        if !STATES.contains(&value.text()) {
            statuses.unsupported_as(quote(name), &STATES);
        }
    }
    for (name, amount) in status.at("allocatedResources").entries() {
        if key(status.at("allocatedResources"), name) {
            resources::basic_resource(amount);
        }
    }
}
