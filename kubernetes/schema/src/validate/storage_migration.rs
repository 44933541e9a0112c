//! Validation of StorageVersionMigration (`pkg/apis/storagemigration/validation`).

use super::at::At;
use super::{formats, internal, meta};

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
