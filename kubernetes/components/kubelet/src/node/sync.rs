//! Registers the node and writes its status to the API server.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ::host::{backoff::Backoff, failures::Tracker};
use api_client::{Client, Error, Kind};
use api_types::{
    ApiObject,
    core::{Node, NodeStatus},
};
use tokio::sync::watch;
use tracing::{info, warn};

use super::{
    StatusSources, default_labels,
    pod_cidr::PodCidr,
    reference,
    status::{CONTROLLER_MANAGED_ATTACH, CREATES_LOCAL_VOLUMES, RUNTIME_TIMEOUT, RuntimeInfo},
};
use crate::{
    time::Time,
    volume::{csi::Csi, scsi::Disks},
};

const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_millis(6400);
/// Gives the local-path provisioner an image that is on the node and that no pod has chosen.
const SANDBOX_IMAGE: &str = "rudder.io/sandbox-image";

/// Registers the node and keeps its status up to date until the caller drops the future.
///
/// `registered` holds the Node as it was last seen, and `present` holds it only while it exists. `seen` records that
/// this process has had a Node: one that is deleted after that is not created again.
pub async fn sync_status(
    client: Client,
    sources: StatusSources,
    csi: &Csi,
    disks: &Disks,
    registered: watch::Sender<Option<Arc<Node>>>,
    present: watch::Sender<Option<Arc<Node>>>,
    seen: &AtomicBool,
) {
    let options = &sources.options;
    let mut runtime_state = sources.runtime_state.clone();
    let mut pressure = sources.pressure.clone();
    let mut shutting_down = sources.shutting_down.clone();
    let mut logged_missing = false;
    let mut failures = 0_u32;
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    let mut last_report = None;
    let mut pod_cidr = PodCidr::default();
    let tracker = Tracker::new("kubelet");
    loop {
        runtime_state.mark_unchanged();
        pressure.mark_unchanged();
        shutting_down.mark_unchanged();
        let may_create = options.register && !seen.load(Ordering::Relaxed);
        let synced = sync_once(&client, &sources, csi, disks, last_report, may_create).await;
        match &synced {
            // A server that is down is not a failure of this node.
            Err(error) if matches!(error.code(), Some(400..500)) => {
                tracker.failed(format!("the node's status is refused: {error}"));
            }
            _ => tracker.succeeded(),
        }
        match synced {
            Ok(None) => {
                if !std::mem::replace(&mut logged_missing, true) {
                    if options.register {
                        warn!(
                            node = options.node_name,
                            "the Node was deleted; it is registered again only by a restart"
                        );
                    } else {
                        info!(node = options.node_name, "registerNode is false: waiting for the Node to be created");
                    }
                }
                present.send_replace(None);
                tokio::time::sleep(options.status_interval).await;
            }
            Ok(Some((node, reported))) => {
                csi.set_reported(&node.status);
                let node = Arc::new(node);
                seen.store(true, Ordering::Relaxed);
                present.send_replace(Some(node.clone()));
                if registered.borrow().is_none() {
                    info!(node = node.name(), "the node is registered");
                }
                registered.send_if_modified(|known| {
                    let is_new = known.as_ref().is_none_or(|known| known.uid() != node.uid());
                    *known = Some(node.clone());
                    is_new
                });
                let _ = tokio::time::timeout(RUNTIME_TIMEOUT, pod_cidr.update(&sources.runtime, &node)).await;
                (logged_missing, failures, last_report) = (false, 0, Some(reported));
                backoff.reset();
                tokio::select! {
                    _ = runtime_state.changed() => {}
                    _ = pressure.changed() => {}
                    _ = shutting_down.changed() => {}
                    () = sources.devices.capacity_changed() => {}
                    () = csi.in_use_changed.notified() => {}
                    () = disks.in_use_changed.notified() => {}
                    () = tokio::time::sleep(options.status_interval) => {}
                }
            }
            Err(error) => {
                if failures == 5 {
                    warn!(%error, "failed to update the node's status, retrying");
                }
                tokio::time::sleep(backoff.next_delay()).await;
                failures = failures.saturating_add(1);
            }
        }
    }
}

/// Writes what has changed. Returns the Node, if there is one, and the time of the last status write.
async fn sync_once(
    client: &Client,
    sources: &StatusSources,
    csi: &Csi,
    disks: &Disks,
    last_report: Option<Time>,
    may_create: bool,
) -> Result<Option<(Node, Time)>, Error> {
    // Before the Node is read, so that it cannot change during a wait for the runtime.
    let runtime = RuntimeInfo::of(&sources.runtime).await;
    let now = Time::now();
    let name = &sources.options.node_name;
    let node = match client.api::<Node>().get("", name).await {
        Ok(node) => node,
        Err(error) if error.is_not_found() && !may_create => return Ok(None),
        Err(error) if error.is_not_found() => {
            return Ok(Some((client.api().create(&sources.initial_node(runtime)?).await?, now)));
        }
        Err(error) => return Err(error),
    };
    let mut node = reconcile_metadata(client, sources, &runtime, node).await?;
    let old = node.status.clone();
    sources.update_status(&mut node.status, runtime);
    node.status.volumes_in_use = disks.volumes_in_use(&old, &csi.volumes_in_use(&old));
    if let Some(last_report) = last_report
        && now.since(last_report) < sources.options.status_report_interval
        && comparable(&node.status) == comparable(&old)
    {
        return Ok(Some((Node { status: old, ..node }, last_report)));
    }
    let boot_id = &sources.machine.boot_id;
    if old.node_info.boot_id.non_empty().is_some_and(|old| old != boot_id) {
        let message = format!("Node {name} has been rebooted, boot id: {boot_id}");
        sources.events.record_for(reference(name), Kind::Warning, "Rebooted", message);
    }
    Ok(Some((client.api().update_status(&node).await?, now)))
}

/// Restores the labels and annotations that the kubelet owns.
async fn reconcile_metadata(
    client: &Client,
    sources: &StatusSources,
    runtime: &RuntimeInfo,
    node: Node,
) -> Result<Node, Error> {
    let mut wanted = node.clone();
    wanted.metadata.labels.extend(default_labels(&sources.options));
    wanted.metadata.annotations.insert(CONTROLLER_MANAGED_ATTACH, "true");
    wanted.metadata.annotations.insert(CREATES_LOCAL_VOLUMES, "true");
    sources.set_provided_ip(&mut wanted);
    if let Some(image) = runtime.sandbox_image.as_deref() {
        wanted.metadata.annotations.insert(SANDBOX_IMAGE, image);
    }
    if wanted == node { Ok(node) } else { client.api().update(&wanted).await }
}

/// The status without what is no reason for a write.
fn comparable(status: &NodeStatus) -> NodeStatus {
    let mut status = status.clone();
    // It does not change while the kubelet runs, and an older API server drops it.
    status.node_info.running_in_user_namespace = None;
    for condition in &mut status.conditions {
        condition.last_heartbeat_time = None;
    }
    status
}
