//! Disks that a pod names directly, and that two pods of a node cannot both write (`plugins/volumerestrictions`).

use schema::{Object, ObjectExt};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Disk {
    kind: &'static str,
    id: String,
    is_shareable: bool,
}

impl Disk {
    pub fn read_all(pod: &Object) -> Vec<Self> {
        let mut disks = Vec::new();
        for volume in pod.items("/spec/volumes") {
            for (kind, field) in
                [("gcePersistentDisk", "/pdName"), ("awsElasticBlockStore", "/volumeID"), ("iscsi", "/iqn")]
            {
                let Some(source) = volume.get(kind).filter(|source| source.is_object()) else { continue };
                let is_shareable = source.flag("/readOnly") && kind != "awsElasticBlockStore";
                disks.push(Self { kind, id: source.text(field).to_owned(), is_shareable });
            }
            // One monitor in common means the same Ceph cluster.
            let rbd = &volume["rbd"];
            disks.extend(rbd.items("/monitors").iter().map(|monitor| Self {
                kind: "rbd",
                id: format!("{monitor} {} {}", rbd["pool"], rbd["image"]),
                is_shareable: rbd.flag("/readOnly"),
            }));
        }
        disks
    }

    pub fn collides(&self, other: &Self) -> bool {
        self.kind == other.kind && self.id == other.id && !(self.is_shareable && other.is_shareable)
    }
}
