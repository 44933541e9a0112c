//! The attach-detach controller (`volume/attachdetach`): attaches CSI volumes to the nodes of their pods, and detaches
//! them once the kubelet has unmounted them.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use api_client::{Delta, Key, Patch};
use api_types::{
    ApiObject, Json, List, Str,
    core::{AttachedVolume, Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase, Pod},
    meta::ObjectMeta,
    storage::{CSIDriver, VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec},
};
use parking_lot::Mutex;
use serde_json::json;
use sha2::{Digest, Sha256};
use time::OffsetDateTime;

use super::{
    claim_names, claim_uid, matching::allows_many_nodes, multi_attach::KnownAttachments, pods_of_claim,
    references_claim, scsi_disks,
};
use crate::{
    nodes::{self, is_out_of_service},
    objects::pods,
    runner::{Controller, Event, Plan, Planned, Step, Stop, View, Watch, Write},
};

/// A node that is not ready may never report the unmount, so its volumes are detached by force after this time.
const MAX_WAIT_FOR_UNMOUNT_SECONDS: i64 = 360;
/// After this time without a result, the pods are told that the driver's attacher has not responded.
const ATTACH_TIMEOUT_SECONDS: i64 = 120;
pub(super) const RECHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The start of a CSI volume's name in a node's status.
const UNIQUE_NAME_PREFIX: &str = "kubernetes.io/csi/";

pub struct AttachDetach {
    attachments: Mutex<KnownAttachments>,
    /// After this time, volumes are detached from an unready node by force.
    unmount_timeout_seconds: i64,
}

impl AttachDetach {
    pub fn new(forces_on_timeout: bool) -> Self {
        let unmount_timeout_seconds = if forces_on_timeout { MAX_WAIT_FOR_UNMOUNT_SECONDS } else { i64::MAX };
        Self { attachments: Mutex::default(), unmount_timeout_seconds }
    }
}

/// What one sync of a node passes to the next.
#[derive(Default)]
struct NodeState {
    /// The Unix time since which each attachment waits for its unmount.
    detach_requested_at: HashMap<Str, i64>,
    /// The last `status.volumesInUse`. A deleted node may still be running, so that report stays valid.
    /// `None` if the node was never seen, and then every volume counts as in use.
    volumes_in_use: Option<List<Str>>,
}

impl Controller for AttachDetach {
    /// The keys are nodes, and one for all iscsi and fc volumes.
    fn watches(&self) -> Vec<Watch> {
        let mut watches = vec![
            Watch::new(|delta: &Delta<Pod>, _: &View| {
                let with_claims = delta.states().filter(|pod| claim_names(pod).next().is_some());
                with_claims.filter_map(|pod| node_key(&pod.spec.node_name)).collect()
            }),
            Watch::new(|delta: &Delta<VolumeAttachment>, view: &View| {
                let volume = view.get::<PersistentVolume>("", volume_name(delta.object()));
                let mut keys = volume.map(|volume| nodes_of_volume(&volume, view)).unwrap_or_default();
                keys.extend(node_key(&delta.object().spec.node_name));
                keys
            }),
            Watch::new(|delta: &Delta<Node>, _: &View| {
                let state =
                    |node: &Node| (node.status.volumes_in_use.clone(), is_out_of_service(node), wants_attach(node));
                let is_same = delta.old.as_deref().map(state) == delta.new.as_deref().map(state);
                if is_same { Vec::new() } else { vec![delta.key()] }
            }),
            Watch::new(|delta: &Delta<PersistentVolume>, view: &View| nodes_of_volume(delta.object(), view)),
            Watch::new(|delta: &Delta<PersistentVolumeClaim>, view: &View| {
                nodes_of_claim(delta.object().namespace(), delta.object().name(), view)
            }),
            Watch::new(|_: &Delta<CSIDriver>, view: &View| {
                view.list::<Node>("").iter().map(|node| Key::from_object(&**node)).collect()
            }),
        ];
        watches.extend(scsi_disks::watches());
        watches
    }

