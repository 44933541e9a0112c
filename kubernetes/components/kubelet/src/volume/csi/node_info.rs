//! Publishes what the drivers report about this node: their ids in an annotation of the Node, their topology in its
//! labels, and both with their volume limits in the CSINode.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use api_client::Patch;
use api_types::{
    ApiObject, Str,
    core::Node,
    meta::{ObjectMeta, OwnerReference},
    storage::{CSINode, CSINodeDriver, VolumeNodeResources},
};
use futures::future::join_all;
use tokio::{sync::watch, time::Instant};
use tracing::{debug, warn};

use super::{Csi, Error, api::NodeGetInfoResponse, driver::Driver};

const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";
const CONFLICT_RETRIES: usize = 5;
const RETRY: Duration = Duration::from_secs(5);
/// The shortest `nodeAllocatableUpdatePeriodSeconds` that validation allows.
const REFRESH_CHECK: Duration = Duration::from_secs(10);

impl Csi {
    /// Creates the CSINode, and restores the drivers' entries when the Node has been created anew.
    pub(super) async fn follow_node(&self, mut node: watch::Receiver<Option<Arc<Node>>>) {
        loop {
            let current = node.borrow_and_update().clone();
            if let Some(current) = current {
                let updating = self.node_info.lock().await;
                let created = self.csi_node(&current).await;
                drop(updating);
                if let Err(error) = created {
                    debug!(%error, "cannot create the CSINode, retrying");
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
                join_all(self.driver_names().iter().map(|name| self.refresh(name))).await;
            }
            if node.changed().await.is_err() {
                return;
            }
        }
    }

    /// Asks each driver for its volume limit as often as its `nodeAllocatableUpdatePeriodSeconds` says.
    pub(super) async fn refresh_limits(&self) {
        let mut last: HashMap<String, Instant> = HashMap::new();
        loop {
            let _ = self.sockets.subscribe().wait_for(|sockets| !sockets.is_empty()).await;
            tokio::time::sleep(REFRESH_CHECK).await;
            let names = self.driver_names();
            let mut due = Vec::new();
            last.retain(|name, _| names.contains(name));
            for name in names {
                let Some(period) = self.driver_spec(&name).await.node_allocatable_update_period_seconds else {
                    continue;
                };
                if last.get(&name).is_none_or(|last| last.elapsed().as_secs() >= period.unsigned_abs()) {
                    last.insert(name.clone(), Instant::now());
                    due.push(name);
                }
            }
            // A driver that hangs must not delay the next round of the others for long.
            join_all(due.iter().map(|name| tokio::time::timeout(REFRESH_CHECK, self.refresh(name)))).await;
        }
    }

    fn driver_names(&self) -> Vec<String> {
        self.sockets.borrow().keys().cloned().collect()
    }

    /// Updates the entries of a registered driver.
    pub(super) async fn refresh(&self, name: &str) {
        let refreshed = async {
            let Some(socket) = self.socket(name) else { return Ok(()) };
            let info = Driver::new(name, &socket).info().await?;
            let _updating = self.node_info.lock().await;
            if self.socket(name).is_some() { self.write_node_info(name, Some(&info)).await } else { Ok(()) }
        };
        if let Err(error) = refreshed.await {
            warn!(%error, driver = name, "cannot update a CSI driver in the CSINode");
        }
    }

    /// Sets a driver's entries, or removes them. The caller holds the lock `node_info`.
    pub(super) async fn write_node_info(&self, name: &str, info: Option<&NodeGetInfoResponse>) -> Result<(), Error> {
        if info.is_some_and(|info| info.node_id.is_empty()) {
            return Err(Error::NoNodeId);
        }
        for _ in 0..CONFLICT_RETRIES {
            match self.try_write_node_info(name, info).await {
                Err(Error::Api(error)) if error.is_conflict() => {}
                done => return done,
            }
        }
        self.try_write_node_info(name, info).await
    }

    async fn try_write_node_info(&self, name: &str, info: Option<&NodeGetInfoResponse>) -> Result<(), Error> {
        let node = self.client.api::<Node>().get("", &self.node_name).await?;
        let patch = Patch::strategic_diff(&node, &with_driver(&node, name, info)?);
        if !patch.is_empty() {
            let patch = patch.with_resource_version(node.resource_version());
            self.client.api::<Node>().patch("", &self.node_name, &patch).await?;
        }

        let mut csi_node = self.csi_node(&node).await?;
        let wanted = info.map(|info| entry(name, info));
        let present = csi_node.spec.drivers.iter().find(|driver| driver.name == name).cloned();
        if present == wanted {
            return Ok(());
        }
        csi_node.spec.drivers.retain(|driver| driver.name != name);
        // Only the limit of an entry may be updated. For any other change it is removed first.
        let fixed = |driver: &CSINodeDriver| (driver.node_id.clone(), driver.topology_keys.clone());
        if present.as_ref().zip(wanted.as_ref()).is_some_and(|(present, wanted)| fixed(present) != fixed(wanted)) {
            csi_node = self.client.api().update(&csi_node).await?;
        }
        csi_node.spec.drivers.extend(wanted);
        self.client.api().update(&csi_node).await?;
        Ok(())
    }

    /// The CSINode, which is created if it is missing and adopted if it belongs to an earlier Node of this name.
    async fn csi_node(&self, node: &Node) -> Result<CSINode, api_client::Error> {
        let owner = OwnerReference {
            api_version: "v1".into(),
            kind: "Node".into(),
            name: node.metadata.name.clone(),
            uid: node.metadata.uid.clone(),
            ..OwnerReference::default()
        };
        let api = || self.client.api::<CSINode>();
        match api().get("", &self.node_name).await {
            Ok(found) if found.metadata.owner_references.iter().any(|other| other.uid == owner.uid) => Ok(found),
            Ok(mut found) => {
                found.metadata.owner_references = [owner].into();
                found.spec.drivers.clear();
                api().update(&found).await
            }
            Err(error) if error.is_not_found() => {
                let metadata = ObjectMeta { owner_references: [owner].into(), ..ObjectMeta::named("", node.name()) };
                api().create(&CSINode { metadata, ..CSINode::default() }).await
            }
            Err(error) => Err(error),
        }
    }
}

/// Topology labels outlive their driver, because volumes and other drivers may depend on them.
fn with_driver(node: &Node, name: &str, info: Option<&NodeGetInfoResponse>) -> Result<Node, Error> {
    let mut node = node.clone();
    let ids = node.annotation(NODE_IDS).and_then(|ids| serde_json::from_str(ids).ok());
    let mut ids: BTreeMap<String, String> = ids.unwrap_or_default();
    ids.remove(name);
    ids.extend(info.map(|info| (name.to_owned(), info.node_id.clone())));
    if ids.is_empty() {
        node.metadata.annotations.remove(NODE_IDS);
    } else {
        node.metadata.annotations.insert(NODE_IDS, serde_json::json!(ids).to_string());
    }
    for (key, reported) in info.into_iter().flat_map(segments) {
        if let Some(label) = node.metadata.labels.insert(key.as_str(), reported.as_str())
            && label != reported.as_str()
        {
            return Err(Error::TopologyCollision { key: key.clone(), reported: reported.clone(), label });
        }
    }
    Ok(node)
}

fn segments(info: &NodeGetInfoResponse) -> BTreeMap<&String, &String> {
    info.accessible_topology.iter().flat_map(|topology| &topology.segments).collect()
}

fn entry(name: &str, info: &NodeGetInfoResponse) -> CSINodeDriver {
    let count = Some(i32::try_from(info.max_volumes_per_node).unwrap_or(i32::MAX));
    let allocatable = VolumeNodeResources { count, ..VolumeNodeResources::default() };
    CSINodeDriver {
        name: name.into(),
        node_id: info.node_id.as_str().into(),
        topology_keys: segments(info).into_keys().map(|key| Str::from(key.as_str())).collect(),
        allocatable: (info.max_volumes_per_node > 0).then(|| allocatable.into()),
        ..CSINodeDriver::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::api::Topology, *};
    use crate::spec::fixture;

    #[test]
    fn a_driver_changes_only_its_own_part_of_the_node() {
        let metadata = json!({"labels": {"zone": "a"}, "annotations": {NODE_IDS: r#"{"other":"1"}"#}});
        let node: Node = fixture(json!({"metadata": metadata}));
        let info = |key: &str| NodeGetInfoResponse {
            node_id: "2".into(),
            max_volumes_per_node: -1,
            accessible_topology: Some(Topology { segments: [(key.into(), "b".into())].into() }),
        };
        let added = with_driver(&node, "own", Some(&info("rack"))).unwrap();
        assert_eq!(added.annotation(NODE_IDS), Some(r#"{"other":"1","own":"2"}"#));
        let removed = with_driver(&added, "own", None).unwrap();
        assert_eq!((removed.annotation(NODE_IDS), removed.label("rack")), (node.annotation(NODE_IDS), Some("b")));
        assert!(matches!(with_driver(&node, "own", Some(&info("zone"))), Err(Error::TopologyCollision { .. })));
        assert_eq!(entry("own", &info("rack")).allocatable, None);
    }
}
