//! Whether a node can have the volumes of a pod (`plugins/volumebinding`, `volumerestrictions`, `volumezone`,
//! `nodevolumelimits`).

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use api_client::Key;
use schema::{Object, ObjectExt};

use crate::{
    cluster::{Cluster, Slot},
    node_rules::Rejection,
    plugin::{Plugin, PluginSet},
    pod::Pod,
    selector::{LabelSelector, Labels, NodeSelector},
    storage::{Storage, class_of, quantity},
    supposed::Supposed,
};

pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
const ZONES: [&str; 4] = [
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
];

/// A claim that a pod uses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Claim {
    pub key: Key,
    /// Made for this pod alone.
    pub is_own: bool,
}

impl Claim {
    pub fn read_all(pod: &Object) -> Vec<Self> {
        let claim = |volume: &Object| {
            let name = volume.text("/persistentVolumeClaim/claimName");
            let is_own = volume["ephemeral"].is_object();
            let name = match name {
                "" if is_own => format!("{}-{}", pod.name(), volume.text("/name")),
                "" => return None,
                name => name.to_owned(),
            };
            Some(Self { key: Key::new(pod.namespace(), name), is_own })
        };
        pod.items("/spec/volumes").iter().filter_map(claim).collect()
    }
}

pub fn is_bound(claim: &Object) -> bool {
    !claim.text("/spec/volumeName").is_empty() && claim.annotation(BIND_COMPLETED).is_some()
}

pub fn node_affinity(volume: &Object) -> NodeSelector {
    NodeSelector::read(&volume["spec"]["nodeAffinity"]["required"])
}

/// What must be written before the pod can be bound to a node.
#[derive(Clone, Debug, Default)]
pub struct Bindings {
    /// Volumes that name their claims.
    pub volumes: Vec<Object>,
    /// The metadata of claims whose volumes are to be provisioned, with the node as annotation.
    pub claims: Vec<Object>,
}

pub struct PodVolumes<'a> {
    pod: &'a Pod,
    cluster: &'a Cluster,
    storage: &'a Storage,
    /// The volumes that are there; `None` for one that is gone.
    bound: Vec<Option<(&'a Arc<Object>, NodeSelector)>>,
    /// Claims whose volume is chosen with the node, the smallest first.
    open: Vec<&'a Arc<Object>>,
    /// Claims that one pod may use at a time.
    exclusive: Vec<&'a Key>,
}

impl<'a> PodVolumes<'a> {
    /// `None` without claims; an error holds for all nodes.
    pub fn read(pod: &'a Pod, cluster: &'a Cluster, storage: &'a Storage) -> Result<Option<Self>, (Plugin, String)> {
        if pod.claims.is_empty() {
            return Ok(None);
        }
        let fault = |text: String| Err((Plugin::VolumeBinding, text));
        let mut own = Self { pod, cluster, storage, bound: Vec::new(), open: Vec::new(), exclusive: Vec::new() };
        let mut waits = false;
        for Claim { key, is_own } in &pod.claims {
            let name = &key.name;
            let Some(claim) = storage.claim(key) else {
                if *is_own {
                    return fault(format!(
                        "waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"
                    ));
                }
                return Err((Plugin::VolumeRestrictions, format!("persistentvolumeclaim {name:?} not found")));
            };
            if claim["status"]["phase"] == "Lost" {
                let volume = claim.text("/spec/volumeName");
                return fault(format!(
                    "persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}"
                ));
            }
            if claim.is_deleted() {
                return fault(format!("persistentvolumeclaim {name:?} is being deleted"));
            }
            if *is_own && claim.controller().is_none_or(|owner| owner["uid"] != pod.uid.as_str()) {
                return fault(format!("PVC {key} was not created for pod {} (pod is not owner)", pod.key));
            }
            if claim.items("/spec/accessModes").iter().any(|mode| mode == "ReadWriteOncePod") {
                own.exclusive.push(key);
            }
            if is_bound(claim) {
                let volume = storage.volume(claim.text("/spec/volumeName"));
                own.bound.push(volume.map(|volume| (volume, node_affinity(volume))));
                continue;
            }
            let class = storage.class(class_of(claim));
            let is_open = class.is_some_and(|class| class["volumeBindingMode"] == "WaitForFirstConsumer")
                && claim.text("/spec/volumeName").is_empty();
            if is_open { own.open.push(claim) } else { waits = true }
        }
        if waits {
            return fault("pod has unbound immediate PersistentVolumeClaims".into());
        }
        own.open.sort_by_key(|claim| quantity(&claim["spec"]["resources"]["requests"]["storage"]));
        Ok(Some(own))
    }