    /// Two workers could attach an exclusive volume to two nodes at the same moment.
    fn workers(&self) -> usize {
        1
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        if *key == scsi_disks::key() {
            return scsi_disks::plan(view, self.unmount_timeout_seconds, now.unix_timestamp());
        }
        let node = view.by_key::<Node>(key);
        let node = node.as_deref();
        let now = now.unix_timestamp();
        let previous = view.state::<NodeState>();
        let volumes_in_use = match node {
            Some(node) => Some(node.status.volumes_in_use.clone()),
            None => previous.and_then(|previous| previous.volumes_in_use.clone()),
        };
        let mut state = NodeState { volumes_in_use, ..NodeState::default() };
        let is_ready = node.is_some_and(nodes::is_ready);
        let mut desired = desired_volumes(&key.name, view);
        let mut plan = Plan::none();
        let mut attached = Vec::new();
        let mut detaches = Vec::new();
        let attachments = view.by_index(attachments_by_node, &key.name);
        for attachment in &attachments {
            if let Some(volume) = desired.remove(attachment.name()) {
                attached.extend(observe(attachment, &volume, node, now, &mut plan));
                continue;
            }
            if attachment.is_deleted() || !is_managed(attachment, view) {
                continue;
            }
            let since = previous.and_then(|previous| previous.detach_requested_at.get(attachment.name()).copied());
            let since = since.unwrap_or(now);
            let is_forced =
                !is_ready && now - since > self.unmount_timeout_seconds || node.is_some_and(is_out_of_service);
            let is_in_use = |names: &List<Str>| names.iter().any(|name| is_attachment_of(attachment, name));
            if !is_forced && state.volumes_in_use.as_ref().is_none_or(is_in_use) {
                state.detach_requested_at.insert(attachment.metadata.name.clone(), since);
                plan.requeue_after(RECHECK_INTERVAL);
                // Tools such as Cluster API take an empty list to mean that the machine can be deleted.
                let mut listed = node.iter().flat_map(|node| &node.status.volumes_attached);
                attached.extend(listed.find(|listed| is_attachment_of(attachment, &listed.name)).cloned());
            } else {
                detaches.push(Write::delete(&**attachment));
            }
        }

        // The kubelet may mount whatever the node's status lists, so a volume leaves the list before it is detached.
        if let Some(node) = node {
            attached.extend(node.status.volumes_attached.iter().filter(|one| scsi_disks::is_disk(&one.name)).cloned());
            attached.sort_by(|one, other| one.name.cmp(&other.name));
            if *node.status.volumes_attached != attached {
                plan.write(set_attached(node, attached));
            }
        }
        plan.attempt(Step::Parallel(detaches));
        if node.is_some_and(wants_attach) {
            attach(&key.name, desired, &mut self.attachments.lock(), view, &mut plan)?;
        }
        if !attachments.is_empty() {
            plan.set_state(state);
        }
        Ok(plan)
    }
}

/// Whether the kubelet leaves attaching to this controller. Losing the annotation detaches nothing from a pod.
fn wants_attach(node: &Node) -> bool {
    node.annotation("volumes.kubernetes.io/controller-managed-attach-detach").is_some()
}

/// Fails if the node has changed: the cached one may lack a volume that the kubelet has just reported in use, or that
/// another key has just attached.
pub(super) fn set_attached(node: &Node, mut attached: Vec<AttachedVolume>) -> Write {
    attached.sort_by(|one, other| one.name.cmp(&other.name));
    let patch = Patch::Merge(json!({"status": {"volumesAttached": List::from(attached).to_json()}}));
    Write::patch_status(node, patch.with_resource_version(node.resource_version()))
}

/// A volume that pods on the node need.
pub(super) struct DesiredVolume {
    /// The name of the PersistentVolume.
    pub name: Str,
    pub driver: Str,
    pub handle: Str,
    /// The name in the node's status.
    pub unique_name: Str,
    allows_many_nodes: bool,
    pods: Vec<Arc<Pod>>,
}

impl DesiredVolume {
    fn report_failure(&self, message: &str, plan: &mut Plan) {
        plan.events.extend(self.pods.iter().map(|pod| Event::warning(&**pod, "FailedAttachVolume", message)));
    }
}

/// The node's desired volumes by the name of their attachment.
fn desired_volumes(node: &str, view: &View) -> BTreeMap<String, DesiredVolume> {
    let mut desired = BTreeMap::new();
    for pod in view.by_index(pods::by_node, node).iter().filter(|pod| !is_terminated(pod)) {
        for volume in claim_names(pod).filter_map(|claim| bound_volume(pod, &claim, view)) {
            let Some(csi) = volume.spec.csi.as_ref().filter(|csi| !csi.driver.is_empty()) else { continue };
            let driver = &csi.driver;
            let handle = &csi.volume_handle;
            if view.get::<CSIDriver>("", driver).is_some_and(|driver| driver.spec.attach_required == Some(false)) {
                continue;
            }
            let entry = desired.entry(attachment_name(driver, handle, node)).or_insert_with(|| DesiredVolume {
                name: volume.metadata.name.clone(),
                driver: driver.clone(),
                handle: handle.clone(),
                unique_name: unique_name(driver, handle),
                allows_many_nodes: allows_many_nodes(&volume.spec.access_modes),
                pods: Vec::new(),
            });
            entry.pods.push(pod.clone());
        }
    }
    desired
}

