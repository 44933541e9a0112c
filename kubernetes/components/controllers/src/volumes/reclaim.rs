//! Applies the reclaim policy to a volume whose claim is gone (upstream's `reclaimVolume`).

use api_types::{
    ApiObject,
    core::{Node, PersistentVolume, PersistentVolumePhase as Phase, PersistentVolumeReclaimPolicy as Policy, PodPhase},
};
use local_volume::state;
use time::{Duration, OffsetDateTime};

use super::{PROVISIONED_BY, VolumeOptions, finalizers, local_path, remover, with_phase};
use crate::{
    objects::status::until,
    runner::{Event, Plan, Planned, View, Write},
};

/// The time from the creation of a remover that failed to the next one.
const RETRY_INTERVAL: Duration = Duration::seconds(60);
const FAILED_DELETE: &str = "VolumeFailedDelete";

pub fn plan(volume: &PersistentVolume, options: VolumeOptions, view: &View, now: OffsetDateTime) -> Planned {
    if local_path::deletes_data(volume) && volume.has_finalizer(local_path::FINALIZER) {
        return delete_local_path(volume, options, view, now);
    }
    if let Some(plan) = cancel_removal(volume, view) {
        return Ok(plan);
    }
    let provisioner = volume.annotation(PROVISIONED_BY);
    let is_external = volume.spec.csi.is_some()
        || volume.annotation("pv.kubernetes.io/migrated-to").is_some()
        || provisioner.is_some_and(|name| !name.starts_with("kubernetes.io/"));
    Ok(match volume.spec.persistent_volume_reclaim_policy {
        Policy::Recycle => {
            let message = "the reclaim policy Recycle is not supported; the data is kept";
            report(volume, Phase::Failed, "VolumeFailedRecycle", message)
        }
        Policy::Delete if state::kind(volume).is_some() && local_path::root(volume).is_none() => {
            let message =
                format!("{} did not create this directory; the data is kept", provisioner.unwrap_or_default());
            report(volume, Phase::Failed, FAILED_DELETE, &message)
        }
        Policy::Delete if !is_external => {
            report(volume, Phase::Failed, FAILED_DELETE, "no provisioner can delete this volume; the data is kept")
        }
        // The external provisioner reports its own failures.
        Policy::Delete if volume.status.phase == Phase::Failed => Plan::none(),
        _ => report(volume, Phase::Released, "", ""),
    })
}

/// Cancels the remover of a volume whose data must stay. `None` once there is no remover.
pub fn cancel_removal(volume: &PersistentVolume, view: &View) -> Option<Plan> {
    let pod = remover::find(volume.name(), view)?;
    let message = "Cancelled the removal of the volume's data, which may have begun; files may be missing";
    let event = Event::warning(volume, "VolumeDeleteCancelled", message);
    Some(remover::cancel(&pod, view).map_or_else(Plan::none, |write| write.on_success(event).into()))
}

/// Sets the phase and the message. A message that is not empty is also recorded as a warning.
fn report(volume: &PersistentVolume, phase: Phase, reason: &'static str, message: &str) -> Plan {
    if volume.status.phase == phase && volume.status.message == message {
        return Plan::none();
    }
    let write = Write::update_status(with_phase(volume, phase, message));
    if message.is_empty() { write } else { write.on_success(Event::warning(volume, reason, message)) }.into()
}

/// The next step in deleting a released local-path volume: run the remover, delete the volume, remove its finalizer.
fn delete_local_path(volume: &PersistentVolume, options: VolumeOptions, view: &View, now: OffsetDateTime) -> Planned {
    let remove_finalizer = || Ok(finalizers::remove(volume, local_path::FINALIZER).into());
    let pod = remover::find(volume.name(), view);
    match &pod {
        Some(pod) if !remover::is_for(pod, volume) => return Ok(cancel_removal(volume, view).unwrap_or_default()),
        Some(pod) if pod.status.phase == PodPhase::Succeeded => {
            return if volume.is_deleted() { remove_finalizer() } else { Ok(Write::delete(volume).into()) };
        }
        _ => {}
    }

    let name = local_path::node_name(volume);
    let node = view.get::<Node>("", name);
    let obstacle = match (&node, local_path::other_volume_in_directory(volume, view)) {
        (_, Some(other)) => Some(format!("volume {} uses the same directory; the data is kept", other.name())),
        // The node may register again with its data, so only the user can give the volume up.
        (None, None) => Some(format!("waiting for node {name} to register again; delete the volume if it never will")),
        (Some(_), None) => None,
    };
    if let Some(message) = obstacle {
        return match cancel_removal(volume, view) {
            Some(plan) => Ok(plan),
            None if volume.is_deleted() => remove_finalizer(),
            None => Ok(report(volume, Phase::Released, FAILED_DELETE, &message)),
        };
    }

    match pod {
        Some(pod) if pod.status.phase == PodPhase::Failed && !pod.is_deleted() => {
            let path = local_path::path(volume);
            let message = format!("{} {path} on node {name}: {}", remover::FAILURE, remover::failure_message(&pod));
            let mut plan = report(volume, Phase::Failed, FAILED_DELETE, &message);
            match pod.metadata.creation_timestamp.and_then(|created| until(created.datetime() + RETRY_INTERVAL, now)) {
                Some(left) => plan.requeue_after(left),
                None if node.is_some_and(|node| has_turn(volume, &node, view)) => plan.write(Write::delete(&*pod)),
                None => {}
            }
            Ok(plan)
        }
        Some(_) => Ok(Plan::none()),
        None => node.map_or_else(|| Ok(Plan::none()), |node| start_remover(volume, &node, options, view)),
    }
}

fn has_turn(volume: &PersistentVolume, node: &Node, view: &View) -> bool {
    remover::queue_head(node, view).contains(&volume.metadata.name)
}

fn start_remover(volume: &PersistentVolume, node: &Node, options: VolumeOptions, view: &View) -> Planned {
    if local_path::is_down(node) {
        let message = format!("waiting for node {} to become ready", node.name());
        return Ok(report(volume, Phase::Released, FAILED_DELETE, &message));
    }
    // The message of a failed attempt stays until the next attempt ends.
    if !remover::has_failed(volume) {
        let plan = report(volume, Phase::Released, "", "");
        if !plan.steps.is_empty() {
            return Ok(plan);
        }
    }
    // A server first leaves a replicated volume with one copy, which may be on the other node.
    let has_two_copies = state::Volume::read(volume).is_ok_and(|state| state.replicas.copies.len() > 1);
    if has_two_copies || !has_turn(volume, node, view) {
        return Ok(Plan::none());
    }
    // The cache may not show yet that the policy was changed to Retain. A newer version is planned when it arrives.
    let live = view.get_live::<PersistentVolume>("", volume.name())?;
    let is_current = live.is_some_and(|live| live.resource_version() == volume.resource_version());
    let Some(root) = local_path::root(volume).filter(|_| is_current) else { return Ok(Plan::none()) };
    let failed = Event::warning(volume, FAILED_DELETE, "could not create the pod that removes the data: ");
    let pod = remover::pod(volume, root, node, remover::retention(volume, node, options));
    Ok(Write::create(pod).on_failure(failed).into())
}
