//! The disks and claims that will be full soon. The kubelets measure them, and a server that of its data directory.

use std::{collections::BTreeSet, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use api_client::{
    Client, Selection,
    resource::{NODES, PERSISTENT_VOLUME_CLAIMS},
};
use api_types::ApiObject as _;
use cluster_config::data_dir::DataDir;
use futures::{StreamExt as _, stream};
use http::Method;
use serde::Deserialize;
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    checks::{Check, Checks, Entry},
    nodes::Nodes,
};
use crate::findings::{Finding, size, some_of};

/// Twice the share at which the kubelet evicts pods by default, and less than its removal of images leaves free.
const FREE_PERCENT_MIN: i64 = 10;
const KUBELET_DIR: &str = "/var/lib/kubelet";
const CONCURRENT_REQUESTS: usize = 16;
/// A kubelet waits for the measurements of its volumes, so it takes longer than a probe.
const NODE_TIMEOUT_FACTOR: u32 = 3;
const ALL_NODES_TIMEOUT_FACTOR: u32 = 10;
const DISK: &str = "a disk will be full soon";
const DISK_CURE: &str = "free space on that disk, or enlarge it; `rudder doctor` on that machine shows its disks";
const CLAIM: &str = "a claim will be full soon";
const CLAIM_CURE: &str = "delete files in it, or raise its request with `kubectl edit pvc`. A local-path claim has the \
                          free space of its disk";

/// The parts of a kubelet's `/stats/summary` that are about space.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Summary {
    node: NodeStats,
    pods: Vec<PodStats>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NodeStats {
    fs: Space,
    runtime: RuntimeStats,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RuntimeStats {
    image_fs: Space,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodStats {
    volume: Vec<VolumeStats>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct VolumeStats {
    pvc_ref: Option<ClaimName>,
    #[serde(flatten)]
    space: Space,
}

#[derive(Deserialize)]
struct ClaimName {
    namespace: String,
    name: String,
}

/// A total is 0 if it is not known, or if the file system has no such limit.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Space {
    available_bytes: i64,
    capacity_bytes: i64,
    inodes_free: i64,
    inodes: i64,
}

impl Space {
    /// What is left, if that is little.
    fn shortage(&self) -> Option<String> {
        let is_short = |free: i64, total: i64| free < total / 100 * FREE_PERCENT_MIN;
        if is_short(self.available_bytes, self.capacity_bytes) {
            return Some(format!("{} of {} free", size(self.available_bytes), size(self.capacity_bytes)));
        }
        is_short(self.inodes_free, self.inodes).then(|| format!("{} of {} inodes free", self.inodes_free, self.inodes))
    }
}

/// What the kubelets have answered.
#[derive(Default)]
pub(super) struct Measured {
    disks: Vec<Entry>,
    claims: Vec<Entry>,
    unknown_nodes: BTreeSet<String>,
    /// A claim is measured only while a pod has it. `None` if the claims could not be listed.
    unknown_claims: Option<BTreeSet<String>>,
    seen_claims: BTreeSet<String>,
}

impl Measured {
    pub async fn read(client: &Client, nodes: &Nodes, limit: Duration) -> Self {
        let deadline = Instant::now() + limit * ALL_NODES_TIMEOUT_FACTOR;
        let unknown_nodes = nodes.items.iter().map(|node| node.name.clone()).collect();
        let mut measured = Self { unknown_nodes, ..Self::default() };
        let ready = nodes.items.iter().filter(|node| node.is_ready);
        let requests = Vec::from_iter(ready.map(|node| summary(client, &node.name, limit * NODE_TIMEOUT_FACTOR)));
        let mut answers = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS);
        while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
            if let Some((node, summary)) = answer {
                measured.add(node, &summary);
            }
        }
        let claims = timeout(limit, client.list_names(&PERSISTENT_VOLUME_CLAIMS, &Selection::all())).await;
        measured.unknown_claims = claims.ok().and_then(Result::ok).map(|claims| {
            let names = claims.iter().map(|claim| format!("{}/{}", claim.namespace(), claim.name()));
            names.filter(|name| !measured.seen_claims.contains(name)).collect()
        });
        measured
    }

    fn add(&mut self, node: &str, summary: &Summary) {
        let own = &summary.node.fs;
        if own.capacity_bytes > 0 {
            self.unknown_nodes.remove(node);
        }
        let entry = |subject: &str, kind, text| Entry { subject: subject.to_owned(), kind, text };
        self.disks.extend(own.shortage().map(|left| entry(node, "", format!("{node} has {left}"))));
        // The images and the local-path claims are often on the node's own disk, which is named once.
        let is_named = |space: &Space| space.capacity_bytes == own.capacity_bytes && own.shortage().is_some();
        let shortage = |space: &Space| space.shortage().filter(|_| !is_named(space));
        let images = shortage(&summary.node.runtime.image_fs);
        self.disks.extend(images.map(|left| entry(node, "images", format!("{node} has {left} for images"))));
        for VolumeStats { pvc_ref, space } in summary.pods.iter().flat_map(|pod| &pod.volume) {
            let Some(ClaimName { namespace, name }) = pvc_ref else { continue };
            let claim = format!("{namespace}/{name}");
            if space.capacity_bytes > 0 && self.seen_claims.insert(claim.clone()) {
                self.claims.extend(shortage(space).map(|left| entry(&claim, "", format!("{claim} has {left}"))));
            }
        }
    }

    /// Names the Ready nodes whose kubelet has not answered.
    pub fn not_tried(&self, nodes: &Nodes) -> Option<String> {
        let silent = nodes.items.iter().filter(|node| node.is_ready && self.unknown_nodes.contains(&node.name));
        let silent = Vec::from_iter(silent.map(|node| &node.name));
        (!silent.is_empty()).then(|| format!("the free space of {}", some_of(&silent)))
    }

    pub fn check(mut self, checks: &mut Checks) {
        for entries in [&mut self.disks, &mut self.claims] {
            entries.sort_by(|one, other| one.subject.cmp(&other.subject));
        }
        let warning = checks.add_list(Check::DISK_SPACE, DISK, &self.disks, DISK_CURE);
        checks.findings.extend(warning);
        checks.complete_except(Check::DISK_SPACE, self.unknown_nodes);
        let note = checks.add_list(Check::CLAIM_SPACE, CLAIM, &self.claims, CLAIM_CURE);
        checks.notes.extend(note);
        if let Some(unknown) = self.unknown_claims {
            checks.complete_except(Check::CLAIM_SPACE, unknown);
        }
    }
}

