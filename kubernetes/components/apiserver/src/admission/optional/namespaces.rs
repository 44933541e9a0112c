//! The NamespaceAutoProvision and PodTolerationRestriction plugins.

use std::sync::Arc;

use schema::{Object, ObjectExt, Toleration};
use serde_json::{Value, json};

use super::super::{
    cluster::Cluster,
    tolerations::{covers, merge},
};
use crate::api::{Attributes, Status};

const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/defaultTolerations";
const ALLOWED: &str = "scheduler.alpha.kubernetes.io/tolerationsWhitelist";

/// Creates the request's namespace if it does not exist.
pub async fn provision(cluster: &Cluster, attributes: &Attributes) -> Result<(), Status> {
    let name = &attributes.namespace;
    if !attributes.is_create() || attributes.dry_run || name.is_empty() || attributes.is("", "namespaces") {
        return Ok(());
    }
    if cluster.namespace(name).await?.is_some() {
        return Ok(());
    }
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
    match cluster.view.create("", "namespaces", namespace).await {
        Err(status) if !status.is_already_exists() => Err(attributes.forbidden(&status.message)),
        _ => Ok(()),
    }
}

pub async fn namespace(cluster: &Cluster, attributes: &Attributes) -> Result<Arc<Object>, Status> {
    let name = &attributes.namespace;
    cluster.namespace(name).await?.ok_or_else(|| Status::not_found("", "namespaces", name))
}

fn annotated_tolerations(namespace: &Object, annotation: &str) -> Result<Vec<Value>, Status> {
    match namespace.annotation(annotation) {
        None | Some("") => Ok(Vec::new()),
        Some(text) => serde_json::from_str(text).map_err(|error| Status::internal(&error.to_string())),
    }
}

/// Adds the namespace's default tolerations, and a memory-pressure toleration unless the pod is BestEffort.
pub async fn tolerate(cluster: &Cluster, attributes: &mut Attributes) -> Result<(), Status> {
    let mut more = match attributes.is_create() {
        true => annotated_tolerations(&*namespace(cluster, attributes).await?, TOLERATIONS)?,
        false => Vec::new(),
    };
    let pod = &attributes.object;
    let mut containers = pod.items("/spec/containers").iter().chain(pod.items("/spec/initContainers"));
    let has_cpu_or_memory = |container: &Value| {
        let of = |side: &str| container["resources"][side].as_object().into_iter().flatten();
        of("requests").chain(of("limits")).any(|(name, _)| name == "cpu" || name == "memory")
    };
    if containers.any(has_cpu_or_memory) {
        let key = "node.kubernetes.io/memory-pressure";
        more.push(json!({"key": key, "operator": "Exists", "effect": "NoSchedule"}));
    }
    if !more.is_empty() {
        let merged = merge(&[pod.items("/spec/tolerations"), more.as_slice()].concat());
        attributes.object["spec"]["tolerations"] = merged.into();
    }
    Ok(())
}

pub async fn check_tolerations(cluster: &Cluster, attributes: &Attributes) -> Result<(), Status> {
    let allowed = annotated_tolerations(&*namespace(cluster, attributes).await?, ALLOWED)?;
    let allowed: Vec<Toleration> = allowed.iter().map(Toleration::from_object).collect();
    let is_allowed = |one: &Toleration| allowed.iter().any(|wide| covers(wide, one));
    if allowed.is_empty() || Toleration::of_pod(&attributes.object).iter().all(is_allowed) {
        return Ok(());
    }
    Err(Status::internal(
        "pod tolerations (possibly merged with namespace default tolerations) conflict with its namespace whitelist",
    ))
}
