//! The PersistentVolume controller (`volume/persistentvolume/pv_controller.go`): binds claims to volumes, provisions
//! and reclaims. Each write leaves a state from which the next plan can continue.

use api_client::{Delta, Key};
use api_types::{
    ApiObject, Str,
    core::{Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase, Pod},
    storage::StorageClass,
};
use time::OffsetDateTime;

use super::{
    SELECTED_NODE, VolumeOptions, claim_names, claim_uid, class, k3s, local_path, remover, sync_claim, sync_volume,
};
use crate::runner::{Controller, Plan, Planned, View, Watch};

/// The namespace of the keys that queue the unbound claims of the class in their name. No namespace has a slash.
const CLASS_KEYS: &str = "/class";
/// The namespace of the keys that queue the next volumes to remove on the node in their name.
const REMOVAL_KEYS: &str = "/removal";
/// The class of all claims in [`unbound_claims_by_class`]. No class has this name.
const ANY_CLASS: &str = "*";

pub struct VolumeBinder {
    pub options: VolumeOptions,
    /// Whether a claim that matches no volume gets a new one.
    pub provisions: bool,
}

impl Controller for VolumeBinder {
    /// A key without a namespace is a volume, and one whose namespace has no slash is a claim.
    fn watches(&self) -> Vec<Watch> {
        vec![
            Watch::new(claim_changed),
            Watch::new(volume_changed),
            Watch::new(|_: &Delta<StorageClass>, _: &View| vec![class_key(ANY_CLASS)]),
            Watch::new(node_changed),
            Watch::new(pod_changed),
        ]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        if key.namespace == CLASS_KEYS {
            let claims = view.by_index(unbound_claims_by_class, &key.name);
            return Ok(Plan::enqueuing(claims.iter().map(|claim| Key::from_object(&**claim)).collect()));
        }
        if key.namespace == REMOVAL_KEYS {
            let next = view.get::<Node>("", &key.name).map(|node| remover::queue_head(&node, view)).unwrap_or_default();
            return Ok(Plan::enqueuing(next.into_iter().map(|volume| Key::new("", volume)).collect()));
        }
        if !key.namespace.is_empty() {
            let claim = view.by_key::<PersistentVolumeClaim>(key);
            return Ok(claim.map_or_else(Plan::none, |claim| sync_claim::plan(&claim, self.provisions, view)));
        }
        let Some(volume) = view.by_key::<PersistentVolume>(key) else {
            let cancel = remover::find(&key.name, view).and_then(|pod| remover::cancel(&pod, view));
            return Ok(cancel.map_or_else(Plan::none, Plan::from));
        };
        sync_volume::plan(&volume, self.options, view, now)
    }
}

fn claim_changed(delta: &Delta<PersistentVolumeClaim>, view: &View) -> Vec<Key> {
    let claim = delta.object();
    let mut keys = vec![delta.key()];
    keys.extend(claim.spec.volume_name.non_empty().map(|volume| Key::new("", volume)));
    // A volume may refer to a claim that does not name it: the claim was deleted halfway, or bound to another volume.
    keys.extend(view.by_index(volumes_by_claim_uid, claim.uid()).iter().map(|volume| Key::from_object(&**volume)));
    keys
}

fn volume_changed(delta: &Delta<PersistentVolume>, _: &View) -> Vec<Key> {
    let volume = delta.object();
    let mut keys = vec![delta.key()];
    // This volume may share the directory of a local-path volume, which then must not be removed.
    keys.extend(local_path::by_directory(volume).into_iter().map(|name| Key::new("", name)));
    keys.extend(delta.states().flat_map(remover::queued_by_node).map(|node| Key::new(REMOVAL_KEYS, node)));
    // The former claim restores a `claimRef` that was removed, or else another claim could get its data.
    let claims = delta.states().filter_map(|volume| volume.spec.claim_ref.as_ref());
    keys.extend(claims.map(|claim| Key::new(&claim.namespace, &claim.name)));
    if volume.spec.claim_ref.is_none() && delta.new.is_some() {
        keys.push(class_key(class::of_volume(volume)));
    }
    keys
}

/// Local-path volumes are provisioned for a node and removed on it.
fn node_changed(delta: &Delta<Node>, view: &View) -> Vec<Key> {
    if delta.old.as_deref().map(local_path::is_down) == delta.new.as_deref().map(local_path::is_down) {
        return Vec::new();
    }
    let name = delta.object().name();
    let volumes = view.by_index(volumes_by_node, name);
    let claims = view.by_index(claims_by_selected_node, name);
    let volumes = volumes.iter().map(|volume| Key::from_object(&**volume));
    volumes.chain(claims.iter().map(|claim| Key::from_object(&**claim))).collect()
}

