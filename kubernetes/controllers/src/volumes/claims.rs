//! What a claim needs next.

use std::sync::Arc;

use api_client::resource::{NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, SELECTED_NODE, class, local_path,
    matching::{best, is_for, mismatch},
    remover, write_status,
};
use crate::{Event, Plan, View, Write};

const PROVISIONER: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];

pub fn plan(claim: &Arc<Object>, view: &dyn View) -> Plan {
    let name = claim.text("/spec/volumeName");
    let volume = if name.is_empty() { None } else { view.get(&PERSISTENT_VOLUMES, "", name) };
    if claim.annotation(BIND_COMPLETED).is_some() {
        return bound(claim, volume.as_ref(), view);
    }
    if name.is_empty() {
        return unbound(claim, view);
    }
    let Some(volume) = volume else { return pending(claim, None) };
    if volume["spec"]["claimRef"].is_null() {
        return match mismatch(&volume, claim) {
            Some(reason) => {
                let text = format!("Cannot bind to requested volume {name:?}: {reason}");
                pending(claim, Some(Event::warning(claim, "VolumeMismatch", text)))
            }
            None => bind(claim, &volume, view),
        };
    }
    if is_for(&volume, claim) {
        return bind(claim, &volume, view);
    }
    let text = format!("volume {name:?} already bound to a different claim.");
    pending(claim, Some(Event::warning(claim, "FailedBinding", text)))
}

/// It had its volume once.
fn bound(claim: &Arc<Object>, volume: Option<&Arc<Object>>, view: &dyn View) -> Plan {
    let (reason, text) = match volume {
        Some(volume) => {
            let reference = &volume["spec"]["claimRef"];
            if reference.is_null() || reference["uid"] == claim.uid() {
                return bind(claim, volume, view);
            }
            ("ClaimMisbound", "Two claims are bound to the same volume, this one is bound incorrectly")
        }
        None if claim.text("/spec/volumeName").is_empty() => {
            ("ClaimLost", "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!")
        }
        None => ("ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!"),
    };
    if claim["status"]["phase"] == "Lost" {
        return Plan::none();
    }
    let status = json!({"phase": "Lost", "accessModes": null, "capacity": null});
    write_status(&PERSISTENT_VOLUME_CLAIMS, claim, status, true).done(Event::warning(claim, reason, text)).into()
}

fn unbound(claim: &Arc<Object>, view: &dyn View) -> Plan {
    let class = class::get(claim, view);
    let waits = class::waits_for_consumer(class.as_deref());
    if let Some(volume) = best(claim, view.list(&PERSISTENT_VOLUMES, ""), waits) {
        return bind(claim, &volume, view);
    }
    if class::is_open(claim)
        && let Some(default) = class::default(view)
    {
        let mut next = (**claim).clone();
        next["spec"]["storageClassName"] = default.name().into();
        return Write::update(&PERSISTENT_VOLUME_CLAIMS, next).into();
    }
    if waits && claim.annotation(SELECTED_NODE).is_none() {
        return pending(claim, Some(waiting(claim, view)));
    }
    match class {
        Some(class) => provision(claim, &class, view),
        None if !class::of(claim).is_empty() => {
            let text = format!("storageclass.storage.k8s.io {:?} not found", class::of(claim));
            pending(claim, Some(Event::warning(claim, "ProvisioningFailed", text)))
        }
        None => {
            let text = "no persistent volumes available for this claim and no storage class is set";
            pending(claim, Some(Event::normal(claim, "FailedBinding", text)))
        }
    }
}

fn waiting(claim: &Arc<Object>, view: &dyn View) -> Event {
    let uses = |pod: &&Arc<Object>| {
        pod.text("/spec/nodeName").is_empty()
            && pod
                .items("/spec/volumes")
                .iter()
                .any(|volume| volume["persistentVolumeClaim"]["claimName"] == claim.name())
    };
    let pods = view.list(&PODS, claim.namespace());
    let names: Vec<&str> = pods.iter().filter(uses).map(|pod| pod.name()).collect();
    match names[..] {
        [] => {
            let text = "waiting for first consumer to be created before binding";
            Event::normal(claim, "WaitForFirstConsumer", text)
        }
        [name] => Event::normal(claim, "WaitForPodScheduled", format!("waiting for pod {name} to be scheduled")),
        _ => {
            let text = format!("waiting for pods {} to be scheduled", names.join(","));
            Event::normal(claim, "WaitForPodScheduled", text)
        }
    }
}

