//! Resource strategies (upstream's `PrepareForCreate` and `PrepareForUpdate`), beyond what the resource table declares.

mod admission_objects;
mod autoscaler;
mod certificate_signing_request;
mod cluster_trust_bundle;
pub mod custom_resource_definition;
mod device_selectors;
mod device_taint_rule;
mod features;
mod gated_defaults;
mod job;
pub mod pod;
mod pod_certificate_request;
mod policy_params;
mod resource_claim;
pub mod service;
mod tls_secret;
mod validation;
mod volume;
mod x509;

use bytes::Bytes;
pub use features::drop_disabled;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
pub use validation::validate;

use super::WriteContext;
use crate::{
    api::{Status, paths},
    storage::{Outcome, Storage, Stored},
};

/// What a write allocates and releases in addition to its object: a Service's cluster IPs and node ports.
#[derive(Default)]
#[must_use]
pub struct Allocations(Option<service::Allocation>);

impl Allocations {
    /// Creates the object. `Lost(None)` means that another write took an allocated IP or port.
    pub async fn create(&self, storage: &Storage, key: &str, value: Bytes, ttl: i64) -> Result<Outcome, Status> {
        match &self.0 {
            Some(allocation) => Box::pin(allocation.write(None, Some(value))).await,
            None => storage.create(key, value, ttl).await,
        }
    }

    /// Updates the object. `Lost` with an unchanged `current` means that another write took an allocated IP or port.
    pub async fn replace(
        &self,
        storage: &Storage,
        current: &Stored,
        value: Bytes,
        ttl: i64,
    ) -> Result<Outcome, Status> {
        match &self.0 {
            Some(allocation) => Box::pin(allocation.write(Some(current), Some(value))).await,
            None => storage.replace(current, value, ttl).await,
        }
    }

    /// Releases what the stored object does not use, whether or not the write succeeded.
    pub async fn finish(self) {
        if let Some(allocation) = self.0 {
            allocation.finish().await;
        }
    }
}

/// `PrepareForCreate`: runs after mutating admission.
pub async fn create(call: &WriteContext<'_>, object: &mut Object) -> Result<Allocations, Status> {
    match (call.resource.group.as_ref(), call.resource.plural.as_ref()) {
        ("", "namespaces") => {
            set_name_label(object);
            paths::put(object, "status.phase", "Active".into());
            let mut finalizers = object.items("/spec/finalizers").to_vec();
            if !finalizers.contains(&json!("kubernetes")) {
                finalizers.push("kubernetes".into());
                paths::put(object, "spec.finalizers", finalizers.into());
            }
        }
        ("", "pods") => pod::create(object, call.notes),
        ("", "services") => return service::create(call, object).await.map(|allocation| Allocations(Some(allocation))),
        ("", "persistentvolumes") => volume::create(object),
        ("", "persistentvolumeclaims") => volume::claim(&call.registry.config, object, None),
        ("apiextensions.k8s.io", "customresourcedefinitions") => {
            custom_resource_definition::record_stored_version(object)
        }
        ("apps", "daemonsets") => {
            paths::put(object, TEMPLATE_GENERATION, template_generation(object).unwrap_or(1).max(1).to_string().into())
        }
        ("autoscaling", "horizontalpodautoscalers") => autoscaler::create(&call.registry.config, object),
        ("batch", "jobs") => job::create(object),
        ("certificates.k8s.io", "certificatesigningrequests") => certificate_signing_request::create(object, call.user),
        ("certificates.k8s.io", "podcertificaterequests") => pod_certificate_request::create(object),
        _ => {}
    }
    Ok(Allocations::default())
}

/// The annotation that holds a DaemonSet's `templateGeneration`, a field of an older API version.
const TEMPLATE_GENERATION: &str = "metadata.annotations.deprecated!daemonset!template!generation";

fn template_generation(set: &Object) -> Option<i64> {
    paths::at(set, TEMPLATE_GENERATION).and_then(Value::as_str)?.parse().ok()
}

