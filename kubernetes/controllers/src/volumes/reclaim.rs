//! What becomes of a volume whose claim is gone.

use std::sync::Arc;

use api_client::resource::{NODES, PERSISTENT_VOLUMES, PODS};
use schema::{Object, ObjectExt};
use serde_json::json;
use time::{Duration, OffsetDateTime};

use super::{PROVISIONED_BY, finalizers, local_path, remover, write_status};
use crate::{
    Event, Plan, Planned, Question, Stop, View, Write,
    status::{time_at, until},
};

/// From the creation of a remover that failed to the next one.
const RETRY: Duration = Duration::seconds(60);
const FAILED_DELETE: &str = "VolumeFailedDelete";

pub fn plan(volume: &Arc<Object>, view: &dyn View, now: OffsetDateTime) -> Planned {
    if local_path::deletes_data(volume) && finalizers::has(volume, local_path::FINALIZER) {
        return remove(volume, view, now);
    }
    if let Some(plan) = keep_data(volume, view) {
        return Ok(plan);
    }
    let provisioner = volume.annotation(PROVISIONED_BY);
    let is_external = volume["spec"]["csi"].is_object()
        || volume.annotation("pv.kubernetes.io/migrated-to").is_some()
        || provisioner.is_some_and(|name| !name.starts_with("kubernetes.io/"));
    Ok(match volume.text("/spec/persistentVolumeReclaimPolicy") {
        "Recycle" => {
            let text = "the reclaim policy Recycle is not supported; the data is kept";
            report(volume, "Failed", "VolumeFailedRecycle", text)
        }
        "Delete" if provisioner == Some(local_path::PROVISIONER) && local_path::root(volume).is_none() => {
            let text = format!("{} did not create this directory; the data is kept", local_path::PROVISIONER);
            report(volume, "Failed", FAILED_DELETE, &text)
        }
        "Delete" if !is_external => {
            report(volume, "Failed", FAILED_DELETE, "no provisioner can delete this volume; the data is kept")
        }
        // The external provisioner reports its own failures.
        "Delete" if volume["status"]["phase"] == "Failed" => Plan::none(),
        _ => report(volume, "Released", "", ""),
    })
}

/// For a volume whose data must stay: cancels its remover. `None` when there is none any more.
pub fn keep_data(volume: &Arc<Object>, view: &dyn View) -> Option<Plan> {
    let pod = remover::find(volume.name(), view)?;
    let text = "Cancelled the removal of the volume's data, which may have begun; files may be missing";
    let cancel =
        remover::cancel(&pod, view).map(|write| write.done(Event::warning(volume, "VolumeDeleteCancelled", text)));
    Some(cancel.map_or_else(Plan::none, Plan::from))
}

/// Sets the phase and the message, which is also sent as a warning unless it is empty.
fn report(volume: &Arc<Object>, phase: &str, reason: &'static str, message: &str) -> Plan {
    if volume["status"]["phase"] == phase && volume.text("/status/message") == message {
        return Plan::none();
    }
    let status = json!({"phase": phase, "message": (!message.is_empty()).then_some(message), "reason": null});
    let write = write_status(&PERSISTENT_VOLUMES, volume, status, true);
    if message.is_empty() { write } else { write.done(Event::warning(volume, reason, message)) }.into()
}

/// One step from a released local-path volume to none: the remover pod, then the volume, then its finalizer.
fn remove(volume: &Arc<Object>, view: &dyn View, now: OffsetDateTime) -> Planned {
    let unprotect = || Ok(finalizers::set(&PERSISTENT_VOLUMES, volume, local_path::FINALIZER, false).into());
    let pod = remover::find(volume.name(), view);
    match &pod {
        Some(pod) if !remover::is_for(pod, volume) => return Ok(keep_data(volume, view).unwrap_or_default()),
        Some(pod) if pod["status"]["phase"] == "Succeeded" => {
            return if volume.is_deleted() {
                unprotect()
            } else {
                Ok(Write::delete(&PERSISTENT_VOLUMES, volume).into())
            };
        }
        _ => {}
    }

    let name = local_path::node(volume);
    let node = view.get(&NODES, "", name);
    let obstacle = match (&node, local_path::sharer(volume, view)) {
        (_, Some(other)) => Some(format!("volume {} uses the same directory; the data is kept", other.name())),
        // The node may register again with its data, so only the user can give the volume up.
        (None, None) => Some(format!("waiting for node {name} to register again; delete the volume if it never will")),
        (Some(_), None) => None,
    };
    if let Some(text) = obstacle {
        return match keep_data(volume, view) {
            Some(plan) => Ok(plan),
            None if volume.is_deleted() => unprotect(),
            None => Ok(report(volume, "Released", FAILED_DELETE, &text)),
        };
    }

    match pod {
        Some(pod) if pod["status"]["phase"] == "Failed" && !pod.is_deleted() => {
            let path = volume.text("/spec/hostPath/path");
            let text = format!("could not remove {path} on node {name}: {}", remover::failure(&pod));
            let mut plan = report(volume, "Failed", FAILED_DELETE, &text);
            match time_at(&pod, "/metadata/creationTimestamp").and_then(|created| until(created + RETRY, now)) {
                Some(left) => plan.again_in(left),
                None => plan.write(Write::delete(&PODS, &pod)),
            }
            Ok(plan)
        }
        Some(_) => Ok(Plan::none()),
        None => node.map_or_else(|| Ok(Plan::none()), |node| start_remover(volume, &node, view)),
    }
}

fn start_remover(volume: &Arc<Object>, node: &Object, view: &dyn View) -> Planned {
    if local_path::is_down(node) {
        let text = format!("waiting for node {} to become ready", node.name());
        return Ok(report(volume, "Released", FAILED_DELETE, &text));
    }
    // After a failed attempt its message stays until the next one ends.
    if volume["status"]["phase"] != "Failed" {
        let plan = report(volume, "Released", "", "");
        if !plan.steps.is_empty() {
            return Ok(plan);
        }
    }
    // The cache may not show yet that the policy was changed to Retain. A newer version is planned when it arrives.
    let is_current = match &*view.ask(Question::object(&PERSISTENT_VOLUMES, "", volume.name()))? {
        Ok(live) => live.resource_version() == volume.resource_version(),
        Err(error) if error.is_not_found() => false,
        Err(error) => return Err(Stop::Retry(error.to_string())),
    };
    let Some(root) = local_path::root(volume).filter(|_| is_current) else { return Ok(Plan::none()) };
    let failed = Event::warning(volume, FAILED_DELETE, "could not create the pod that removes the data: ");
    Ok(Write::create(&PODS, remover::pod(volume, root, node)).failed(failed).into())
}
