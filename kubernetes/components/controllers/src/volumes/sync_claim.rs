//! The next step for a PersistentVolumeClaim (upstream's `syncClaim`).

use std::sync::Arc;

use api_types::{
    ApiObject, List, Map, Quantity, Str,
    core::{Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase as Phase, PersistentVolumePhase},
    storage::{StorageClass, VolumeBindingMode},
};
use local_volume::image::Kind;

use super::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, SELECTED_NODE, claim_uid, class, k3s,
    local_path::{self, ProvisionError},
    matching::{check_satisfies, find_best_match, is_bound_to},
    pods_of_claim, references_claim, remover, with_phase,
};
use crate::runner::{Event, Plan, View, Write};

const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";
const PROVISIONER_ANNOTATIONS: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];

pub fn plan(claim: &PersistentVolumeClaim, provisions: bool, view: &View) -> Plan {
    let name = &claim.spec.volume_name;
    let volume = name.non_empty().and_then(|name| view.get::<PersistentVolume>("", name));
    if claim.annotation(BIND_COMPLETED).is_some() {
        return sync_bound(claim, volume.as_deref(), view);
    }
    if name.is_empty() {
        return sync_unbound(claim, provisions, view);
    }
    let Some(volume) = volume else { return pending(claim, None) };
    if volume.spec.claim_ref.is_none() {
        return match check_satisfies(&volume, claim) {
            Ok(()) => bind(claim, &volume, view),
            Err(mismatch) => {
                let message = format!("Cannot bind to requested volume {name:?}: {mismatch}");
                pending(claim, Some(Event::warning(claim, "VolumeMismatch", message)))
            }
        };
    }
    if is_bound_to(&volume, claim) {
        return bind(claim, &volume, view);
    }
    let message = format!("volume {name:?} already bound to a different claim.");
    pending(claim, Some(Event::warning(claim, "FailedBinding", message)))
}

/// For a claim whose binding was completed once.
fn sync_bound(claim: &PersistentVolumeClaim, volume: Option<&PersistentVolume>, view: &View) -> Plan {
    let (reason, message) = match volume {
        Some(volume) if volume.spec.claim_ref.as_ref().is_none_or(|reference| reference.uid == claim.uid()) => {
            return bind(claim, volume, view);
        }
        Some(_) => ("ClaimMisbound", "Two claims are bound to the same volume, this one is bound incorrectly"),
        None if claim.spec.volume_name.is_empty() => {
            ("ClaimLost", "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!")
        }
        None => ("ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!"),
    };
    if claim.status.phase == Phase::Lost {
        return Plan::none();
    }
    let mut lost = claim.clone();
    (lost.status.phase, lost.status.access_modes, lost.status.capacity) = (Phase::Lost, List::new(), Map::new());
    Write::update_status(lost).on_success(Event::warning(claim, reason, message)).into()
}

fn sync_unbound(claim: &PersistentVolumeClaim, provisions: bool, view: &View) -> Plan {
    let class_name = class::of_claim(claim);
    let class = view.get::<StorageClass>("", class_name);
    let delays_binding =
        class.as_ref().is_some_and(|class| class.volume_binding_mode == Some(VolumeBindingMode::WaitForFirstConsumer));
    if let Some(volume) = find_best_match(claim, candidates(claim, delays_binding, view), delays_binding) {
        return bind(claim, &volume, view);
    }
    if class::is_unset(claim)
        && let Some(default) = class::default(view)
    {
        let mut claim = claim.clone();
        claim.spec.storage_class_name = Some(default.metadata.name.clone());
        return Write::update(claim).into();
    }
    if delays_binding && claim.annotation(SELECTED_NODE).is_none() {
        return pending(claim, Some(delayed_binding_event(claim, view)));
    }
    match class {
        Some(_) if !provisions => {
            let message = "no persistent volumes available for this claim and dynamic provisioning is disabled";
            pending(claim, Some(Event::normal(claim, "FailedBinding", message)))
        }
        Some(class) if class.provisioner == local_path::PROVISIONER => provision_local_path(claim, &class, &[], view),
        // A server provisions images, and says why if it cannot.
        Some(class) if Kind::of_provisioner(&class.provisioner).is_some() => pending(claim, None),
        Some(class) if class.provisioner == k3s::PROVISIONER => provision_for_k3s(claim, &class, view),
        Some(class) => provision_externally(claim, &class.provisioner, ""),
        None if !class_name.is_empty() => {
            let message = format!("storageclass.storage.k8s.io {class_name:?} not found");
            pending(claim, Some(Event::warning(claim, "ProvisioningFailed", message)))
        }
        None => {
            let message = "no persistent volumes available for this claim and no storage class is set";
            pending(claim, Some(Event::normal(claim, "FailedBinding", message)))
        }
    }
}

