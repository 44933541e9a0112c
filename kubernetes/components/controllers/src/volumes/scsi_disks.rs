//! The attach-detach controller's part for iscsi and fc volumes. Every node can reach these disks, so attaching is only
//! a permission: the entry in a node's `status.volumesAttached`. One key plans for all nodes, which lets it remember the
//! disks of a deleted node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api_client::{Delta, Key};
use api_types::{
    ApiObject, Str,
    core::{AttachedVolume, FCVolumeSource, Node, PersistentVolume, PersistentVolumeClaim, Pod, Volume},
};

use super::{
    attach_detach::{RECHECK_INTERVAL, bound_volume, is_terminated, multi_attach_cause, set_attached},
    claim_names,
    matching::allows_many_nodes,
    pods_of_claim,
};
use crate::{
    nodes::{self, is_out_of_service},
    runner::{Event, Plan, Planned, Step, View, Watch},
};

const ISCSI_PREFIX: &str = "kubernetes.io/iscsi/";
const FC_PREFIX: &str = "kubernetes.io/fc/";
/// The one value of this module's indexes.
const WITH_DISK: &str = "disk";

/// No node has this key, because nodes have no namespace.
pub fn key() -> Key {
    Key::new("scsi", "disks")
}

/// Whether a name in a node's status is that of an iscsi or fc volume.
pub fn is_disk(name: &str) -> bool {
    name.starts_with(ISCSI_PREFIX) || name.starts_with(FC_PREFIX)
}

pub fn watches() -> Vec<Watch> {
    let key_if = |is_relevant: bool| if is_relevant { vec![key()] } else { Vec::new() };
    vec![
        Watch::new(move |delta: &Delta<Pod>, view: &View| {
            let pod = delta.object();
            let mut claims =
                claim_names(pod).filter_map(|name| view.get::<PersistentVolumeClaim>(pod.namespace(), &name));
            key_if(!pods_with_disks(pod).is_empty() || claims.any(|claim| is_bound_to_disk(&claim, view)))
        }),
        Watch::new(move |delta: &Delta<PersistentVolumeClaim>, view: &View| {
            key_if(is_bound_to_disk(delta.object(), view))
        }),
        Watch::new(move |delta: &Delta<PersistentVolume>, _: &View| key_if(persistent_name(delta.object()).is_some())),
        Watch::new(move |delta: &Delta<Node>, _: &View| {
            let is_relevant = |node: &Node| {
                attached(node).next().is_some() || node.status.volumes_in_use.iter().any(|name| is_disk(name))
            };
            // Pods may have been waiting for a new node.
            key_if(delta.old.is_none() || delta.states().any(is_relevant))
        }),
    ]
}

/// The disks of one node, which one sync passes to the next.
#[derive(Clone, Default)]
struct Holder {
    /// The Node whose status lists the disks. They outlast it, because the machine may still be running.
    uid: Str,
    /// Each with the Unix time since which it waits for its unmount, if no pod needs it.
    disks: BTreeMap<Str, Option<i64>>,
}

/// A disk that pods on a node need.
#[derive(Default)]
struct Desired {
    /// The name of the PersistentVolume, or of the pod's inline volume.
    volume: Str,
    is_exclusive: bool,
    pods: Vec<Arc<Pod>>,
}