fn pod_changed(delta: &Delta<Pod>, view: &View) -> Vec<Key> {
    let pod = delta.object();
    let Some(volume) = remover::volume_of(pod) else {
        // The pod may be the first that has had a local-path volume's directory.
        let claims = claim_names(pod).filter_map(|name| view.get::<PersistentVolumeClaim>(pod.namespace(), &name));
        let volumes = claims.filter_map(|claim| view.get::<PersistentVolume>("", &claim.spec.volume_name));
        let awaiting = volumes.filter(|volume| local_path::awaits_directory(volume));
        // The claims of k3s's classes wait only while Rancher's provisioner has a pod.
        let classes = delta.states().any(k3s::is_provisioner).then(|| class_key(ANY_CLASS));
        return awaiting.map(|volume| Key::from_object(&*volume)).chain(classes).collect();
    };
    // A claim is not bound to a volume until its remover is gone.
    let mut keys = if delta.new.is_none() { vec![class_key(ANY_CLASS)] } else { Vec::new() };
    keys.extend([Key::new("", volume), Key::new(REMOVAL_KEYS, &delta.object().spec.node_name)]);
    keys
}

fn class_key(class: &str) -> Key {
    Key::new(CLASS_KEYS, class)
}

#[inline(never)]
fn unbound_claims_by_class(claim: &PersistentVolumeClaim) -> Vec<Str> {
    let is_bound = claim.status.phase == PersistentVolumeClaimPhase::Bound;
    if is_bound { Vec::new() } else { vec![class::of_claim(claim).into(), ANY_CLASS.into()] }
}

#[inline(never)]
fn volumes_by_claim_uid(volume: &PersistentVolume) -> Vec<Str> {
    vec![claim_uid(volume).into()]
}

#[inline(never)]
fn volumes_by_node(volume: &PersistentVolume) -> Vec<Str> {
    vec![local_path::node_name(volume).into()]
}

#[inline(never)]
fn claims_by_selected_node(claim: &PersistentVolumeClaim) -> Vec<Str> {
    claim.metadata.annotations.get(SELECTED_NODE).cloned().into_iter().collect()
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_claim_is_handed_to_its_provisioner_only_with_dynamic_provisioning() {
        let class = StorageClass::from_json(&json!({"metadata": {"name": "fast"}, "provisioner": "example.com/disks"}));
        let metadata = json!({"namespace": "n", "name": "data"});
        let claim = json!({"metadata": metadata, "spec": {"storageClassName": "fast"}, "status": {"phase": "Pending"}});
        let view = View::fixed().with(class.unwrap()).with(PersistentVolumeClaim::from_json(&claim).unwrap());
        for provisions in [true, false] {
            let binder = VolumeBinder { options: VolumeOptions::default(), provisions };
            let plan = binder.plan(&Key::new("n", "data"), &view, OffsetDateTime::UNIX_EPOCH).unwrap();
            assert_eq!(plan.steps.len(), usize::from(provisions));
        }
    }

    fn reserved_volume() -> PersistentVolume {
        let claim = json!({"namespace": "n", "name": "data", "uid": "1"});
        PersistentVolume::from_json(&json!({"metadata": {"name": "disk"}, "spec": {"claimRef": claim}})).unwrap()
    }

    #[test]
    fn a_claim_is_synced_when_its_volume_stops_referring_to_it() {
        let old = reserved_volume();
        let mut new = reserved_volume();
        new.spec.claim_ref = None;
        let keys = Watch::keys_for(&[Watch::new(volume_changed)], Some(&old), Some(&new), &View::fixed());
        assert!(keys.contains(&Key::new("n", "data")));
    }

    #[test]
    fn a_volume_is_synced_when_its_claim_binds_to_another() {
        let old = json!({"metadata": {"namespace": "n", "name": "data", "uid": "1"}});
        let old = PersistentVolumeClaim::from_json(&old).unwrap();
        let mut new = old.clone();
        new.spec.volume_name = "other".into();
        let view = View::fixed().with(reserved_volume());
        let keys = Watch::keys_for(&[Watch::new(claim_changed)], Some(&old), Some(&new), &view);
        assert!(keys.contains(&Key::new("", "disk")));
    }
}
