//! PersistentVolumeClaims that have no volume, or no usable data.

use std::sync::Arc;

use api_types::{
    ApiObject,
    core::{
        PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase, PersistentVolumeMode,
        PersistentVolumePhase, Pod,
    },
    meta::ObjectMeta,
    storage::{StorageClass, VolumeBindingMode},
};

use crate::{
    Finding, ObjectRef,
    events::{self, Events},
    overview,
    reader::{Lookup, Reader},
    stranded, text,
};

/// The reason of a claim that gets its volume once a pod is scheduled. It is no cause of that pod's problem.
pub const WAITING_FOR_POD: &str = "ClaimWaitsForPod";
const PENDING: &str = "ClaimPending";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const BETA_CLASS: &str = "volume.beta.kubernetes.io/storage-class";
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const MAKE_IT_FIT: &str = "Create a PersistentVolume that fits, or create the claim again so that it fits one.";
/// The number of free volumes whose differences from a claim are listed.
const VOLUMES_MAX: usize = 5;

pub async fn findings(reader: &mut Reader<'_>, claim: &PersistentVolumeClaim) -> Vec<Finding> {
    match claim.status.phase {
        PersistentVolumeClaimPhase::Bound => bound(reader, claim).await,
        PersistentVolumeClaimPhase::Lost => {
            let volume = &claim.spec.volume_name;
            let cause = format!("Its volume {volume} was deleted, or is bound to another claim.");
            let next = "Create the PersistentVolume again for the same storage, or replace the claim.";
            vec![Finding::new("ClaimLost", cause, next).at(ObjectRef::named::<PersistentVolume>("", volume))]
        }
        _ => {
            let mut finding = pending(reader, claim).await;
            if finding.reason == WAITING_FOR_POD {
                return vec![finding];
            }
            if claim.spec.volume_name.is_empty() {
                let volumes = reader.list::<PersistentVolume>("").await.unwrap_or_default();
                finding.details.extend(misfits(&volumes, claim).unwrap_or_default());
            }
            released(reader, claim).await.into_iter().chain([finding]).collect()
        }
    }
}

async fn bound(reader: &mut Reader<'_>, claim: &PersistentVolumeClaim) -> Vec<Finding> {
    let Lookup::Found(stored) = reader.get::<PersistentVolume>("", &claim.spec.volume_name).await else {
        return Vec::new();
    };
    let mut findings = stranded::findings(reader, &stored).await;
    // Nobody wants the data of a deleted claim back.
    findings.retain(|finding| finding.reason != stranded::STRANDED || !claim.is_deleted());
    findings.extend(without_data(reader, &stored, claim).await);
    findings
}

/// A replicated volume that lacks its second copy. That holds up no pod.
pub async fn degraded(reader: &mut Reader<'_>, claim: &PersistentVolumeClaim) -> Option<Finding> {
    let name = claim.spec.volume_name.non_empty()?;
    let Lookup::Found(stored) = reader.get::<PersistentVolume>("", name).await else { return None };
    let volume = local_volume::state::Volume::read(&stored).ok().filter(|volume| volume.is_replicated())?;
    let overview = overview::read(reader).await;
    let is_ready = |node: &str| overview.as_ref().is_none_or(|overview| overview.is_ready(node));
    let cause = format!(
        "The claim {} would not survive the loss of a machine: {}.",
        claim.name(),
        volume.degradation(is_ready)?
    );
    Some(Finding::new("VolumeDegraded", cause, volume.degradation_advice()))
}

/// An expansion that has failed. Its pods go on with the former size.
pub fn unexpanded(claim: &PersistentVolumeClaim) -> Option<Finding> {
    let conditions = &claim.status.conditions;
    let failed = ["ControllerResizeError", "NodeResizeError"].into_iter().find(|type_| conditions.is_true(*type_))?;
    let condition = conditions.find(failed)?;
    let size = claim.status.capacity.amount("storage");
    let request = claim.spec.resources.requests.amount("storage");
    let cause = format!("The claim {} could not grow from {size} to {request}.", claim.name());
    let next = "Fix that error, or request a smaller size that is still above the present one.";
    Some(Finding::new("ExpansionFailed", cause, next).with([condition.message.to_string()]))
}

