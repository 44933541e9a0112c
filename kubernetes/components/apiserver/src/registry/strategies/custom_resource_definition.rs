//! The CustomResourceDefinition (CRD) strategy.

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use schema::{Object, ObjectExt};
use serde_json::Value;

use crate::{api::set_condition, catalog::custom::stored_version, transport::Peer};

pub const FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// The error message for a create request while the CRD is terminating.
pub const TERMINATING_MESSAGE: &str = "create not allowed while custom resource definition is terminating";

/// Adds the cleanup finalizer and the `Terminating` condition to a CRD that is being deleted.
pub fn mark_terminating(definition: &mut Object) {
    let mut finalizers = definition.items("/metadata/finalizers").to_vec();
    if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
        finalizers.push(FINALIZER.into());
        definition["metadata"]["finalizers"] = finalizers.into();
    }
    let message = "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";
    set_condition(&mut definition["status"], "Terminating", "True", "InstanceDeletionPending", message);
}

/// Adds the CRD's storage version to `status.storedVersions`.
pub fn record_stored_version(definition: &mut Object) {
    let Some(stored) = stored_version(definition).map(Value::from) else { return };
    let mut versions = definition.items("/status/storedVersions").to_vec();
    if !versions.contains(&stored) {
        versions.push(stored);
        definition["status"]["storedVersions"] = versions.into();
    }
}

/// Whether the conversion webhook's `caBundle` is absent or contains a valid certificate.
pub fn has_valid_ca_bundle(definition: &Object) -> bool {
    let authority = Peer::of_webhook(&definition["spec"]["conversion"]["webhook"]["clientConfig"]).ca;
    let is_certificate = |der: CertificateDer<'_>| x509_parser::parse_x509_certificate(&der).is_ok();
    authority.is_none_or(|pem| CertificateDer::pem_slice_iter(&pem).flatten().any(is_certificate))
}