/// The PersistentVolume that the pod may use through one of its claims. A claim can name any volume, so the binding
/// must hold in both directions. The claim of an ephemeral volume must be the pod's own.
pub(super) fn bound_volume(pod: &Pod, claim: &str, view: &View) -> Option<Arc<PersistentVolume>> {
    let claim = view.get::<PersistentVolumeClaim>(pod.namespace(), claim)?;
    let volume = view.get::<PersistentVolume>("", &claim.spec.volume_name)?;
    let is_bound = claim.status.phase == PersistentVolumeClaimPhase::Bound && claim_uid(&volume) == claim.uid();
    let is_own = claim.controller().is_some_and(|owner| owner.uid == pod.uid());
    (is_bound && (is_own || references_claim(pod, claim.name()))).then_some(volume)
}

/// Whether the pod has ended, or is deleted and runs no container (upstream's `IsPodTerminated`).
pub(super) fn is_terminated(pod: &Pod) -> bool {
    let status = &pod.status;
    let all = [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses];
    let mut states = all.into_iter().flatten().map(|container| &container.state);
    pod.is_terminal() || pod.is_deleted() && states.all(|state| state.terminated.is_some() || state.waiting.is_some())
}

/// Reports the attacher's result to the pods. Returns the entry for the node's status if the volume is attached.
fn observe(
    attachment: &VolumeAttachment,
    volume: &DesiredVolume,
    node: Option<&Node>,
    now: i64,
    plan: &mut Plan,
) -> Option<AttachedVolume> {
    let DesiredVolume { name, driver, handle, unique_name, pods, .. } = volume;
    if !attachment.status.attached || attachment.is_deleted() {
        let failed = format!("AttachVolume.Attach failed for volume {name:?} :");
        let since = attachment.metadata.deletion_timestamp.or(attachment.metadata.creation_timestamp);
        if let Some(error) = attachment.status.attach_error.as_ref().and_then(|error| error.message.non_empty()) {
            volume.report_failure(&format!("{failed} {error}"), plan);
        } else if since.is_some_and(|since| now - since.datetime().unix_timestamp() >= ATTACH_TIMEOUT_SECONDS) {
            let verb = if attachment.is_deleted() { "detach" } else { "attach" };
            let cause =
                format!("timed out waiting for external-attacher of {driver} CSI driver to {verb} volume {handle}");
            volume.report_failure(&format!("{failed} {cause}"), plan);
        } else {
            plan.requeue_after(RECHECK_INTERVAL);
        }
        return None;
    }
    if node.is_some_and(|node| node.status.volumes_attached.iter().all(|listed| listed.name != *unique_name)) {
        // Upstream's message ends with a space.
        let message = format!("AttachVolume.Attach succeeded for volume {name:?} ");
        plan.events.extend(pods.iter().map(|pod| Event::normal(&**pod, "SuccessfulAttachVolume", message.clone())));
    }
    let device_path = attachment.metadata.name.clone();
    Some(AttachedVolume { name: unique_name.clone(), device_path, ..AttachedVolume::default() })
}

fn attach(
    node: &str,
    desired: BTreeMap<String, DesiredVolume>,
    known: &mut KnownAttachments,
    view: &View,
    plan: &mut Plan,
) -> Result<(), Stop> {
    let mut allowed = Vec::new();
    for (name, volume) in desired {
        if !volume.allows_many_nodes
            && let Some(other) = known.elsewhere(&volume, node, view)?
        {
            let users = desired_volumes(&other.spec.node_name, view).remove(other.name()).map(|there| there.pods);
            for pod in &volume.pods {
                let cause = multi_attach_cause(pod, users.as_deref().unwrap_or_default());
                let message = format!("Multi-Attach error for volume {:?} {cause}", volume.name);
                plan.events.push(Event::warning(&**pod, "FailedAttachVolume", message));
            }
            plan.requeue_after(RECHECK_INTERVAL);
        } else {
            allowed.push((name, volume));
        }
    }
    // No live read follows, so this runs once for each sync.
    let mut creates = Vec::new();
    for (name, volume) in allowed {
        known.add_planned(&name, &volume, node);
        let source = VolumeAttachmentSource { persistent_volume_name: Some(volume.name), ..Default::default() };
        let spec =
            VolumeAttachmentSpec { attacher: volume.driver, node_name: node.into(), source, ..Default::default() };
        let metadata = ObjectMeta::named("", &name);
        creates.push(Write::create(VolumeAttachment { metadata, spec, ..VolumeAttachment::default() }));
    }
    plan.steps.push(Step::Parallel(creates));
    Ok(())
}

/// Names only the users in the pod's own namespace.
pub(super) fn multi_attach_cause(pod: &Pod, users: &[Arc<Pod>]) -> String {
    let names: Vec<&str> =
        users.iter().filter(|user| user.namespace() == pod.namespace()).map(|user| user.name()).collect();
    match (names.join(", "), users.len()) {
        (_, 0) => "Volume is already exclusively attached to one node and can't be attached to another".into(),
        (names, count) if names.is_empty() => {
            format!("Volume is already used by {count} pod(s) in different namespaces")
        }
        (names, _) => format!("Volume is already used by pod(s) {names}"),
    }
}

