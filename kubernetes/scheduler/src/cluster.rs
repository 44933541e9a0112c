//! The nodes, and the pods on each: what the watches show, and what is decided already but not shown yet.

use std::{
    collections::{HashMap, HashSet, hash_map::Entry},
    sync::Arc,
};

use api_client::Key;
use schema::{Object, ObjectExt, Taint};

use crate::{
    amounts::Amounts,
    disks::Disk,
    pod::{Pod, Port},
    pod_affinity::Bonds,
    selector::Labels,
};

/// A node's place in every column.
pub type Slot = usize;

#[derive(Default)]
pub struct Cluster {
    slots: HashMap<String, Slot>,
    nodes: Vec<Node>,
    free: Vec<Slot>,
    places: HashMap<Key, Slot>,
    images: HashMap<String, Image>,
    namespaces: HashMap<String, Labels>,
    bonds: Bonds,
    /// How many pods with a node use a claim.
    users: HashMap<Key, usize>,
    /// Grows with each change of a node or its pods.
    version: u64,
    images_version: u64,
    labels_version: u64,
    namespaces_version: u64,
    there: usize,
}

#[derive(Default)]
pub struct Node {
    pub name: String,
    /// `None` while only pods speak of the node.
    pub object: Option<Arc<Object>>,
    pub taints: Vec<Taint>,
    pub has: Amounts,
    pub pods_max: usize,
    pub taken: Taken,
    pub pods: Vec<Arc<Pod>>,
    /// The cluster's version at the last change.
    pub version: u64,
}

/// What a node's pods take together.
#[derive(Clone, Debug, Default)]
pub struct Taken {
    pub amounts: Amounts,
    pub ports: Vec<Port>,
    pub disks: Vec<Disk>,
    pub pods: usize,
}

impl Taken {
    pub fn add(&mut self, pod: &Pod) {
        self.amounts.add(&pod.needs.amounts);
        self.ports.extend(pod.needs.ports.iter().cloned());
        self.disks.extend(pod.needs.disks.iter().cloned());
        self.pods += 1;
    }

    pub fn remove(&mut self, pod: &Pod) {
        self.amounts.subtract(&pod.needs.amounts);
        for port in &pod.needs.ports {
            if let Some(place) = self.ports.iter().position(|taken| taken == port) {
                self.ports.swap_remove(place);
            }
        }
        for disk in &pod.needs.disks {
            if let Some(place) = self.disks.iter().position(|taken| taken == disk) {
                self.disks.swap_remove(place);
            }
        }
        self.pods -= 1;
    }
}

#[derive(Default)]
struct Image {
    bytes: i64,
    on: HashSet<Slot>,
}

impl Cluster {
    /// All places, also free ones.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// How many nodes there are.
    pub fn len(&self) -> usize {
        self.there
    }

