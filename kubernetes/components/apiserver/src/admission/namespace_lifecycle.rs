//! The NamespaceLifecycle plugin: rejects creates in missing or terminating namespaces and protects system namespaces.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use schema::ObjectExt;

use super::cluster::Cluster;
use crate::api::{Attributes, Operation, Status};

const IMMORTAL: [&str; 3] = ["default", "kube-system", "kube-public"];
/// For this long after a delete request the namespace is read live, because the informer cache may be stale.
const LIVE_LOOKUP_TTL: Duration = Duration::from_secs(30);

/// Namespaces with a recent delete request.
#[derive(Default)]
pub struct Deleted(Mutex<HashMap<String, Instant>>);

impl Deleted {
    fn add(&self, name: &str) {
        let mut deleted = self.0.lock();
        deleted.retain(|_, since| since.elapsed() < LIVE_LOOKUP_TTL);
        deleted.insert(name.to_owned(), Instant::now());
    }

    fn has(&self, name: &str) -> bool {
        self.0.lock().get(name).is_some_and(|since| since.elapsed() < LIVE_LOOKUP_TTL)
    }
}

pub async fn check(cluster: &Cluster, deleted: &Deleted, attributes: &Attributes) -> Result<(), Status> {
    let operation = attributes.operation;
    let name = attributes.namespace.as_str();
    if attributes.group.is_empty() && attributes.resource == "namespaces" {
        if operation == Operation::Delete {
            if IMMORTAL.contains(&attributes.name.as_str()) {
                let why = "this namespace may not be deleted";
                return Err(Status::forbidden("", "namespaces", &attributes.name, why));
            }
            deleted.add(&attributes.name);
        }
        return Ok(());
    }
    let is_review = attributes.group == "authorization.k8s.io" && attributes.resource == "localsubjectaccessreviews";
    // An object that has outlived its namespace can be updated, or its finalizers could never be removed.
    if name.is_empty() || is_review || operation != Operation::Create {
        return Ok(());
    }
    let mut namespace = cluster.namespace(name).await?;
    let is_active = |phase: &str| phase != "Terminating";
    if deleted.has(name) && namespace.as_ref().is_some_and(|namespace| is_active(namespace.text("/status/phase"))) {
        namespace = cluster.get("", "namespaces", "", name).await?;
    }
    let namespace = namespace.ok_or_else(|| Status::not_found("", "namespaces", name))?;
    if is_active(namespace.text("/status/phase")) {
        return Ok(());
    }
    let why = format!("unable to create new content in namespace {name} because it is being terminated");
    let cause = format!("namespace {name} is being terminated");
    Err(attributes.forbidden(&why).cause("NamespaceTerminating", "metadata.namespace", &cause))
}
