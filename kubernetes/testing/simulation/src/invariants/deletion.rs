//! Nothing that is still wanted is deleted: each controller that deletes needs its reason.

use std::{sync::Arc, time::Duration};

use anyhow::{Result, bail, ensure};
use schema::{Object, ObjectExt, time};

use super::History;
use crate::{
    actors::{Author, MANAGER, SCHEDULER, USER},
    host,
    objects::{Change, Objects, is_terminal},
};

const NODE_TAINT_PREFIX: &str = "node.kubernetes.io/";

pub fn check(change: &Change, author: &Author, objects: &Objects, history: &History) -> Result<()> {
    let object = change.old.as_deref().unwrap_or(change.object());
    if change.resource == "pods" {
        check_pod_write(change, author, objects, history)?;
    }
    if !change.begins_deletion() {
        return Ok(());
    }
    match (&*author.name, &*change.resource) {
        (USER | "apiserver" | "several", _) => {}
        ("generic-garbage-collector", _) => {
            let references = object.items("/metadata/ownerReferences");
            ensure!(!references.is_empty(), "it has no owner");
            for owner in references.iter().filter_map(|reference| objects.owner(object, reference)) {
                let is_waiting = owner.items("/metadata/finalizers").iter().any(|name| name == "foregroundDeletion");
                ensure!(owner.is_deleted() && is_waiting, "its owner {} exists", owner.name());
            }
        }
        ("namespace-controller", _) => {
            let is_own = |namespace: &&Arc<Object>| {
                history.created_in.get(object.uid()).is_some_and(|uid| uid == namespace.uid())
            };
            let namespace = objects.get("namespaces", "", object.namespace()).filter(is_own);
            ensure!(namespace.is_none_or(|namespace| namespace.is_deleted()), "its namespace is not being deleted");
        }
        ("persistent-volume-binder", "persistentvolumes") => check_reclaim(object, objects)?,
        ("node-controller", "pods") => check_taint_eviction(object, history)?,
        (SCHEDULER, "pods") => {
            let outranks = |other: &Object| other.int("/spec/priority") > object.int("/spec/priority");
            ensure!(objects.all("pods").any(|other| outranks(other)), "no pod has a higher priority");
        }
        ("ttl-after-finished-controller", "jobs") => {
            let end = object.condition("Complete").or(object.condition("Failed"));
            let Some(end) = end.and_then(|end| time::parse(end.text("/lastTransitionTime"))) else {
                bail!("it has not finished");
            };
            let age = (time::now() - end).whole_seconds();
            ensure!(object.int("/spec/ttlSecondsAfterFinished").is_some_and(|ttl| age >= ttl), "it ended {age} s ago");
        }
        // Their scenes check the moment of these deletions.
        ("device-taint-eviction-controller" | "pod-garbage-collector", "pods")
        | (MANAGER | "token-cleaner" | "legacy-service-account-token-cleaner", "secrets")
        | ("certificate-controller", "certificatesigningrequests")
        | ("podcertificaterequestcleaner", "podcertificaterequests")
        | ("kube-apiserver-serving-clustertrustbundle-publisher", "clustertrustbundles")
        | ("attachdetach-controller", "volumeattachments")
        | ("endpoint-controller", "endpoints") => {}
        (_, "persistentvolumeclaims" | "persistentvolumes") => bail!("it holds data"),
        _ => ensure!(!object.items("/metadata/ownerReferences").is_empty(), "no controller owns it"),
    }
    Ok(())
}

fn check_reclaim(volume: &Object, objects: &Objects) -> Result<()> {
    ensure!(volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete", "volume {} is retained", volume.name());
    let mut claims = objects.all("persistentvolumeclaims");
    let is_claimed = claims.any(|claim| claim.uid() == volume.text("/spec/claimRef/uid"));
    ensure!(!is_claimed, "the claim of volume {} exists", volume.name());
    Ok(())
}

fn check_pod_write(change: &Change, author: &Author, objects: &Objects, history: &History) -> Result<()> {
    let pod = change.object();
    let node = change.object().text("/spec/nodeName");
    match (&*author.name, &change.old) {
        // This pod removes the data of a local-path volume.
        ("persistent-volume-binder", None) => {
            let owners = pod.items("/metadata/ownerReferences").iter();
            owners.filter_map(|owner| objects.owner(pod, owner)).try_for_each(|volume| check_reclaim(volume, objects))
        }
        // A write by name alone could hit the successor of a StatefulSet's pod, on another node.
        ("node-controller" | "pod-garbage-collector", Some(old)) if !node.is_empty() && !is_terminal(old) => {
            let was_tainted = history.tainted_at.keys().any(|(tainted, _)| tainted == node);
            ensure!(was_tainted || history.troubled_nodes.contains(node), "its node {node} has always been healthy");
            Ok(())
        }
        _ => Ok(()),
    }
}

fn check_taint_eviction(pod: &Object, history: &History) -> Result<()> {
    let taints = history.tainted_at.iter().filter(|((node, _), _)| node == pod.text("/spec/nodeName"));
    let mut ends = taints.filter_map(|((_, key), since)| {
        let covers = |toleration: &&Object| {
            let own = toleration.text("/key");
            let effect = toleration.text("/effect");
            // The time of a node that is not ready runs on when it becomes unreachable.
            let is_key = own.is_empty()
                || own == key
                || own.starts_with(NODE_TAINT_PREFIX) && key.starts_with(NODE_TAINT_PREFIX);
            is_key && effect != "NoSchedule"
        };
        let tolerations = pod.items("/spec/tolerations").iter().filter(covers);
        let seconds = tolerations.map(|toleration| toleration.int("/tolerationSeconds").unwrap_or(i64::MAX)).min();
        Duration::from_secs(seconds.unwrap_or(0).unsigned_abs()).checked_add(*since)
    });
    let node = pod.text("/spec/nodeName");
    let is_replaceable = pod.controller().is_some_and(|owner| owner["kind"] == "ReplicaSet")
        && pod.items("/spec/volumes").iter().all(|volume| volume.get("persistentVolumeClaim").is_none())
        && pod.items("/spec/tolerations").iter().all(|toleration| toleration["tolerationSeconds"] == 300);
    let is_due = |end| end <= host::elapsed() || is_replaceable && history.powered_off.contains(node);
    ensure!(ends.any(is_due), "it still tolerates the taints of its node");
    Ok(())
}