/// A volume with which no pod can start, since its data is missing, has diverged, or may be newer elsewhere.
async fn without_data(
    reader: &mut Reader<'_>,
    stored: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> Option<Finding> {
    let volume = local_volume::state::Volume::read(stored).ok()?;
    let overview = if volume.is_replicated() { overview::read(reader).await } else { None };
    let problem = volume.obstacle(|node| overview.as_ref().is_none_or(|overview| overview.is_ready(node)))?;
    let cause = format!("No pod can start with the claim {}: {problem}.", claim.name());
    Some(Finding::new("ClaimWaitsForData", cause, "Run that on a server. `rudder volume list` shows all generations."))
}

/// The volume that the claim asks for, or that an earlier claim of its name had, if that is not free again.
async fn released(reader: &mut Reader<'_>, claim: &PersistentVolumeClaim) -> Option<Finding> {
    let volumes = reader.list::<PersistentVolume>("").await?;
    let volume = volumes.iter().find(|volume| {
        let earlier = volume.spec.claim_ref.as_ref();
        let was_ours = earlier.is_some_and(|it| it.namespace == claim.namespace() && it.name == claim.name());
        // The claim does not wait for a volume that was provisioned: it gets a new one.
        let is_wanted = was_ours && volume.annotation(PROVISIONED_BY).is_none();
        volume.status.phase == PersistentVolumePhase::Released && (is_wanted || claim.spec.volume_name == volume.name())
    })?;
    let this = ObjectRef::of(&**volume);
    let cause = format!("The volume {} is Released: it still belongs to a claim that was deleted.", this.name);
    let next = format!("To give its data to the new claim, remove spec.claimRef with {}.", this.kubectl("edit"));
    Some(Finding::new(PENDING, cause, next).at(this))
}

async fn pending(reader: &mut Reader<'_>, claim: &PersistentVolumeClaim) -> Finding {
    let events = Events::of(reader, &claim.metadata).await;
    let warnings: Vec<String> = events.warnings().into_iter().map(events::describe).collect();
    if let Some(volume) = claim.spec.volume_name.non_empty() {
        let this = ObjectRef::named::<PersistentVolume>("", volume);
        let next =
            format!("Compare the volume's size, class, access modes and claimRef: {}.", this.kubectl("describe"));
        let lookup = reader.get::<PersistentVolume>("", volume).await;
        let difference = if let Lookup::Found(found) = &lookup { difference(found, claim) } else { None };
        let cause = match lookup {
            Lookup::Missing => format!("The claim asks for the volume {volume}, which does not exist."),
            _ => format!("The claim asks for the volume {volume}, which is taken or does not fit."),
        };
        return Finding::new(PENDING, cause, next).with(difference).with(warnings).at(this);
    }
    let Some(name) = claim.spec.storage_class_name.as_deref().filter(|name| !name.is_empty()) else {
        let cause = "The claim has no storage class, and no free PersistentVolume fits it.";
        let next = "Create a volume for it, or create the claim again with a class.";
        return Finding::new(PENDING, cause, next);
    };
    let this = ObjectRef::named::<StorageClass>("", name);
    let lookup = reader.get::<StorageClass>("", name).await;
    if let Lookup::Found(class) = &lookup
        && let Some(finding) = without_provisioner(reader, claim, class).await
    {
        return finding.at(this);
    }
    let (waits_for_pod, provisioner) = match lookup {
        Lookup::Missing => {
            // Volumes that are made by hand need no StorageClass, only its name.
            let volumes = reader.list::<PersistentVolume>("").await.unwrap_or_default();
            if volumes.iter().any(|it| class_of(it) == name && it.annotation(PROVISIONED_BY).is_none()) {
                let cause = format!("No free PersistentVolume of the class {name} fits the claim.");
                return Finding::new(PENDING, cause, MAKE_IT_FIT);
            }
            let cause =
                format!("The storage class {name} does not exist, and no free PersistentVolume fits the claim.");
            let next = "Create the class, or create the claim again with one that `kubectl get storageclass` lists.";
            return Finding::new("MissingStorageClass", cause, next).at(this);
        }
        Lookup::Found(class) => (
            class.volume_binding_mode == Some(VolumeBindingMode::WaitForFirstConsumer),
            format!("The provisioner {}", class.provisioner),
        ),
        Lookup::Unknown => {
            (events.iter().any(|event| event.reason.starts_with("WaitFor")), "The provisioner".to_owned())
        }
    };
    if warnings.is_empty() && waits_for_pod && claim.annotation(SELECTED_NODE).is_none() {
        let cause = format!("The class {name} provides a volume only when a pod that uses the claim is scheduled.");
        return Finding::new(WAITING_FOR_POD, cause, "Create a pod that uses the claim.");
    }
    let (cause, next) = match warnings.is_empty() {
        true => ("has not created a volume for the claim", "Check that the provisioner runs, and read its log."),
        false => ("cannot create a volume for the claim", ""),
    };
    Finding::new(PENDING, format!("{provisioner} of the class {name} {cause}."), next)
        .with(warnings)
        .with([describe(claim)])
        .at(this)
}

/// A provisioner's message often says what it supports, but not what the claim wants.
fn describe(claim: &PersistentVolumeClaim) -> String {
    let age = text::age(claim.metadata.creation_timestamp);
    let spec = &claim.spec;
    let size = spec.resources.requests.amount("storage");
    let modes = text::list(spec.access_modes.iter());
    let block = if matches!(spec.volume_mode, Some(PersistentVolumeMode::Block)) { ", as a block device" } else { "" };
    format!("The claim is {age} old, and asks for {size} with {modes}{block}.")
}

/// A class without a provisioner has only the volumes that exist.
async fn without_provisioner(
    reader: &mut Reader<'_>,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
) -> Option<Finding> {
    if class.provisioner.as_str() != NO_PROVISIONER {
        return None;
    }
    let waits_for_pod = class.volume_binding_mode == Some(VolumeBindingMode::WaitForFirstConsumer);
    if waits_for_pod && users(reader, &claim.metadata).await.is_empty() {
        return None;
    }
    let volumes = reader.list::<PersistentVolume>("").await?;
    misfits(&volumes, claim)?;
    let cause = format!("The class {} has no provisioner, and no free volume that fits the claim.", class.name());
    Some(Finding::new(PENDING, cause, MAKE_IT_FIT))
}

/// Why each free volume does not fit. Returns `None` if one fits, or is reserved for the claim.
fn misfits(volumes: &[Arc<PersistentVolume>], claim: &PersistentVolumeClaim) -> Option<Vec<String>> {
    let selector = claim.spec.selector.as_ref().and_then(|it| it.to_selector().ok());
    let mut lines = Vec::new();
    let mut volumes = Vec::from_iter(volumes);
    volumes.sort_by_key(|volume| class_of(volume) != wanted_class(claim));
    for volume in volumes {
        if volume.is_deleted() {
            continue;
        }
        if let Some(holder) = &volume.spec.claim_ref {
            let is_released = volume.status.phase == PersistentVolumePhase::Released;
            if !is_released && holder.namespace == claim.namespace() && holder.name == claim.name() {
                return None;
            }
            let name = volume.name();
            let holder = format!("{}/{}", holder.namespace, holder.name);
            let which = if is_released { "deleted claim" } else { "claim" };
            if volume.status.phase != PersistentVolumePhase::Bound {
                lines.push(format!("The volume {name} is reserved for the {which} {holder} by its claimRef."));
            }
        } else if selector.as_ref().is_some_and(|selector| !volume.labels().matches(selector)) {
            lines.push(format!("The volume {} does not match the claim's selector.", volume.name()));
        } else {
            lines.push(difference(volume, claim)?);
        }
    }
    lines.truncate(VOLUMES_MAX);
    Some(lines)
}

fn class_of(volume: &PersistentVolume) -> &str {
    volume.annotation(BETA_CLASS).unwrap_or(volume.spec.storage_class_name.as_str())
}

fn wanted_class(claim: &PersistentVolumeClaim) -> &str {
    claim.annotation(BETA_CLASS).or(claim.spec.storage_class_name.as_deref()).unwrap_or_default()
}

/// The first property in which the volume is not what the claim asks for.
fn difference(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<String> {
    let offered = &volume.spec;
    let wanted = &claim.spec;
    let mode = |mode: &Option<PersistentVolumeMode>| match mode {
        Some(PersistentVolumeMode::Block) => "Block",
        _ => "Filesystem",
    };
    let size = offered.capacity.amount("storage");
    let request = wanted.resources.requests.amount("storage");
    let (has, asked) = if class_of(volume) != wanted_class(claim) {
        (format!("the storageClassName {:?}", class_of(volume)), format!("{:?}", wanted_class(claim)))
    } else if mode(&offered.volume_mode) != mode(&wanted.volume_mode) {
        (format!("the volumeMode {}", mode(&offered.volume_mode)), mode(&wanted.volume_mode).to_owned())
    } else if size < request {
        (format!("the capacity {size}"), request.to_string())
    } else if wanted.access_modes.iter().any(|it| !offered.access_modes.contains(it)) {
        let has = text::list(offered.access_modes.iter());
        (format!("the access modes {has}"), text::list(wanted.access_modes.iter()))
    } else {
        return None;
    };
    Some(format!("The volume {} has {has}, and the claim asks for {asked}.", volume.name()))
}

/// The names of the claims that a pod's volumes need.
pub fn names(pod: &Pod) -> Vec<String> {
    let names = pod.spec.volumes.iter().filter_map(|volume| match &volume.persistent_volume_claim {
        Some(source) => Some(source.claim_name.to_string()),
        None => volume.ephemeral.as_ref().map(|_| format!("{}-{}", pod.name(), volume.name)),
    });
    names.collect()
}

/// The pods that use a claim.
pub async fn users(reader: &mut Reader<'_>, claim: &ObjectMeta) -> Vec<Arc<Pod>> {
    let mut pods = reader.list::<Pod>(&claim.namespace).await.unwrap_or_default();
    pods.retain(|pod| names(pod).iter().any(|name| *name == claim.name));
    pods
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn each_free_volume_says_why_it_does_not_fit() {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}});
        let claim = json!({"metadata": {"namespace": "a", "name": "data"}, "spec": spec});
        let claim = PersistentVolumeClaim::from_json(&claim).unwrap();
        let with = |field: &str, value: serde_json::Value| {
            let mut spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"}});
            spec[field] = value;
            let volume = PersistentVolume::from_json(&json!({"metadata": {"name": "disk"}, "spec": spec})).unwrap();
            misfits(&[Arc::new(volume)], &claim).map(|lines| lines.concat())
        };
        let block = "The volume disk has the volumeMode Block, and the claim asks for Filesystem.";
        assert_eq!(with("volumeMode", json!("Block")).unwrap(), block);
        assert!(with("capacity", json!({"storage": "1Gi"})).unwrap().contains("the capacity"));
        assert!(with("accessModes", json!(["ReadOnlyMany"])).unwrap().contains("the access modes ReadOnlyMany"));
        assert!(with("storageClassName", json!("other")).unwrap().contains("the storageClassName \"other\""));
        assert!(with("claimRef", json!({"namespace": "b", "name": "data"})).unwrap().contains("the claim b/data"));
        assert_eq!(with("claimRef", json!({"namespace": "a", "name": "data"})), None);
        assert_eq!(with("volumeMode", json!("Filesystem")), None);
    }

    #[test]
    fn a_failed_expansion_is_reported_with_its_error() {
        let with = |type_: &str| {
            let condition = json!({"type": type_, "status": "True", "message": "resize2fs failed"});
            let status = json!({"capacity": {"storage": "1Gi"}, "conditions": [condition]});
            let spec = json!({"resources": {"requests": {"storage": "2Gi"}}});
            let claim = json!({"metadata": {"name": "data"}, "spec": spec, "status": status});
            unexpanded(&PersistentVolumeClaim::from_json(&claim).unwrap())
        };
        for type_ in ["NodeResizeError", "ControllerResizeError"] {
            let finding = with(type_).unwrap();
            assert_eq!(finding.cause, "The claim data could not grow from 1Gi to 2Gi.");
            assert_eq!(finding.details, ["resize2fs failed"]);
        }
        assert!(with("FileSystemResizePending").is_none());
    }

    #[test]
    fn a_pending_claim_shows_what_it_asks_for() {
        let spec = json!({"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "2Gi"}}});
        let claim = PersistentVolumeClaim::from_json(&json!({"spec": spec})).unwrap();
        assert!(describe(&claim).ends_with(" with ReadWriteMany."));
    }
}
