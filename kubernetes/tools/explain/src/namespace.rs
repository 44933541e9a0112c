//! What keeps a namespace that is being deleted from going away.

use api_client::Selection;
use api_types::{
    ApiObject, Condition as _,
    core::{Namespace, NamespaceConditionType},
};

use crate::{
    Finding, ObjectRef,
    deletion::{finalizers, terminating},
    explanation::through,
    kinds, pod,
    reader::Reader,
};

/// The number of objects of one kind that are examined in a namespace that is being deleted.
const OBJECTS_MAX: usize = 3;

pub async fn findings(reader: &mut Reader<'_>, namespace: &Namespace) -> Vec<Finding> {
    let mut findings = Vec::new();
    for condition in namespace.status.conditions.iter().filter(|it| it.is_true()).collect::<Vec<_>>() {
        let (cause, next) = match condition.type_ {
            NamespaceConditionType::NamespaceFinalizersRemaining => continue,
            NamespaceConditionType::NamespaceContentRemaining => {
                let held = remaining_objects(reader, namespace.name(), &condition.message).await;
                if !held.is_empty() {
                    findings.extend(held);
                    continue;
                }
                ("It still has objects.", "Ask about those that stay.")
            }
            NamespaceConditionType::NamespaceDeletionDiscoveryFailure => (
                "An API does not answer, so its objects in the namespace cannot be deleted.",
                "Repair or delete the APIService that `kubectl get apiservices` shows as not available.",
            ),
            _ => ("Its objects cannot be deleted.", ""),
        };
        findings.push(Finding::new("NamespaceContent", cause, next).with([&condition.message]));
    }
    for finalizer in namespace.spec.finalizers.iter().filter(|finalizer| **finalizer != "kubernetes") {
        let cause = format!("The finalizer {finalizer} in its spec keeps it from being deleted.");
        let next = "Check that the controller of this finalizer runs. Only the subresource `finalize` can remove it.";
        findings.push(Finding::new("Finalizer", cause, next));
    }
    findings.extend(finalizers(reader, &ObjectRef::of(namespace), &namespace.metadata).await);
    if findings.is_empty() { vec![terminating()] } else { findings }
}

/// `message` is the namespace controller's: `Some resources are remaining: pods. has 2 resource instances, …`.
async fn remaining_objects(reader: &mut Reader<'_>, namespace: &str, message: &str) -> Vec<Finding> {
    let entries = message.split_once(": ").unwrap_or_default().1.split(", ");
    let names: Vec<&str> = entries.filter_map(|entry| entry.split(' ').next()).collect();
    let mut findings = Vec::new();
    for name in names {
        if name == "pods." {
            let pods = reader.list(namespace).await.unwrap_or_default();
            findings.extend(pod::group::findings(reader, &pods).await);
            continue;
        }
        let Ok(resource) = kinds::resolve(reader.client, name).await else { continue };
        let listed = reader.client.list_metadata(&resource, &Selection::all().namespace(namespace)).await;
        let mut objects = reader.note(&format!("{} in {namespace}", resource.plural), listed).unwrap_or_default();
        objects.retain(|object| object.is_deleted() && !object.metadata.finalizers.is_empty());
        if objects.len() > OBJECTS_MAX {
            reader.not_checked.push(format!(
                "{} more {} with finalizers",
                objects.len() - OBJECTS_MAX,
                resource.plural
            ));
            objects.truncate(OBJECTS_MAX);
        }
        for object in &objects {
            let this = ObjectRef::new(&resource.kind, namespace, object.name());
            findings.extend(through(&this, finalizers(reader, &this, &object.metadata).await));
        }
    }
    findings
}