    /// How many pods have a node.
    pub fn pods(&self) -> usize {
        self.places.len()
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    /// Grows with each change of the images on nodes or of the number of nodes.
    pub fn images_version(&self) -> u64 {
        self.images_version
    }

    /// Grows with each change of nodes' labels.
    pub fn labels_version(&self) -> u64 {
        self.labels_version
    }

    pub fn namespaces_version(&self) -> u64 {
        self.namespaces_version
    }

    pub fn bonds(&self) -> &Bonds {
        &self.bonds
    }

    /// How many pods on nodes use the claim.
    pub fn users(&self, claim: &Key) -> usize {
        self.users.get(claim).copied().unwrap_or(0)
    }

    pub fn namespace(&self, name: &str) -> &Labels {
        static NONE: Labels = Labels::NONE;
        self.namespaces.get(name).unwrap_or(&NONE)
    }

    pub fn set_namespace(&mut self, name: &str, labels: Option<Labels>) {
        let before = match labels.clone() {
            Some(labels) => self.namespaces.insert(name.to_owned(), labels),
            None => self.namespaces.remove(name),
        };
        if before != labels {
            self.namespaces_version += 1;
        }
    }

    pub fn slot(&self, name: &str) -> Option<Slot> {
        self.slots.get(name).copied().filter(|slot| self.nodes[*slot].object.is_some())
    }

    pub fn set_node(&mut self, object: Arc<Object>) -> Slot {
        let slot = self.slot_for(object.name());
        let node = &mut self.nodes[slot];
        let allocatable = &object["status"]["allocatable"];
        node.taints = Taint::of_node(&object);
        node.has = Amounts::read(allocatable);
        node.pods_max = allocatable.text("/pods").parse().unwrap_or(0);
        let before = node.object.replace(object.clone());
        if before.as_ref().is_none_or(|before| before["metadata"]["labels"] != object["metadata"]["labels"]) {
            self.labels_version += 1;
        }
        if before.is_none() {
            self.there += 1;
            self.images_version += 1;
        }
        if before.is_none_or(|before| before["status"]["images"] != object["status"]["images"]) {
            self.set_images(slot, &object);
        }
        self.touch(slot);
        slot
    }

    /// Takes over a state of a node that counts like the one before. `false` if the node is not known.
    pub fn keep_node(&mut self, object: &Arc<Object>) -> bool {
        let Some(slot) = self.slot(object.name()) else { return false };
        self.nodes[slot].object = Some(object.clone());
        true
    }

    pub fn remove_node(&mut self, name: &str) {
        let Some(slot) = self.slot(name) else { return };
        self.nodes[slot].object = None;
        self.there -= 1;
        self.labels_version += 1;
        self.set_images(slot, &Object::Null);
        self.touch(slot);
        self.free_if_empty(slot);
    }

    fn set_images(&mut self, slot: Slot, node: &Object) {
        self.images.retain(|_, image| {
            image.on.remove(&slot);
            !image.on.is_empty()
        });
        for image in node.items("/status/images") {
            for name in image.items("/names").iter().filter_map(|name| name.as_str()) {
                let entry = self.images.entry(name.to_owned()).or_default();
                entry.bytes = image.int("/sizeBytes").unwrap_or(0);
                entry.on.insert(slot);
            }
        }
        self.images_version += 1;
    }

    /// Where an image is, and what it counts: its size, less if few nodes have it.
    pub fn image(&self, name: &str) -> Option<(i64, impl Iterator<Item = Slot>)> {
        let image = self.images.get(name)?;
        let spread = image.on.len() as f64 / self.there.max(1) as f64;
        Some(((image.bytes as f64 * spread) as i64, image.on.iter().copied()))
    }

    /// Puts a pod on a node, which need not be there yet. Says whether that is new.
    pub fn place(&mut self, pod: Arc<Pod>, node: &str) -> bool {
        let slot = self.slot_for(node);
        if let Some(before) = self.places.get(&pod.key).copied() {
            let known = self.nodes[before].pods.iter_mut().find(|known| known.key == pod.key);
            if let Some(known) = known
                && before == slot
                && known.uid == pod.uid
                && known.counts_like(&pod)
            {
                *known = pod;
                return false;
            }
            self.remove(&pod.key);
        }
        // Removing it may have freed the place.
        let slot = self.slot_for(node);
        self.places.insert(pod.key.clone(), slot);
        self.nodes[slot].taken.add(&pod);
        if let Some(affinity) = &pod.affinity {
            self.bonds.count(affinity, slot, 1);
        }
        for claim in &pod.claims {
            *self.users.entry(claim.key.clone()).or_default() += 1;
        }
        self.nodes[slot].pods.push(pod);
        self.touch(slot);
        true
    }

    /// The pod with this key that counts on a node.
    pub fn placed(&self, key: &Key) -> Option<(Slot, Arc<Pod>)> {
        let slot = *self.places.get(key)?;
        Some((slot, self.nodes[slot].pods.iter().find(|pod| pod.key == *key)?.clone()))
    }

    pub fn remove(&mut self, key: &Key) -> Option<(Slot, Arc<Pod>)> {
        let slot = self.places.remove(key)?;
        let node = &mut self.nodes[slot];
        let place = node.pods.iter().position(|pod| pod.key == *key)?;
        let pod = node.pods.swap_remove(place);
        node.taken.remove(&pod);
        if let Some(affinity) = &pod.affinity {
            self.bonds.count(affinity, slot, -1);
        }
        for claim in &pod.claims {
            if let Entry::Occupied(mut users) = self.users.entry(claim.key.clone()) {
                *users.get_mut() -= 1;
                if *users.get() == 0 {
                    users.remove();
                }
            }
        }
        self.touch(slot);
        self.free_if_empty(slot);
        Some((slot, pod))
    }

    fn slot_for(&mut self, name: &str) -> Slot {
        if let Some(slot) = self.slots.get(name) {
            return *slot;
        }
        let slot = self.free.pop().unwrap_or_else(|| {
            self.nodes.push(Node::default());
            self.nodes.len() - 1
        });
        self.nodes[slot].name = name.to_owned();
        self.slots.insert(name.to_owned(), slot);
        slot
    }

    fn free_if_empty(&mut self, slot: Slot) {
        let node = &mut self.nodes[slot];
        if node.object.is_none() && node.pods.is_empty() {
            self.slots.remove(&node.name);
            *node = Node { version: node.version, ..Node::default() };
            self.free.push(slot);
        }
    }

    fn touch(&mut self, slot: Slot) {
        self.version += 1;
        self.nodes[slot].version = self.version;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(name: &str) -> Arc<Pod> {
        let port = json!({"hostPort": 80});
        let container = json!({"ports": [port], "resources": {"requests": {"cpu": "1"}}});
        let metadata = json!({"namespace": "a", "name": name, "uid": name});
        Arc::new(Pod::read(&json!({"metadata": metadata, "spec": {"containers": [container]}})))
    }

    #[test]
    fn pods_may_come_before_their_node_and_leave_after_it() {
        let mut cluster = Cluster::default();
        assert!(cluster.place(pod("x"), "n"));
        assert_eq!((cluster.slot("n"), cluster.len()), (None, 0));
        let slot = cluster.set_node(Arc::new(json!({"metadata": {"name": "n"}})));
        assert_eq!((cluster.nodes()[slot].taken.amounts.cpu, cluster.len()), (1000, 1));

        let version = cluster.version();
        assert!(!cluster.place(pod("x"), "n"));
        assert_eq!(cluster.version(), version);

        cluster.remove_node("n");
        assert_eq!(cluster.remove(&pod("x").key).unwrap().1.uid, "x");
        assert_eq!(cluster.set_node(Arc::new(json!({"metadata": {"name": "m"}}))), slot);
        assert!(cluster.nodes()[slot].taken.ports.is_empty());
    }
}