pub fn plan(view: &View, unmount_timeout_seconds: i64, now: i64) -> Planned {
    let desired = desired_disks(view);
    let mut plan = Plan::none();
    let mut holders = view.state::<BTreeMap<Str, Holder>>().cloned().unwrap_or_default();
    // Each new node causes a sync, and most clusters have no such disks.
    if desired.is_empty() && holders.is_empty() && view.count_by_index(nodes_with_disks, WITH_DISK) == 0 {
        return Ok(plan);
    }
    let nodes = view.list::<Node>("");
    for node in &nodes {
        let holder = holders.entry(node.metadata.name.clone()).or_default();
        let listed: BTreeSet<&Str> = attached(node).collect();
        // A Node that is registered again starts with an empty status.
        let is_restored = |name: &Str| listed.contains(name) && node.status.volumes_in_use.contains(name);
        if holder.uid == node.metadata.uid || holder.disks.keys().all(is_restored) {
            holder.uid = node.metadata.uid.clone();
            holder.disks.retain(|name, _| listed.contains(name));
        }
        for name in listed {
            holder.disks.entry(name.clone()).or_default();
        }
    }

    // A disk that is detached here is attached elsewhere only by a later sync, which has seen the write succeed.
    let mut taken: BTreeSet<Str> = holders.values().flat_map(|holder| holder.disks.keys().cloned()).collect();
    for (node_name, holder) in &mut holders {
        let node = view.get::<Node>("", node_name);
        let node = node.as_deref();
        let has_reported = node.is_some_and(|node| node.metadata.uid == holder.uid);
        holder.disks.retain(|name, since| {
            if desired.contains_key(&(node_name.clone(), name.clone())) {
                *since = None;
                return true;
            }
            plan.requeue_after(RECHECK_INTERVAL);
            let is_overdue = now - *since.get_or_insert(now) > unmount_timeout_seconds;
            let is_forced = is_overdue && !node.is_some_and(nodes::is_ready) || node.is_some_and(is_out_of_service);
            let is_in_use = node.is_some_and(|node| node.status.volumes_in_use.contains(name));
            !is_forced && (is_in_use || !has_reported && !is_overdue)
        });
    }

    let mut live = None;
    for node in &nodes {
        let mut names: BTreeSet<Str> = holders[&node.metadata.name].disks.keys().cloned().collect();
        let mut events = Vec::new();
        let from_node = desired.range((node.metadata.name.clone(), Str::default())..);
        for ((_, name), disk) in from_node.take_while(|((of, _), _)| *of == node.metadata.name) {
            if names.contains(name) {
                continue;
            }
            // The cache may lack a write whose response was lost, or one of the previous leader.
            if disk.is_exclusive && !taken.contains(name) && live.is_none() {
                live = Some(nodes_by_disk(&view.list_live("")?));
            }
            let mut live_holders = live.iter().filter_map(|live| live.get(name)).flatten();
            if disk.is_exclusive && (taken.contains(name) || live_holders.any(|other| other != node.name())) {
                let holds_it = |other: &Str| holders.get(other).is_some_and(|holder| holder.disks.contains_key(name));
                let there = desired.iter().filter(|((other, same), _)| same == name && holds_it(other));
                let users: Vec<Arc<Pod>> = there.flat_map(|(_, there)| there.pods.clone()).collect();
                plan.events.extend(disk.pods.iter().map(|pod| {
                    let message =
                        format!("Multi-Attach error for volume {:?} {}", disk.volume, multi_attach_cause(pod, &users));
                    Event::warning(&**pod, "FailedAttachVolume", message)
                }));
                plan.requeue_after(RECHECK_INTERVAL);
                continue;
            }
            names.insert(name.clone());
            taken.insert(name.clone());
            let message = format!("AttachVolume.Attach succeeded for volume {:?} ", disk.volume);
            events.extend(disk.pods.iter().map(|pod| Event::normal(&**pod, "SuccessfulAttachVolume", message.clone())));
        }
        if names != attached(node).cloned().collect() {
            let others = node.status.volumes_attached.iter().filter(|volume| !is_disk(&volume.name)).cloned();
            let disks = names.into_iter().map(|name| AttachedVolume { name, ..AttachedVolume::default() });
            let write = set_attached(node, others.chain(disks).collect());
            plan.attempt(Step::One(events.into_iter().fold(write, |write, event| write.on_success(event))));
        }
    }
    holders.retain(|_, holder| !holder.disks.is_empty());
    if !holders.is_empty() {
        plan.set_state(holders);
    }
    Ok(plan)
}

fn attached(node: &Node) -> impl Iterator<Item = &Str> {
    node.status.volumes_attached.iter().map(|volume| &volume.name).filter(|name| is_disk(name))
}