/// `PrepareForUpdate`: runs after mutating admission.
pub async fn update(call: &WriteContext<'_>, old: &Object, new: &mut Object) -> Result<Allocations, Status> {
    if call.resource.custom.is_some() && call.subresource == "status" {
        // Only the status may change, whatever other top-level fields the custom resource has.
        let sent = std::mem::replace(new, old.clone());
        for path in ["status", "metadata.managedFields"] {
            paths::copy(&sent, new, path);
        }
        return Ok(Allocations::default());
    }
    match (call.resource.group.as_ref(), call.resource.plural.as_ref(), call.subresource) {
        ("", "namespaces", subresource) => {
            if subresource == "finalize" {
                let finalizers = new["spec"]["finalizers"].take();
                paths::copy(old, new, "spec");
                paths::put(new, "spec.finalizers", finalizers);
            } else {
                paths::copy(old, new, "spec.finalizers");
            }
            set_name_label(new);
        }
        ("", "pods", subresource) => pod::update(subresource, old, new),
        ("", "services", "") => {
            return service::update(call, old, new).await.map(|allocation| Allocations(Some(allocation)));
        }
        ("", "persistentvolumes", "status") => volume::status(old, new),
        ("", "persistentvolumeclaims", "") => volume::claim(&call.registry.config, new, Some(old)),
        ("apiextensions.k8s.io", "customresourcedefinitions", "") => {
            custom_resource_definition::record_stored_version(new)
        }
        ("apps", "daemonsets", _) => {
            let changed = old["spec"]["template"] != new["spec"]["template"];
            if let Some(count) = template_generation(old) {
                paths::put(new, TEMPLATE_GENERATION, count.saturating_add(changed.into()).to_string().into());
            }
        }
        ("autoscaling", "horizontalpodautoscalers", subresource) => {
            autoscaler::update(&call.registry.config, subresource, old, new)
        }
        ("certificates.k8s.io", "certificatesigningrequests", subresource) => {
            certificate_signing_request::update(subresource, old, new)
        }
        ("certificates.k8s.io", "podcertificaterequests", subresource) => {
            pod_certificate_request::update(subresource, old, new)
        }
        ("resource.k8s.io", "devicetaintrules", "") => device_taint_rule::update(old, new),
        ("resource.k8s.io", "resourceclaims", "status") => resource_claim::status(old, new),
        _ => {}
    }
    Ok(Allocations::default())
}

fn set_name_label(namespace: &mut Object) {
    let name = namespace.name().to_owned();
    let mut labels = namespace["metadata"]["labels"].take();
    if !labels.is_object() {
        labels = json!({});
    }
    labels["kubernetes.io/metadata.name"] = name.into();
    namespace["metadata"]["labels"] = labels;
}

/// Whether a terminating object without metadata finalizers may be removed. Namespaces also have spec finalizers.
pub fn may_remove(call: &WriteContext<'_>, object: &Object) -> bool {
    !call.resource.is("", "namespaces") || object.items("/spec/finalizers").is_empty()
}

/// Deletes `stored` and releases its allocations. `object` is its decoded form.
pub async fn remove(
    call: &WriteContext<'_>,
    storage: &Storage,
    stored: &Stored,
    object: &Object,
) -> Result<Outcome, Status> {
    if call.resource.is("", "services") {
        let freed = service::delete(call, object);
        let outcome = Box::pin(freed.write(Some(stored), None)).await;
        freed.finish().await;
        if matches!(outcome, Ok(Outcome::Done(_))) {
            call.release_size(stored.value.len());
            service::delete_endpoints(call.registry, object).await;
        }
        return outcome;
    }
    let outcome = storage.remove(stored).await?;
    if matches!(outcome, Outcome::Done(_)) {
        call.release_size(stored.value.len());
    }
    if call.resource.is("networking.k8s.io", "ipaddresses") {
        Box::pin(service::repair::address_deleted(call.registry, object)).await;
    }
    Ok(outcome)
}
