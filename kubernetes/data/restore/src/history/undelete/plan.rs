//! Chooses the objects that come back with a deleted one, orders them, and removes what the cluster assigns.

use std::collections::HashSet;

use anyhow::{bail, ensure};
use backup::stored::{built_in, group_version};
use local_volume::state::{self, Check, token};
use schema::{Object, ObjectExt as _};

use super::workloads;
use crate::history::volumes::is_remover;

/// Holds the uid that an object had, so that a repeated command and the object's dependents recognize it.
pub const FORMER_UID: &str = "rudder.io/undeleted-uid";
const RECREATED: &str = "a controller makes it again";

pub struct Step {
    /// As it was stored.
    pub object: Object,
    /// Why it is not created.
    pub skipped: Option<&'static str>,
}

/// The kind of a built-in object. A custom resource may have the same kind in another group, and has none here.
pub fn kind(object: &Object) -> &'static str {
    built_in(object).map_or("", |info| info.kind)
}

/// The first step is `root` if it is a namespace or a definition, which the others need.
pub fn steps(root: Object, mut others: Vec<Object>) -> anyhow::Result<Vec<Step>> {
    // A StatefulSet that is scaled down hands its claims to their pods, and nothing replaces their data.
    let is_replaced = is_made_by_controller(&root) && kind(&root) != "PersistentVolumeClaim";
    if let Some(owner) = root.controller().filter(|_| is_replaced) {
        let owner = format!("{}/{}", owner.text("/kind").to_ascii_lowercase(), owner.text("/name"));
        bail!("{} was made by {owner}, which replaces it by itself; undelete that if it is gone", root.name());
    }
    // The new request would be the administrator's, and so be approved whoever made the first.
    ensure!(kind(&root) != "CertificateSigningRequest", "a certificate request is not brought back: make a new one");
    ensure!(kind(&root) != "Pod" || !is_remover(&root), "this pod deletes a volume's data, and is not brought back");
    let is_content = |object: &Object| match kind(&root) {
        "Namespace" => object.namespace() == root.name(),
        "CustomResourceDefinition" => {
            group_version(object).0 == root.text("/spec/group") && object["kind"] == root["spec"]["names"]["kind"]
        }
        _ => false,
    };
    // The garbage collector has deleted whatever the deleted objects owned.
    let mut chosen = Vec::new();
    let mut uids = HashSet::from([root.uid().to_owned()]);
    loop {
        let is_owned = |object: &Object| {
            object.items("/metadata/ownerReferences").iter().any(|owner| uids.contains(owner.text("/uid")))
        };
        let found: Vec<Object> = others.extract_if(.., |object| is_content(object) || is_owned(object)).collect();
        if found.is_empty() {
            break;
        }
        uids.extend(found.iter().map(|object| object.uid().to_owned()));
        chosen.extend(found);
    }
    let mut steps: Vec<Step> =
        chosen.iter().map(|object| Step { object: object.clone(), skipped: skip(object, &chosen) }).collect();
    steps.insert(0, Step { object: root, skipped: None });
    add_claims(&mut steps, others);
    steps.sort_by_key(|step| rank(&step.object));
    Ok(steps)
}

/// A workload needs its claims, though it rarely owns them. Without one, a StatefulSet starts on a new, empty volume.
/// That includes a claim whose deletion had begun and waited for the pods, as after `kubectl delete -f`.
fn add_claims(steps: &mut Vec<Step>, others: Vec<Object>) {
    // An operator's pods are made again, and nothing else names their claims.
    let will_run =
        |step: &&Step| step.skipped.is_none() || (kind(&step.object) == "Pod" && step.skipped == Some(RECREATED));
    let users: Vec<Object> =
        steps.iter().filter(will_run).map(|step| &step.object).filter(|object| rank(object) == 3).cloned().collect();
    let is_used = |claim: &Object| {
        kind(claim) == "PersistentVolumeClaim"
            && !is_made_by_controller(claim)
            && users.iter().any(|user| user.namespace() == claim.namespace() && workloads::uses(user, claim.name()))
    };
    for step in steps.iter_mut().filter(|step| is_used(&step.object)) {
        step.skipped = None;
    }
    steps.extend(others.into_iter().filter(is_used).map(|object| Step { object, skipped: None }));
}