fn nodes_by_disk(nodes: &[Node]) -> BTreeMap<Str, Vec<Str>> {
    let mut by_disk = BTreeMap::<_, Vec<_>>::new();
    for node in nodes {
        attached(node).for_each(|disk| by_disk.entry(disk.clone()).or_default().push(node.metadata.name.clone()));
    }
    by_disk
}

/// By the names of the node and of the disk.
fn desired_disks(view: &View) -> BTreeMap<(Str, Str), Desired> {
    let mut desired = BTreeMap::<_, Desired>::new();
    let mut add = |pod: &Arc<Pod>, name: Str, volume: &Str, is_exclusive: bool| {
        if !pod.spec.node_name.is_empty() && !is_terminated(pod) {
            let disk = desired.entry((pod.spec.node_name.clone(), name)).or_default();
            (disk.volume, disk.is_exclusive) = (volume.clone(), disk.is_exclusive || is_exclusive);
            disk.pods.push(pod.clone());
        }
    };
    // An inline volume has no access mode. As upstream, it may be on many nodes.
    for pod in view.by_index(pods_with_disks, WITH_DISK) {
        for volume in &pod.spec.volumes {
            if let Some(name) = inline_name(volume) {
                add(&pod, name, &volume.name, false);
            }
        }
    }
    for volume in view.by_index(volumes_with_disks, WITH_DISK) {
        let (Some(name), Some(reference)) = (persistent_name(&volume), &volume.spec.claim_ref) else { continue };
        for pod in pods_of_claim(&reference.namespace, &reference.name, view) {
            if bound_volume(&pod, &reference.name, view).is_some_and(|bound| bound.name() == volume.name()) {
                add(&pod, name.clone(), &volume.metadata.name, !allows_many_nodes(&volume.spec.access_modes));
            }
        }
    }
    desired
}

fn is_bound_to_disk(claim: &PersistentVolumeClaim, view: &View) -> bool {
    view.get::<PersistentVolume>("", &claim.spec.volume_name).is_some_and(|volume| persistent_name(&volume).is_some())
}

#[inline(never)]
fn pods_with_disks(pod: &Pod) -> Vec<Str> {
    pod.spec.volumes.iter().find_map(inline_name).map(|_| WITH_DISK.into()).into_iter().collect()
}

#[inline(never)]
fn nodes_with_disks(node: &Node) -> Vec<Str> {
    attached(node).next().map(|_| WITH_DISK.into()).into_iter().collect()
}

#[inline(never)]
fn volumes_with_disks(volume: &PersistentVolume) -> Vec<Str> {
    persistent_name(volume).map(|_| WITH_DISK.into()).into_iter().collect()
}

/// The disk's name in a node's status. The kubelet derives the same.
fn inline_name(volume: &Volume) -> Option<Str> {
    let iscsi = volume.iscsi.as_ref().map(|source| iscsi_name(&source.target_portal, &source.iqn, source.lun));
    iscsi.or_else(|| volume.fc.as_deref().map(fc_name))
}

fn persistent_name(volume: &PersistentVolume) -> Option<Str> {
    let iscsi = volume.spec.iscsi.as_ref().map(|source| iscsi_name(&source.target_portal, &source.iqn, source.lun));
    iscsi.or_else(|| volume.spec.fc.as_deref().map(fc_name))
}

fn iscsi_name(portal: &str, target: &str, lun: i32) -> Str {
    format!("{ISCSI_PREFIX}{portal}:{target}:{lun}").into()
}

fn fc_name(source: &FCVolumeSource) -> Str {
    let listed = |names: &[Str]| names.iter().map(Str::as_str).collect::<Vec<_>>().join(" ");
    match source.lun.filter(|_| !source.target_wwns.is_empty()) {
        Some(lun) => format!("{FC_PREFIX}[{}]:{lun}", listed(&source.target_wwns)).into(),
        None => format!("{FC_PREFIX}[{}]", listed(&source.wwids)).into(),
    }
}