/// The volumes that refer to the claim, and unless `only_pre_bound` the free ones of its class.
fn candidates(claim: &PersistentVolumeClaim, only_pre_bound: bool, view: &View) -> Vec<Arc<PersistentVolume>> {
    let mut volumes =
        view.by_index(volumes_by_claim_or_class, &format!("claim/{}/{}", claim.namespace(), claim.name()));
    if !only_pre_bound {
        volumes.extend(view.by_index(volumes_by_claim_or_class, &format!("class/{}", class::of_claim(claim))));
    }
    volumes
}

#[inline(never)]
fn volumes_by_claim_or_class(volume: &PersistentVolume) -> Vec<Str> {
    let value = match &volume.spec.claim_ref {
        Some(claim) => format!("claim/{}/{}", claim.namespace, claim.name),
        None => format!("class/{}", class::of_volume(volume)),
    };
    vec![value.into()]
}

fn delayed_binding_event(claim: &PersistentVolumeClaim, view: &View) -> Event {
    let pods = pods_of_claim(claim.namespace(), claim.name(), view);
    let unscheduled = pods.iter().filter(|pod| pod.spec.node_name.is_empty() && references_claim(pod, claim.name()));
    let names: Vec<&str> = unscheduled.map(|pod| pod.name()).collect();
    match names[..] {
        [] => Event::normal(claim, "WaitForFirstConsumer", "waiting for first consumer to be created before binding"),
        [name] => Event::normal(claim, "WaitForPodScheduled", format!("waiting for pod {name} to be scheduled")),
        _ => {
            let message = format!("waiting for pods {} to be scheduled", names.join(","));
            Event::normal(claim, "WaitForPodScheduled", message)
        }
    }
}

fn provision_for_k3s(claim: &PersistentVolumeClaim, class: &StorageClass, view: &View) -> Plan {
    if let Some(pod) = k3s::find_provisioner(view) {
        let hint = format!(" Its pod is {}/{}.", pod.namespace(), pod.name());
        return provision_externally(claim, k3s::PROVISIONER, &hint);
    }
    let (class, ignored) = k3s::translate(class);
    provision_local_path(claim, &class, &ignored, view)
}

/// `ignored` names the settings of the class that have no effect.
fn provision_local_path(claim: &PersistentVolumeClaim, class: &StorageClass, ignored: &[&str], view: &View) -> Plan {
    let volume = match claim.annotation(SELECTED_NODE).map(|name| (name, view.get::<Node>("", name))) {
        None => Err(ProvisionError::NoSelectedNode),
        Some((name, None)) => return reschedule(claim, name),
        Some((_, Some(node))) => local_path::provision(claim, class, &node),
    };
    match volume {
        Ok(volume) => {
            let provisioner = local_path::PROVISIONER;
            let message = format!("Successfully provisioned volume {} using {provisioner}", volume.name());
            let write = Write::create(volume).on_success(Event::normal(claim, "ProvisioningSucceeded", message));
            if ignored.is_empty() {
                return write.into();
            }
            let message = format!("{provisioner} ignores {} of StorageClass {:?}", ignored.join(", "), class.name());
            write.on_success(Event::warning(claim, "ParametersIgnored", message)).into()
        }
        Err(error) => {
            let message = format!("Failed to provision volume with StorageClass {:?}: {error}", class.name());
            pending(claim, Some(Event::warning(claim, "ProvisioningFailed", message)))
        }
    }
}

