//! Publishes the nodes' room as CSIStorageCapacity objects, by which the scheduler chooses a node. They exist only while
//! a claim of their class waits, so an idle cluster asks and writes nothing.

use std::collections::BTreeMap;

use api_client::{Client, DeleteOptions, Error, Informer};
use api_types::{
    ApiObject as _,
    meta::{LabelSelector, ObjectMeta},
    storage::CSIStorageCapacity,
};
use local_volume::state::HOSTNAME_LABEL;
use schema::{Format, Quantity};
use sha2::{Digest as _, Sha256};

use super::Waiting;
use crate::placement::{Cluster, place};

pub const NAMESPACE: &str = "kube-system";
pub const LABEL: &str = "rudder.io/room";
/// A capacity keeps so many of its leading bits, so that not every written file changes it.
const SIGNIFICANT_BITS: u32 = 7;

pub async fn publish(
    client: &Client,
    present: &Informer<CSIStorageCapacity>,
    waiting: &[Waiting],
    cluster: &Cluster,
) -> Result<(), Error> {
    let api = || client.api::<CSIStorageCapacity>();
    let mut wanted = objects(waiting, cluster);
    for old in present.list("") {
        match wanted.remove(old.name()) {
            Some(new) if new.node_topology == old.node_topology && new.capacity == old.capacity => {}
            Some(new) if new.node_topology == old.node_topology => {
                api().update(&CSIStorageCapacity { capacity: new.capacity, ..(*old).clone() }).await?;
            }
            _ => api().delete(NAMESPACE, old.name(), &DeleteOptions::default()).await?,
        }
    }
    for new in wanted.values() {
        api().create(new).await?;
    }
    Ok(())
}

fn objects(waiting: &[Waiting], cluster: &Cluster) -> BTreeMap<String, CSIStorageCapacity> {
    // An ephemeral volume is never replicated, and must not wait for what the other claims of its class lack.
    let mut classes: BTreeMap<&str, (&str, bool)> = BTreeMap::new();
    for Waiting { class, wish, .. } in waiting {
        if let Ok((root, image)) = wish {
            classes.entry(class.name()).or_insert((root, true)).1 &= image.is_replicated;
        }
    }
    let mut objects = BTreeMap::new();
    for (class, (root, is_replicated)) in classes {
        let rooms =
            cluster.nodes.iter().filter_map(|(name, node)| Some((cluster.room(name, root, is_replicated).ok()?, node)));
        let mut rooms = Vec::from_iter(rooms);
        rooms.sort_by_key(|(room, _)| std::cmp::Reverse(*room));
        // A replicated volume is no larger than what the node with the second most room can take.
        let limit = if is_replicated { rooms.get(1).map_or(0, |(room, _)| *room) } else { u64::MAX };
        for (room, node) in rooms {
            let name = format!("rudder-{}", hex::encode(&Sha256::digest(format!("{class}/{}", node.name()))[..10]));
            let metadata = ObjectMeta { labels: [(LABEL, "true")].into(), ..ObjectMeta::named(NAMESPACE, &name) };
            let match_labels = [(HOSTNAME_LABEL, place(node).hostname.as_str())].into();
            let bytes = i64::try_from(round_down(room.min(limit))).unwrap_or(i64::MAX);
            let object = CSIStorageCapacity {
                metadata,
                storage_class_name: class.into(),
                node_topology: Some(LabelSelector { match_labels, ..LabelSelector::default() }.into()),
                capacity: Some(Quantity::new(bytes, Format::Binary).into()),
                ..CSIStorageCapacity::default()
            };
            objects.insert(name, object);
        }
    }
    objects
}

/// To whole mebibytes, as an image's size is rounded up.
fn round_down(bytes: u64) -> u64 {
    let dropped = (u64::BITS - bytes.leading_zeros()).saturating_sub(SIGNIFICANT_BITS).max(20);
    bytes >> dropped << dropped
}