#[inline(never)]
fn attachments_by_node(attachment: &VolumeAttachment) -> Vec<Str> {
    vec![attachment.spec.node_name.clone()]
}

fn node_key(name: &Str) -> Option<Key> {
    name.non_empty().map(|name| Key::new("", name))
}

/// The nodes of the pods that use a claim.
fn nodes_of_claim(namespace: &str, name: &str, view: &View) -> Vec<Key> {
    pods_of_claim(namespace, name, view).iter().filter_map(|pod| node_key(&pod.spec.node_name)).collect()
}

fn nodes_of_volume(volume: &PersistentVolume, view: &View) -> Vec<Key> {
    volume.spec.claim_ref.as_ref().map(|claim| nodes_of_claim(&claim.namespace, &claim.name, view)).unwrap_or_default()
}

/// The name of the attachment's PersistentVolume. It is empty for an inline volume.
pub(super) fn volume_name(attachment: &VolumeAttachment) -> &str {
    attachment.spec.source.persistent_volume_name.as_deref().unwrap_or_default()
}

pub(super) fn unique_name(driver: &str, handle: &str) -> Str {
    format!("{UNIQUE_NAME_PREFIX}{driver}^{handle}").into()
}

/// The kubelet looks an attachment up by this name.
pub(super) fn attachment_name(driver: &str, handle: &str, node: &str) -> String {
    let digest = Sha256::digest(format!("{handle}{driver}{node}"));
    format!("csi-{}", hex::encode(digest))
}

/// Whether the attachment has a name that this controller gives. It leaves other attachments alone.
fn is_managed(attachment: &VolumeAttachment, view: &View) -> bool {
    let source = volume_name(attachment);
    let Some(volume) = view.get::<PersistentVolume>("", source) else {
        let is_digest = |digest: &str| digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit());
        return !source.is_empty() && attachment.name().strip_prefix("csi-").is_some_and(is_digest);
    };
    volume.spec.csi.as_ref().is_some_and(|csi| {
        attachment.name() == attachment_name(&csi.driver, &csi.volume_handle, &attachment.spec.node_name)
    })
}

/// Compares attachment names, because the PersistentVolume may already be deleted.
fn is_attachment_of(attachment: &VolumeAttachment, unique_name: &str) -> bool {
    let volume = unique_name.strip_prefix(UNIQUE_NAME_PREFIX).and_then(|name| name.split_once('^'));
    volume.is_some_and(|(driver, handle)| {
        attachment.name() == attachment_name(driver, handle, &attachment.spec.node_name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has_write(step: &Step) -> bool {
        match step {
            Step::Try(steps) => steps.iter().any(has_write),
            Step::Parallel(writes) => !writes.is_empty(),
            _ => true,
        }
    }

    #[test]
    fn a_cluster_without_disks_reads_no_nodes_for_them() {
        let view = View::fixed().with(Node::from_json(&json!({"metadata": {"name": "a"}})).unwrap());
        AttachDetach::new(true).plan(&scsi_disks::key(), &view, OffsetDateTime::UNIX_EPOCH).unwrap();
        assert_eq!(view.cost(), 0);
    }

    #[test]
    fn an_unready_node_loses_a_mounted_volume_only_if_the_timeout_is_on() {
        let csi = unique_name("driver", "handle");
        let disk = "kubernetes.io/fc/disk";
        let attached = json!([{"name": csi.as_str()}, {"name": disk}]);
        let status = json!({"volumesInUse": [csi.as_str(), disk], "volumesAttached": attached});
        let node = Node::from_json(&json!({"metadata": {"name": "a"}, "status": status})).unwrap();
        let spec = json!({"nodeName": "a", "source": {"persistentVolumeName": "data"}});
        let attachment = json!({"metadata": {"name": attachment_name("driver", "handle", "a")}, "spec": spec});
        let attachment = VolumeAttachment::from_json(&attachment).unwrap();
        let start = OffsetDateTime::UNIX_EPOCH;
        for key in [Key::new("", "a"), scsi_disks::key()] {
            for forces_on_timeout in [true, false] {
                let controller = AttachDetach::new(forces_on_timeout);
                let view = View::fixed().with(node.clone()).with(attachment.clone());
                let first = controller.plan(&key, &view, start).unwrap();
                let later = controller.plan(&key, &view.after(first), start + Duration::from_secs(3600)).unwrap();
                assert_eq!(later.steps.iter().any(has_write), forces_on_timeout, "{key}");
            }
        }
    }
}