async fn summary<'a>(client: &Client, node: &'a str, limit: Duration) -> Option<(&'a str, Summary)> {
    let path = format!("{}/proxy/stats/summary", NODES.path("", node));
    let json = timeout(limit, client.request_bytes(Method::GET, &path, None)).await.ok()?.ok()?;
    Some((node, serde_json::from_slice(&json).ok()?))
}

/// The data directory or the store may have a disk of its own, which no kubelet reports.
pub(super) fn of_data_dir(data_dir: &DataDir) -> std::io::Result<Option<Finding>> {
    let kubelets = Path::new(KUBELET_DIR).metadata().ok().map(|found| found.dev());
    for path in [data_dir.path().to_owned(), data_dir.store()] {
        // With an external store, the second does not exist.
        if !path.try_exists()? || Some(path.metadata()?.dev()) == kubelets {
            continue;
        }
        let disk = kubelet::inspect::disk(&path)?;
        let space = Space {
            available_bytes: disk.available,
            capacity_bytes: disk.capacity,
            inodes_free: disk.inodes_free,
            inodes: disk.inodes,
        };
        if let Some(left) = space.shortage() {
            return Ok(Some(Finding::warning(format!("{DISK}: that of {} has {left}", path.display()), DISK_CURE)));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn space(free_gibibytes: i64, gibibytes: i64) -> Value {
        json!({"availableBytes": free_gibibytes << 30, "capacityBytes": gibibytes << 30})
    }

    fn claim(name: &str, mut space: Value) -> Value {
        space["pvcRef"] = json!({"namespace": "shop", "name": name});
        space
    }

    fn checked(own: Value, images: Value, volumes: &[Value]) -> Checks {
        let pod = json!({"volume": volumes});
        let summary = json!({"node": {"fs": own, "runtime": {"imageFs": images}}, "pods": [pod, pod]});
        let mut measured = Measured { unknown_nodes: ["a".into(), "b".into()].into(), ..Measured::default() };
        measured.add("a", &serde_json::from_value(summary).unwrap());
        let mut checks = Checks::default();
        measured.check(&mut checks);
        checks
    }

    #[test]
    fn a_disk_is_named_once_with_the_images_and_claims_on_it() {
        let checks = checked(space(9, 100), space(9, 100), &[claim("db", space(9, 100))]);
        assert_eq!(checks.problems(), ["a||a disk will be full soon: a has 9.0 GiB of 100.0 GiB free"]);
        assert_eq!((checks.findings.len(), checks.notes.len()), (1, 0));
    }

    #[test]
    fn other_disks_are_named_even_if_they_have_the_same_size() {
        let inodes = json!({"availableBytes": 900, "capacityBytes": 1000, "inodes": 1000, "inodesFree": 99});
        let volumes = [claim("db", space(1, 100)), claim("mail", inodes), claim("web", space(1, 5)), space(0, 1)];
        let checks = checked(space(10, 100), space(1, 20), &volumes);
        assert_eq!(checks.findings[0].message, "a disk will be full soon: a has 1.0 GiB of 20.0 GiB free for images");
        assert_eq!(
            checks.notes[0].message,
            "a claim will be full soon: shop/db has 1.0 GiB of 100.0 GiB free, shop/mail has 99 of 1000 inodes free"
        );
    }

    #[test]
    fn what_was_not_measured_is_unknown() {
        let checks = checked(space(50, 100), json!({}), &[]);
        assert!(checks.problems().is_empty());
        assert!(checks.has_examined(Check::DISK_SPACE, "a"));
        assert!(!checks.has_examined(Check::DISK_SPACE, "b"));
        assert!(!checks.has_examined(Check::CLAIM_SPACE, "shop/db"));
        assert!(!checked(json!({}), json!({}), &[]).has_examined(Check::DISK_SPACE, "a"));
    }
}
