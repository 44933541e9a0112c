//! Asks nodes what their disks hold of volumes, and compares that with the PersistentVolumes.

use std::{collections::BTreeSet, path::Path, time::Duration};

use anyhow::Context as _;
use api_client::Client;
use http::Method;
use kubelet::inventory::{Directory, Root};
use tokio::time::timeout;

use crate::state::{Volume, printable};

/// It leaves the node the time to give up on a disk that hangs.
const TIMEOUT: Duration = Duration::from_secs(10);

/// What one node has answered.
#[derive(Debug)]
pub struct Inventory {
    pub node: String,
    roots: Vec<Root>,
}

/// A directory that no claim uses, and that only the user removes.
#[derive(Debug, PartialEq, Eq)]
pub struct Unused {
    /// The volume whose data it has. That may be deleted.
    pub volume: String,
    pub path: String,
}

impl Inventory {
    /// `None` from a node of an earlier release.
    pub async fn read(client: &Client, node: &str) -> anyhow::Result<Option<Self>> {
        let path = format!("/api/v1/nodes/{node}/proxy/localVolumes");
        match timeout(TIMEOUT, client.request_bytes(Method::GET, &path, None)).await.context("it does not answer")? {
            Err(error) if error.code() == Some(404) => Ok(None),
            response => Ok(Some(Self { node: node.to_owned(), roots: serde_json::from_slice(&response?)? })),
        }
    }

    fn root(&self, volume: &Volume) -> Option<&Root> {
        self.roots.iter().find(|root| Path::new(&volume.directory).parent() == Some(&root.path))
    }

    /// Why no pod can use the directory of a volume of this node. `None` also if the node does not know its root.
    pub fn fault(&self, volume: &Volume) -> Option<String> {
        let root = self.root(volume)?;
        let fault = match (&root.error, root.directories.iter().find(|directory| directory.name == volume.name)) {
            (Some(error), _) | (_, Some(Directory { error: Some(error), .. })) => error.clone(),
            (None, None) => format!("the directory {} is missing; its disk may not be mounted", volume.directory),
            (None, Some(found)) => {
                format!("the directory {} {}", volume.directory, volume.origin.check(found.mark).err()?)
            }
        };
        Some(printable(&fault))
    }

    /// Whether the volume's data is in its place or in the trash. `None` if the node cannot tell.
    pub fn has_data(&self, volume: &Volume) -> Option<bool> {
        let root = self.root(volume).filter(|root| root.error.is_none())?;
        let is_found =
            root.trashed.contains(&volume.name) || root.directories.iter().any(|found| found.name == volume.name);
        (is_found || root.has_trash).then_some(is_found)
    }

    pub fn is_mount_point(&self, volume: &Volume) -> bool {
        let mut directories = self.root(volume).into_iter().flat_map(|root| &root.directories);
        directories.any(|found| found.name == volume.name && found.is_mount_point)
    }

    /// `volumes` are the cluster's local-path volumes, and `names` those of all its PersistentVolumes.
    pub fn unused(&self, volumes: &[Volume], names: &BTreeSet<String>) -> Vec<Unused> {
        // Nodes may share a root, so only a mark shows that a directory is not the one that another node uses.
        let is_unused = |directory: &&Directory| match volumes.iter().find(|volume| volume.name == directory.name) {
            Some(volume) => {
                volume.nodes().all(|node| node != self.node) && volume.origin.check(directory.mark).is_err()
            }
            None => directory.is_own && !names.contains(&directory.name),
        };
        let mut unused = Vec::new();
        for root in &self.roots {
            let set_aside = root.set_aside.iter().map(|(volume, name)| (volume, name));
            let left = root.directories.iter().filter(is_unused).map(|directory| (&directory.name, &directory.name));
            unused.extend(set_aside.chain(left).map(|(volume, name)| Unused {
                volume: volume.clone(),
                path: printable(&root.path.join(name).to_string_lossy()),
            }));
        }
        unused
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::state::Place;

    fn volume(name: &str, node: &str) -> Volume {
        let home = Place { node: node.into(), hostname: node.into() };
        let mut volume = Volume { name: name.into(), directory: format!("/v/{name}"), home, ..Volume::default() };
        volume.origin.generation = 1;
        volume
    }

    fn inventory() -> Inventory {
        let marked =
            |name: &str, generation: u64| json!({"name": name, "isOwn": true, "mark": {"generation": generation}});
        let directories = json!([
            marked("current", 1),
            marked("outdated", 0),
            marked("deleted", 0),
            marked("ephemeral", 0),
            {"name": "another-provisioners"},
            {"name": "unmounted", "error": "its disk is missing"},
        ]);
        let roots = json!([
            {"path": "/v", "directories": directories, "setAside": [["current", "current.old"]], "trashed": ["trashed"],
             "hasTrash": true},
            {"path": "/empty"},
            {"path": "/hung", "error": "the disk does not respond"},
        ]);
        Inventory { node: "a".into(), roots: serde_json::from_value(roots).unwrap() }
    }

    #[test]
    fn a_volume_without_a_usable_directory_has_a_fault() {
        let inventory = inventory();
        for (directory, fault, has_data) in [
            ("/v/current", None, Some(true)),
            ("/v/outdated", Some("is out of date"), Some(true)),
            ("/v/unmounted", Some("its disk is missing"), Some(true)),
            ("/v/trashed", Some("/v/trashed is missing"), Some(true)),
            ("/v/gone", Some("/v/gone is missing"), Some(false)),
            ("/empty/current", Some("may not be mounted"), None),
            ("/hung/current", Some("does not respond"), None),
            ("/unknown/current", None, None),
        ] {
            let volume = Volume { directory: directory.into(), ..volume(directory.rsplit('/').next().unwrap(), "a") };
            let found = inventory.fault(&volume);
            assert_eq!(found.is_some(), fault.is_some(), "{directory}");
            assert!(found.unwrap_or_default().contains(fault.unwrap_or_default()), "{directory}");
            assert_eq!(inventory.has_data(&volume), has_data, "{directory}");
        }
    }

    #[test]
    fn a_directory_that_another_node_may_use_is_never_called_unused() {
        let volumes = [volume("current", "b"), volume("outdated", "b")];
        let names = ["current", "outdated", "ephemeral"].map(str::to_owned).into();
        let paths: Vec<String> = inventory().unused(&volumes, &names).into_iter().map(|one| one.path).collect();
        assert_eq!(paths, ["/v/current.old", "/v/outdated", "/v/deleted"]);
    }
}