/// Sets the annotations that the external provisioner watches for. `hint` ends the event's message.
fn provision_externally(claim: &PersistentVolumeClaim, provisioner: &str, hint: &str) -> Plan {
    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the \
         system administrator. If volume creation is delayed, please verify that the provisioner is running and \
         correctly registered.{hint}"
    );
    let event = Event::normal(claim, "ExternalProvisioning", message);
    if PROVISIONER_ANNOTATIONS.iter().all(|name| claim.annotation(name) == Some(provisioner)) {
        return pending(claim, Some(event));
    }
    let mut claim = claim.clone();
    claim.metadata.annotations.extend(PROVISIONER_ANNOTATIONS.map(|name| (name, provisioner)));
    let mut plan = Plan::from(Write::update(claim));
    plan.events.push(event);
    plan
}

/// The selected node was deleted before provisioning. Without the annotation the scheduler selects another one.
fn reschedule(claim: &PersistentVolumeClaim, node: &str) -> Plan {
    let event = Event::warning(claim, "ProvisioningFailed", format!("the selected node {node:?} does not exist"));
    let mut claim = claim.clone();
    claim.metadata.annotations.remove(SELECTED_NODE);
    Write::update(claim).on_success(event).into()
}

/// The claim is not requeued: the watches report every change that could let it bind.
fn pending(claim: &PersistentVolumeClaim, event: Option<Event>) -> Plan {
    let mut plan = Plan::none();
    plan.events.extend(event);
    if claim.status.phase != Phase::Pending {
        let mut claim = claim.clone();
        claim.status.phase = Phase::Pending;
        plan.write(Write::update_status(claim));
    }
    plan
}

/// Writes the volume's `claimRef`, its phase, the claim's `volumeName` and its status, skipping what is already done.
///
/// A status update that follows an update of the same object has no resource version, since that has just changed.
fn bind(claim: &PersistentVolumeClaim, volume: &PersistentVolume, view: &View) -> Plan {
    if claim.status.phase != Phase::Bound && remover::find(volume.name(), view).is_some() {
        let message = format!("waiting for the pod that removes the data of volume {:?} to stop", volume.name());
        return pending(claim, Some(Event::normal(claim, "FailedBinding", message)));
    }
    let mut plan = Plan::none();
    bind_volume_to_claim(volume.clone(), claim, &mut plan);
    bind_claim_to_volume(claim.clone(), volume, &mut plan);
    plan
}

fn bind_volume_to_claim(mut volume: PersistentVolume, claim: &PersistentVolumeClaim, plan: &mut Plan) {
    if claim_uid(&volume) != claim.uid() {
        if !is_bound_to(&volume, claim) {
            volume.metadata.annotations.insert(BOUND_BY_CONTROLLER, "yes");
        }
        volume.spec.claim_ref = Some(claim.object_reference().into());
        // If two claims compete for the volume, the resource version lets only one of the updates succeed.
        plan.write(Write::update(volume.clone()));
        volume.metadata.resource_version = Str::default();
    }
    if volume.status.phase != PersistentVolumePhase::Bound {
        plan.write(Write::update_status(with_phase(&volume, PersistentVolumePhase::Bound, "")));
    }
}

fn bind_claim_to_volume(mut claim: PersistentVolumeClaim, volume: &PersistentVolume, plan: &mut Plan) {
    let names_volume = claim.spec.volume_name == volume.name();
    if !names_volume {
        claim.spec.volume_name = volume.metadata.name.clone();
        claim.metadata.annotations.insert(BOUND_BY_CONTROLLER, "yes");
    }
    if !names_volume || claim.annotation(BIND_COMPLETED).is_none() {
        claim.metadata.annotations.insert(BIND_COMPLETED, "yes");
        plan.write(Write::update(claim.clone()));
        claim.metadata.resource_version = Str::default();
    }
    let mut status = claim.status.clone();
    if status.phase != Phase::Bound {
        // After the first binding, the driver's resizer maintains this field.
        if status.phase != Phase::Lost {
            status.current_volume_attributes_class_name.clone_from(&volume.spec.volume_attributes_class_name);
        }
        status.phase = Phase::Bound;
        status.capacity = volume.spec.capacity.clone();
        // The driver has grown the volume, but no node has grown its file system yet.
        if let Some(size) = volume.annotation(PRE_RESIZE_CAPACITY).and_then(|size| size.parse::<Quantity>().ok()) {
            status.capacity.insert("storage", size);
        }
    }
    status.access_modes = volume.spec.access_modes.clone();
    if status != claim.status {
        plan.write(Write::update_status(PersistentVolumeClaim { status, ..claim }));
    }
}