    pub fn reject(&self, slot: Slot, supposed: &Supposed<'_>, plugins: PluginSet) -> Option<Rejection> {
        let uses = |pod: &Pod| pod.claims.iter().any(|claim| self.exclusive.contains(&&claim.key));
        let users = self.exclusive.iter().map(|key| self.cluster.users(key)).sum::<usize>() as i64;
        if plugins.contains(Plugin::VolumeRestrictions)
            && !self.exclusive.is_empty()
            && users + supposed.difference(uses) > 0
        {
            let reason = "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by \
                          another pod";
            return Some(Rejection::new(Plugin::VolumeRestrictions, false, reason));
        }
        let node = self.cluster.nodes()[slot].object.as_ref()?;
        if plugins.contains(Plugin::NodeVolumeLimits) && self.is_over_limit(slot, node, supposed) {
            return Some(Rejection::new(Plugin::NodeVolumeLimits, false, "node(s) exceed max volume count"));
        }
        if plugins.contains(Plugin::VolumeBinding)
            && let Err(reason) = self.check_binding(slot, node)
        {
            return Some(Rejection::new(Plugin::VolumeBinding, true, reason));
        }
        let mut volumes = self.bound.iter().flatten();
        if plugins.contains(Plugin::VolumeZone) && !volumes.all(|(volume, _)| is_in_zone(volume, node)) {
            return Some(Rejection::new(Plugin::VolumeZone, true, "node(s) had no available volume zone"));
        }
        None
    }

