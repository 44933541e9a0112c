//! Objects that are being deleted and are still there.

use api_client::Selection;
use api_types::{
    ApiObject, Condition as _,
    core::{Namespace, NamespaceConditionType},
    meta::ObjectMeta,
};

use crate::{Finding, ObjectRef, claim, explanation::through, kinds, pod, reader::Reader, text};

/// The number of objects of one kind that are examined in a namespace that is being deleted.
const OBJECTS_MAX: usize = 3;

/// One finding for each finalizer. An object without any is about to go away.
pub async fn findings(reader: &mut Reader<'_>, this: &ObjectRef, metadata: &ObjectMeta) -> Vec<Finding> {
    let findings = finalizers(reader, this, metadata).await;
    if findings.is_empty() { vec![terminating()] } else { findings }
}

pub fn terminating() -> Finding {
    Finding::new("Terminating", "It is being deleted, and nothing is known to hold it up.", "Wait, and ask again.")
}

pub async fn finalizers(reader: &mut Reader<'_>, this: &ObjectRef, metadata: &ObjectMeta) -> Vec<Finding> {
    let mut findings = Vec::new();
    for finalizer in &metadata.finalizers {
        let mut details = vec![format!("Its deletion began {} ago.", text::age(metadata.deletion_timestamp))];
        let next = match finalizer.as_str() {
            "kubernetes.io/pvc-protection" => {
                let users = claim::users(reader, metadata).await;
                details.extend(
                    (!users.is_empty()).then(|| format!("Used by: {}", text::list(users.iter().map(|it| it.name())))),
                );
                "Delete the pods that use the claim, also those that have finished.".to_owned()
            }
            "kubernetes.io/pv-protection" => "Delete the claim that the volume is bound to.".to_owned(),
            "foregroundDeletion" => "It waits for the objects that it owns to go away. Ask about those.".to_owned(),
            "customresourcecleanup.apiextensions.k8s.io" => {
                "It waits for the custom resources of this kind to go away. Ask about those.".to_owned()
            }
            _ => format!(
                "Check that the controller of this finalizer runs. If it is gone for good, remove the finalizer with \
                 {}; what it should have cleaned up then stays.",
                this.kubectl("edit")
            ),
        };
        let cause = format!("The finalizer {finalizer} keeps it from being deleted.");
        findings.push(Finding::new("Finalizer", cause, next).with(details));
    }
    findings
}

pub async fn namespace(reader: &mut Reader<'_>, namespace: &Namespace) -> Vec<Finding> {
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
            _ => ("Its objects cannot be deleted.", "Correct what the message names."),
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
