//! The controller of claims and volumes (`volume/persistentvolume/pv_controller.go`). Each write leaves a state that the
//! next plan goes on from.

use api_client::{
    Change, Key,
    resource::{NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, STORAGE_CLASSES},
};
use schema::{Object, ObjectExt};
use time::OffsetDateTime;

use super::{SELECTED_NODE, claims, local_path, persistent_volumes, remover};
use crate::{Controller, Plan, Planned, View, Watch};

pub struct VolumeBinder;

impl Controller for VolumeBinder {
    /// A key without namespace is a volume, the others are claims.
    fn watches(&self) -> Vec<Watch> {
        let claims = Watch::new(&PERSISTENT_VOLUME_CLAIMS, |change, view| {
            let mut keys = vec![change.key()];
            let volume = change.object().text("/spec/volumeName");
            if !volume.is_empty() {
                keys.push(Key::new("", volume));
            }
            // A claim that went may have been about to be bound.
            if change.new.is_none() {
                let uid = change.object().uid();
                keys.extend(view.find(&PERSISTENT_VOLUMES, by_claim, uid).iter().map(|volume| Key::of(volume)));
            }
            keys
        });
        vec![
            claims,
            Watch::new(&PERSISTENT_VOLUMES, of_volume),
            Watch::new(&STORAGE_CLASSES, |_, view| pending(view, |_| true)),
            Watch::new(&NODES, of_node),
            Watch::new(&PODS, |change, view| {
                let Some(volume) = remover::volume_of(change.object()) else { return Vec::new() };
                // Claims wait for the remover of their volume to be gone.
                let mut keys = if change.new.is_none() { pending(view, |_| true) } else { Vec::new() };
                keys.push(Key::new("", volume));
                keys
            }),
        ]
    }

    fn plan(&self, key: &Key, view: &dyn View, now: OffsetDateTime) -> Planned {
        if key.namespace.is_empty() {
            let volume = view.get(&PERSISTENT_VOLUMES, "", &key.name);
            let Some(volume) = volume else {
                let cancel = remover::find(&key.name, view).and_then(|pod| remover::cancel(&pod, view));
                return Ok(cancel.map_or_else(Plan::none, Plan::from));
            };
            return persistent_volumes::plan(&volume, view, now);
        }
        let claim = view.get(&PERSISTENT_VOLUME_CLAIMS, &key.namespace, &key.name);
        Ok(claim.map_or_else(Plan::none, |claim| claims::plan(&claim, view)))
    }
}

/// An index: volumes by the uid of their claim.
fn by_claim(volume: &Object) -> Vec<String> {
    vec![volume.text("/spec/claimRef/uid").to_owned()]
}

fn of_volume(change: &Change, view: &dyn View) -> Vec<Key> {
    let volume = change.object();
    let mut keys = vec![change.key()];
    // The local-path volume whose directory this one shares.
    keys.extend(local_path::by_directory(volume).into_iter().map(|name| Key::new("", name)));
    let claim = &volume["spec"]["claimRef"];
    if claim.is_object() {
        keys.push(Key::new(claim.text("/namespace"), claim.text("/name")));
    } else if change.new.is_some() {
        keys.extend(pending(view, |claim| super::class::of(claim) == super::class::of(volume)));
    }
    keys
}

/// Local-path volumes are created for a node and removed on it.
fn of_node(change: &Change, view: &dyn View) -> Vec<Key> {
    if change.old.as_deref().map(local_path::is_down) == change.new.as_deref().map(local_path::is_down) {
        return Vec::new();
    }
    let name = change.object().name();
    let volumes = view.find(&PERSISTENT_VOLUMES, |volume| vec![local_path::node(volume).to_owned()], name);
    let selected = |claim: &Object| claim.annotation(SELECTED_NODE).map(str::to_owned).into_iter().collect();
    let claims = view.find(&PERSISTENT_VOLUME_CLAIMS, selected, name);
    volumes.iter().chain(&claims).map(|object| Key::of(object)).collect()
}

fn pending(view: &dyn View, concerns: impl Fn(&Object) -> bool) -> Vec<Key> {
    let claims = view.list(&PERSISTENT_VOLUME_CLAIMS, "");
    let waits = |claim: &&std::sync::Arc<Object>| claim["status"]["phase"] != "Bound" && concerns(claim);
    claims.iter().filter(waits).map(|claim| Key::of(claim)).collect()
}
