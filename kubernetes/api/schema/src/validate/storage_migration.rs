//! Validation of StorageVersionMigration (`pkg/apis/storagemigration/validation`).

use super::at::At;
use super::{formats, internal, meta};
use crate::ObjectExt;

pub fn storage_migration(migration: At<'_>, old: Option<At<'_>>) {
    meta::create(migration.at("metadata"), false, formats::dns_subdomain);
    let resource = migration.at("spec").at("resource");
    let name = resource.at("resource");
    let group = resource.at("group");
    let errors = formats::dns1035_label(name.text());
    if name.is_empty() {
        name.required("resource is required to be set");
    } else if !errors.is_empty() {
        name.invalid(&errors.join(","));
    }
    let errors = formats::dns_subdomain(group.text());
    if !group.is_empty() && !errors.is_empty() {
        group.invalid(&errors.join(","));
    }
    if let Some(old) = old {
        meta::update(migration.at("metadata"), old.at("metadata"));
        let kind = "storagemigration.k8s.io/v1.StorageVersionMigrationSpec";
        internal::immutable(migration.at("spec"), old.at("spec"), kind);
    }
}

/// The checkpoint and the result of a migration are final.
pub fn status(migration: At<'_>, old: At<'_>) {
    meta::update(migration.at("metadata"), old.at("metadata"));
    let status = migration.at("status");
    let checkpoint = status.at("resourceVersion");
    let digits = checkpoint.text();
    if digits.starts_with('0') || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        checkpoint.invalid(&format!("resource version is not well formed: {digits}"));
    }
    let conditions = status.at("conditions");
    meta::conditions(conditions);
    let old_checkpoint = old.value.text("/status/resourceVersion");
    if !old_checkpoint.is_empty() && old_checkpoint != digits {
        checkpoint.invalid_as(digits, "field is immutable");
    }
    let holds = |type_: &str| migration.value.is_condition_true(type_);
    if holds("Succeeded") && holds("Failed") {
        conditions.invalid("Both success and failed conditions cannot be true at the same time");
    }
    for (type_, name) in [("Succeeded", "Success"), ("Failed", "Failed")] {
        if old.value.is_condition_true(type_) && !holds(type_) {
            conditions.invalid(&format!("{name} condition cannot be set to false once it is true"));
        }
    }
}