fn provision(claim: &Arc<Object>, class: &Object, view: &dyn View) -> Plan {
    let provisioner = class.text("/provisioner");
    if provisioner == local_path::PROVISIONER {
        let volume = match claim.annotation(SELECTED_NODE).map(|name| (name, view.get(&NODES, "", name))) {
            None => Err("no node is chosen; use volumeBindingMode WaitForFirstConsumer".to_owned()),
            Some((name, None)) => return reschedule(claim, name),
            Some((_, Some(node))) => local_path::volume(claim, class, &node),
        };
        return match volume {
            Ok(volume) => {
                let text = format!("Successfully provisioned volume {} using {provisioner}", volume.name());
                let done = Event::normal(claim, "ProvisioningSucceeded", text);
                Write::create(&PERSISTENT_VOLUMES, volume).done(done).into()
            }
            Err(reason) => {
                let text = format!("Failed to provision volume with StorageClass {:?}: {reason}", class.name());
                pending(claim, Some(Event::warning(claim, "ProvisioningFailed", text)))
            }
        };
    }
    let text = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the system \
         administrator. If volume creation is delayed, please verify that the provisioner is running and correctly \
         registered."
    );
    let event = Event::normal(claim, "ExternalProvisioning", text);
    if PROVISIONER.iter().all(|name| claim.annotation(name) == Some(provisioner)) {
        return pending(claim, Some(event));
    }
    let mut next = (**claim).clone();
    PROVISIONER.iter().for_each(|name| next["metadata"]["annotations"][*name] = provisioner.into());
    let mut plan = Plan::from(Write::update(&PERSISTENT_VOLUME_CLAIMS, next));
    plan.events.push(event);
    plan
}

/// The chosen node is gone before it got the volume. Without the annotation the scheduler chooses again.
fn reschedule(claim: &Arc<Object>, node: &str) -> Plan {
    let mut next = (**claim).clone();
    if let Some(annotations) = next["metadata"]["annotations"].as_object_mut() {
        annotations.remove(SELECTED_NODE);
    }
    let event = Event::warning(claim, "ProvisioningFailed", format!("the selected node {node:?} does not exist"));
    Write::update(&PERSISTENT_VOLUME_CLAIMS, next).done(event).into()
}

/// Says once what the claim waits for; others tell when that may have changed.
fn pending(claim: &Arc<Object>, event: Option<Event>) -> Plan {
    let mut plan = Plan::none();
    plan.events.extend(event);
    if claim["status"]["phase"] != "Pending" {
        plan.write(write_status(&PERSISTENT_VOLUME_CLAIMS, claim, json!({"phase": "Pending"}), true));
    }
    plan
}

/// Four writes: the volume names the claim and says that it is bound, then the claim the same. Those that are done
/// already are left out.
fn bind(claim: &Arc<Object>, volume: &Arc<Object>, view: &dyn View) -> Plan {
    if claim["status"]["phase"] != "Bound" && remover::find(volume.name(), view).is_some() {
        let text = format!("waiting for the pod that removes the data of volume {:?} to stop", volume.name());
        return pending(claim, Some(Event::normal(claim, "FailedBinding", text)));
    }
    let mut plan = Plan::none();
    let mut bound = (**volume).clone();
    if volume["spec"]["claimRef"]["uid"] != claim.uid() {
        if !is_for(volume, claim) {
            bound["metadata"]["annotations"][BOUND_BY_CONTROLLER] = "yes".into();
        }
        bound["spec"]["claimRef"] = reference(claim);
        // Another claim may want it, too: only one of the two updates succeeds.
        plan.write(Write::update(&PERSISTENT_VOLUMES, bound.clone()));
    }
    if volume["status"]["phase"] != "Bound" {
        let status = json!({"phase": "Bound", "message": null, "reason": null});
        plan.write(write_status(&PERSISTENT_VOLUMES, &bound, status, plan.steps.is_empty()));
    }
    let mut owner = (**claim).clone();
    let is_named = claim["spec"]["volumeName"] == volume.name();
    if !is_named {
        owner["spec"]["volumeName"] = volume.name().into();
        owner["metadata"]["annotations"][BOUND_BY_CONTROLLER] = "yes".into();
    }
    let is_complete = is_named && claim.annotation(BIND_COMPLETED).is_some();
    if !is_complete {
        owner["metadata"]["annotations"][BIND_COMPLETED] = "yes".into();
        plan.write(Write::update(&PERSISTENT_VOLUME_CLAIMS, owner.clone()));
    }
    let mut status = json!({});
    if claim["status"]["phase"] != "Bound" {
        status["phase"] = "Bound".into();
        status["capacity"] = volume["spec"]["capacity"].clone();
        // Afterwards the driver's resizer keeps it.
        if claim["status"]["phase"] != "Lost" {
            status["currentVolumeAttributesClassName"] = volume["spec"]["volumeAttributesClassName"].clone();
        }
    }
    if claim["status"]["accessModes"] != volume["spec"]["accessModes"] {
        status["accessModes"] = volume["spec"]["accessModes"].clone();
    }
    if status != json!({}) {
        plan.write(write_status(&PERSISTENT_VOLUME_CLAIMS, &owner, status, is_complete));
    }
    plan
}

pub fn reference(claim: &Object) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "namespace": claim.namespace(),
        "name": claim.name(),
        "uid": claim.uid(),
        "resourceVersion": claim.resource_version(),
    })
}