    fn check_binding(&self, slot: Slot, node: &Object) -> Result<(), &'static str> {
        for volume in &self.bound {
            match volume {
                None => return Err("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)"),
                Some((_, nodes)) if !nodes.matches(node) => {
                    return Err("node(s) didn't match PersistentVolume's node affinity");
                }
                Some(_) => {}
            }
        }
        self.bindings(slot).map(drop)
    }

    fn is_over_limit(&self, slot: Slot, node: &Object, supposed: &Supposed<'_>) -> bool {
        let handles = |pod: &'a Pod| pod.claims.iter().filter_map(|claim| self.storage.handle(&claim.key));
        let mut new: HashSet<(&str, &str)> = handles(self.pod).collect();
        new.retain(|(driver, _)| self.storage.limit(node.name(), driver).is_some());
        if new.is_empty() {
            return false;
        }
        let pods = self.cluster.nodes()[slot].pods.iter();
        let (gone, stay): (Vec<_>, Vec<_>) = pods.partition(|pod| supposed.gone.iter().any(|gone| gone.key == pod.key));
        let mut there: HashSet<(&str, &str)> = self.storage.attached(node.name()).collect();
        // The attachments of preempted pods follow them.
        for handle in gone.into_iter().flat_map(|pod| handles(pod)) {
            there.remove(&handle);
        }
        there.extend(stay.into_iter().flat_map(|pod| handles(pod)));
        there.extend(
            supposed.more.iter().flat_map(|pod| &pod.claims).filter_map(|claim| self.storage.handle(&claim.key)),
        );
        new.retain(|handle| !there.contains(handle));
        let mut counts: HashMap<&str, i64> = HashMap::new();
        there.union(&new).for_each(|(driver, _)| *counts.entry(driver).or_default() += 1);
        new.iter()
            .any(|(driver, _)| self.storage.limit(node.name(), driver).is_some_and(|limit| counts[driver] > limit))
    }

    /// What the claims without a volume would get on this node.
    pub fn bindings(&self, slot: Slot) -> Result<Bindings, &'static str> {
        const NO_VOLUME: &str = "node(s) didn't find available persistent volumes to bind";
        let mut bindings = Bindings::default();
        let node = self.cluster.nodes()[slot].object.as_ref().ok_or(NO_VOLUME)?;
        for claim in &self.open {
            match self.storage.selected_node(claim) {
                Some(selected) if selected != node.name() => return Err(NO_VOLUME),
                Some(_) => {}
                None => {
                    if let Some(volume) = self.match_volume(claim, node, &bindings.volumes) {
                        if !node_affinity(volume).matches(node) {
                            return Err(NO_VOLUME);
                        }
                        bindings.volumes.push(bind(volume, claim));
                        continue;
                    }
                }
            }
            let class = self.storage.class(class_of(claim)).ok_or(NO_VOLUME)?;
            let is_here = |term: &Object| {
                term.items("/matchLabelExpressions").iter().all(|label| {
                    label.items("/values").iter().any(|value| node.label(label.text("/key")) == value.as_str())
                })
            };
            let places = class.items("/allowedTopologies");
            if matches!(class.text("/provisioner"), "" | "kubernetes.io/no-provisioner")
                || (!places.is_empty() && !places.iter().any(is_here))
            {
                return Err(NO_VOLUME);
            }
            let size = quantity(&claim["spec"]["resources"]["requests"]["storage"]);
            if !self.storage.has_room(class, size, node) {
                return Err("node(s) did not have enough free storage");
            }
            bindings.claims.push(serde_json::json!({"metadata": {
                "namespace": claim.namespace(),
                "name": claim.name(),
                "uid": claim.uid(),
                "annotations": {SELECTED_NODE: node.name()},
            }}));
        }
        Ok(bindings)
    }

    /// The volume that is reserved for the claim, wherever it is, or else the smallest free one that suits the node.
    fn match_volume(&self, claim: &Object, node: &Object, taken: &[Object]) -> Option<&'a Arc<Object>> {
        let size = |volume: &Object| quantity(&volume["spec"]["capacity"]["storage"]);
        let wanted = quantity(&claim["spec"]["resources"]["requests"]["storage"]);
        let labels = claim["spec"]["selector"].is_object().then(|| LabelSelector::read(&claim["spec"]["selector"]));
        let mode = |object: &Object| object.text("/spec/volumeMode") == "Block";
        let suits = |volume: &&Arc<Object>| {
            let modes = volume.items("/spec/accessModes");
            !taken.iter().any(|other| other.name() == volume.name())
                && !volume.is_deleted()
                && size(volume) >= wanted
                && mode(volume) == mode(claim)
                && volume.text("/spec/volumeAttributesClassName") == claim.text("/spec/volumeAttributesClassName")
                && class_of(volume) == class_of(claim)
                && claim.items("/spec/accessModes").iter().all(|mode| modes.contains(mode))
        };
        let storage: &'a Storage = self.storage;
        let candidates = storage.volumes().filter_map(|volume| {
            let is_free = match storage.is_reserved_for(volume, claim) {
                Some(false) => return None,
                Some(true) => false,
                None => true,
            };
            let is_open = || {
                volume["status"]["phase"] == "Available"
                    && labels.as_ref().is_none_or(|labels| labels.matches(&Labels::of(volume)))
                    && node_affinity(volume).matches(node)
            };
            (suits(&volume) && (!is_free || is_open())).then_some((is_free, volume))
        });
        candidates.min_by_key(|(is_free, volume)| (*is_free, size(volume))).map(|(_, volume)| volume)
    }
}

/// A node without any zone label is taken for one of a cluster with a single zone.
fn is_in_zone(volume: &Object, node: &Object) -> bool {
    let matches = |label: &&str| {
        let Some(zones) = volume.label(label) else { return true };
        let own = node.label(label).or_else(|| node.label(&label.replace("failure-domain.beta.", "topology.")));
        zones.split("__").any(|zone| Some(zone.trim()) == own)
    };
    ZONES.iter().all(matches) || ZONES.iter().all(|label| node.label(label).is_none())
}

fn bind(volume: &Object, claim: &Object) -> Object {
    let mut next = volume.clone();
    if volume["spec"]["claimRef"].is_null() {
        next["metadata"]["annotations"][BOUND_BY_CONTROLLER] = "yes".into();
    }
    next["spec"]["claimRef"] = serde_json::json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "namespace": claim.namespace(),
        "name": claim.name(),
        "uid": claim.uid(),
        "resourceVersion": claim.resource_version(),
    });
    next
}

#[cfg(test)]
mod tests {
    use api_client::Change;
    use serde_json::{Value, json};