/// What an operator owns does come back: it may hold generated passwords, or data.
fn is_made_by_controller(object: &Object) -> bool {
    let Some(owner) = object.controller() else { return false };
    match kind(object) {
        "Pod" | "ControllerRevision" | "EndpointSlice" => true,
        "ReplicaSet" | "Job" => !kind(owner).is_empty(),
        "PersistentVolumeClaim" => kind(owner) == "Pod",
        _ => false,
    }
}

fn skip(object: &Object, all: &[Object]) -> Option<&'static str> {
    let has_selector = |service: &Object| {
        kind(service) == "Service"
            && service.name() == object.name()
            && service.map("/spec/selector").is_some_and(|labels| !labels.is_empty())
    };
    match kind(object) {
        _ if is_made_by_controller(object) => Some(RECREATED),
        "Pod" if is_remover(object) => Some("it would delete a volume's data"),
        _ if object.is_deleted() => Some("it was being deleted already"),
        "Endpoints" if all.iter().any(has_selector) => Some(RECREATED),
        "ConfigMap" if object.name() == "kube-root-ca.crt" => Some(RECREATED),
        "Secret" if object["type"] == "bootstrap.kubernetes.io/token" => Some("a join token may have been revoked"),
        "Lease" => Some("its holder makes it again"),
        "Job" if object.is_condition_true("Complete") || object.is_condition_true("Failed") => Some("it had finished"),
        "Pod" if ["Succeeded", "Failed"].contains(&object.text("/status/phase")) => Some("it had finished"),
        _ => None,
    }
}

/// Workloads come after all that their pods use, and operators' resources after all that an operator would make anew.
fn rank(object: &Object) -> u8 {
    match kind(object) {
        "Namespace" | "CustomResourceDefinition" => 0,
        "ServiceAccount" => 1,
        "Pod"
        | "Deployment"
        | "StatefulSet"
        | "DaemonSet"
        | "ReplicaSet"
        | "ReplicationController"
        | "Job"
        | "CronJob" => 3,
        "" => 4,
        // A quota refuses everything until its controller has counted.
        "ResourceQuota" => 5,
        _ => 2,
    }
}

pub fn remove(object: &mut Object, parent: &str, names: &[&str]) {
    if let Some(fields) = object.pointer_mut(parent).and_then(Object::as_object_mut) {
        fields.retain(|name, _| !names.contains(&name.as_str()));
    }
}

/// The object to create. Its owners are added when they exist again.
pub fn manifest(stored: &Object) -> Object {
    let mut object = stored.clone();
    let assigned = ["uid", "resourceVersion", "generation", "creationTimestamp", "ownerReferences"];
    remove(&mut object, "/metadata", &assigned);
    remove(&mut object, "/metadata", &["deletionTimestamp", "deletionGracePeriodSeconds"]);
    // A custom resource without a status subresource keeps its status.
    if !kind(stored).is_empty() {
        remove(&mut object, "", &["status"]);
    }
    if let Some(finalizers) = object.pointer_mut("/metadata/finalizers").and_then(Object::as_array_mut) {
        finalizers.retain(|name| name != "foregroundDeletion" && name != "orphan");
    }
    object["metadata"]["annotations"][FORMER_UID] = stored.uid().into();
    match kind(stored) {
        "Pod" => remove(&mut object, "/spec", &["nodeName", "ephemeralContainers"]),
        // The generated selector contains the uid.
        "Job" if !stored.flag("/spec/manualSelector") => {
            remove(&mut object, "/spec", &["selector"]);
            for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
                remove(&mut object, labels, &["controller-uid", "batch.kubernetes.io/controller-uid"]);
            }
        }
        // The token names the service account's uid, so a new one is issued.
        "Secret" if stored["type"] == "kubernetes.io/service-account-token" => {
            remove(&mut object, "/metadata/annotations", &["kubernetes.io/service-account.uid"]);
            remove(&mut object, "/data", &["token"]);
        }
        // With the uid of a deleted claim the volume would be released, and its data deleted.
        "PersistentVolume" => {
            remove(&mut object, "/spec/claimRef", &["uid", "resourceVersion"]);
            state::edit(&mut object, |volume| volume.rewind(Check { id: token(), ..Check::default() }));
        }
        _ => {}
    }
    object
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(api_version: &str, kind: &str, name: &str, owner: Option<&Object>) -> Object {
        let owners: Vec<Object> = owner.iter().map(|owner| json!({"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": owner.name(), "uid": owner.uid(), "controller": true})).collect();
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name, "namespace": "shop", "uid": name, "ownerReferences": owners}})
    }

    #[test]
    fn dependents_come_back_before_their_owner_unless_a_controller_makes_them() {
        let database = object("example.com/v1", "Database", "database", None);
        let set = object("apps/v1", "StatefulSet", "set", Some(&database));
        let pod = object("v1", "Pod", "pod", Some(&set));
        let others = vec![
            pod.clone(),
            object("v1", "PersistentVolumeClaim", "claim", Some(&set)),
            set,
            object("v1", "Secret", "password", Some(&database)),
            object("v1", "Secret", "unrelated", None),
        ];
        let steps = steps(database, others).unwrap();
        let created: Vec<&str> =
            steps.iter().filter(|step| step.skipped.is_none()).map(|step| step.object.name()).collect();
        assert_eq!(created, ["password", "claim", "set", "database"]);
        assert!(super::steps(pod, Vec::new()).err().unwrap().to_string().contains("statefulset/set"));
    }

    #[test]
    fn a_workload_comes_back_after_its_claims_even_if_their_deletion_had_begun() {
        let mut set = object("apps/v1", "StatefulSet", "db", None);
        set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}}]);
        let mut claims =
            ["data-db-0", "data-db-1", "other"].map(|name| object("v1", "PersistentVolumeClaim", name, None));
        for claim in &mut claims[1..] {
            claim["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        }
        let created = |root: Object, others: Vec<Object>| -> Vec<String> {
            let steps = steps(root, others).unwrap().into_iter().filter(|step| step.skipped.is_none());
            steps.map(|step| step.object.name().to_owned()).collect()
        };
        assert_eq!(created(set.clone(), claims.to_vec()), ["data-db-0", "data-db-1", "db"]);
        let content = claims.into_iter().chain([set]).collect();
        assert_eq!(created(object("v1", "Namespace", "shop", None), content), ["shop", "data-db-0", "data-db-1", "db"]);
    }

    #[test]
    fn a_namespace_does_not_bring_back_a_join_token() {
        let mut token = object("v1", "Secret", "bootstrap-token-abcdef", None);
        token["type"] = "bootstrap.kubernetes.io/token".into();
        let steps = steps(object("v1", "Namespace", "shop", None), vec![token]).unwrap();
        assert_eq!(steps.iter().map(|step| step.skipped.is_some()).collect::<Vec<_>>(), [false, true]);
    }

    #[test]
    fn a_volume_does_not_bring_back_its_remover() {
        let volume = object("v1", "PersistentVolume", "v", None);
        let mut remover = object("v1", "Pod", "remove-v", Some(&volume));
        remover["metadata"]["namespace"] = "kube-system".into();
        remover["metadata"]["ownerReferences"][0]["controller"] = false.into();
        assert!(steps(remover.clone(), Vec::new()).is_err());
        let steps = steps(volume, vec![remover]).unwrap();
        assert_eq!(steps.iter().map(|step| step.skipped.is_some()).collect::<Vec<_>>(), [false, true]);
    }

    #[test]
    fn a_job_loses_the_selector_with_its_old_uid() {
        let mut job = object("batch/v1", "Job", "job", None);
        let labels = json!({"batch.kubernetes.io/controller-uid": "job", "app": "a"});
        job["spec"] = json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}}});
        assert_eq!(manifest(&job)["spec"], json!({"template": {"metadata": {"labels": {"app": "a"}}}}));
    }
}