    use super::*;
    use crate::storage::Kind;

    fn put(storage: &mut Storage, kind: Kind, object: Value) {
        storage.change(kind, &Change { old: None, new: Some(Arc::new(object)) });
    }

    fn world() -> (Cluster, Storage, Pod) {
        let mut cluster = Cluster::default();
        for name in ["a", "b"] {
            let metadata = json!({"name": name, "labels": {"kubernetes.io/hostname": name}});
            cluster.set_node(Arc::new(json!({"metadata": metadata})));
        }
        let mut storage = Storage::default();
        let class = |name: &str, provisioner: &str| json!({"metadata": {"name": name}, "provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer"});
        put(&mut storage, Kind::Class, class("local", "kubernetes.io/no-provisioner"));
        put(&mut storage, Kind::Class, class("made", "example.com/disk"));
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        let metadata = json!({"name": "p", "namespace": "n", "uid": "p"});
        (cluster, storage, Pod::read(&json!({"metadata": metadata, "spec": {"volumes": volumes}})))
    }

    fn claim(class: &str, mode: &str) -> Value {
        json!({
            "metadata": {"name": "data", "namespace": "n", "uid": "1"},
            "spec": {
                "storageClassName": class,
                "accessModes": [mode],
                "resources": {"requests": {"storage": "1Gi"}},
            },
        })
    }

    fn reasons(cluster: &Cluster, storage: &Storage, pod: &Pod) -> Vec<String> {
        let volumes = match PodVolumes::read(pod, cluster, storage) {
            Ok(volumes) => volumes.unwrap(),
            Err((_, reason)) => return vec![reason],
        };
        let rejection = |slot| volumes.reject(slot, &Supposed::default(), PluginSet::all());
        (0..2).map(|slot| rejection(slot).map_or(String::new(), |rejection| rejection.reasons[0].to_string())).collect()
    }

    #[test]
    fn a_claim_without_volume_takes_one_near_the_pod() {
        let (cluster, mut storage, pod) = world();
        assert_eq!(reasons(&cluster, &storage, &pod), ["persistentvolumeclaim \"data\" not found"]);
        put(&mut storage, Kind::Claim, claim("local", "ReadWriteOnce"));
        let none = "node(s) didn't find available persistent volumes to bind";
        assert_eq!(reasons(&cluster, &storage, &pod), [none, none]);

        let here = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["b"]});
        put(
            &mut storage,
            Kind::Volume,
            json!({
                "metadata": {"name": "disk"},
                "spec": {
                    "storageClassName": "local",
                    "accessModes": ["ReadWriteOnce"],
                    "capacity": {"storage": "5Gi"},
                    "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
                },
                "status": {"phase": "Available"},
            }),
        );
        assert_eq!(reasons(&cluster, &storage, &pod), [none, ""]);
        let bindings = PodVolumes::read(&pod, &cluster, &storage).unwrap().unwrap().bindings(1).unwrap();
        assert_eq!(bindings.volumes[0]["spec"]["claimRef"]["name"], "data");
        // Another pod's claim was faster.
        let mut other = bindings.clone();
        other.volumes[0]["spec"]["claimRef"]["uid"] = "other".into();
        storage.assume(&other);
        assert_eq!(reasons(&cluster, &storage, &pod), [none, none]);
    }

    #[test]
    fn a_volume_can_be_made_on_any_node_but_used_by_one_pod() {
        let (mut cluster, mut storage, pod) = world();
        put(&mut storage, Kind::Claim, claim("made", "ReadWriteOncePod"));
        assert_eq!(reasons(&cluster, &storage, &pod), ["", ""]);
        let bindings = PodVolumes::read(&pod, &cluster, &storage).unwrap().unwrap().bindings(0).unwrap();
        assert_eq!(bindings.claims[0].annotation(SELECTED_NODE), Some("a"));

        let mut other = pod.clone();
        other.key.name = "other".into();
        cluster.place(Arc::new(other), "a");
        assert!(reasons(&cluster, &storage, &pod)[1].contains("ReadWriteOncePod"));
        put(&mut storage, Kind::Claim, claim("", "ReadWriteOnce"));
        assert_eq!(reasons(&cluster, &storage, &pod), ["pod has unbound immediate PersistentVolumeClaims"]);
    }
}
