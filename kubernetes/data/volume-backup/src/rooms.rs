//! Which nodes have room for an image, without I/O. It counts the images that the nodes have yet to allocate.

use std::{cmp::Reverse, path::Path, sync::Arc};

use api_types::{
    ApiObject as _,
    core::{Node, Pod, Taint, TopologySelectorTerm},
    rules::{RequiredNodeAffinity, find_untolerated_taint},
    storage::StorageClass,
};
use local_volume::{
    image::Image,
    printable,
    state::{Place, Volume},
};

use crate::placement::{Cluster, claims, place};

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// How many nodes a message names.
const NAMED_MAX: usize = 5;

/// Why a node cannot take an image.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Lack {
    #[error("it has not reported its room yet")]
    Unknown,
    #[error("{0}")]
    Known(String),
}

/// An image that needs a node.
pub struct Need<'a> {
    pub root: &'a str,
    pub image: &'a Image,
    pub class: Option<&'a StorageClass>,
    /// The namespace and the name of its claim.
    pub claim: (&'a str, &'a str),
}

impl Cluster {
    /// The bytes that new images may take in this root of the node.
    pub(crate) fn room(&self, node: &str, root: &str, is_replicated: bool) -> Result<u64, Lack> {
        let known = |cause: &dyn std::fmt::Display| Lack::Known(printable(&cause.to_string()));
        self.working_node(node).map_err(|_| known(&"it is not ready"))?;
        let roots = self.rooms.reports.get(node).ok_or(Lack::Unknown)?.as_ref().map_err(|cause| known(cause))?;
        let found = roots.iter().find(|found| found.path == Path::new(root)).ok_or(Lack::Unknown)?;
        found.error.as_ref().map_or(Ok(()), |error| Err(known(error)))?;
        let room = found.room.as_ref().ok_or_else(|| known(&"it runs an older Rudder: upgrade it first"))?;
        let lacks = room.lacks.as_ref().or(room.replication_lacks.as_ref().filter(|_| is_replicated));
        lacks.map_or(Ok(()), |lacks| Err(known(lacks)))?;
        let own = self.rooms.promises.iter().filter(|promise| promise.node == node && promise.root == root);
        let owed =
            own.map(|promise| promise.bytes.saturating_sub(room.allocated.get(&promise.volume).map_or(0, |it| *it)));
        Ok(owed.fold(room.bytes, u64::saturating_sub))
    }

    /// Like [`Self::room`], but less than `bytes` is an error.
    pub(crate) fn check_room(&self, node: &str, root: &str, is_replicated: bool, bytes: u64) -> Result<u64, Lack> {
        let room = self.room(node, root, is_replicated)?;
        let [needed, free] = [bytes, room].map(|bytes| bytes >> 20);
        (room >= bytes)
            .then_some(room)
            .ok_or_else(|| Lack::Known(format!("{root} has room for {free} of {needed} MiB")))
    }

    /// The best node for an image, other than those to `avoid`. `beside` is the node of the volume's first copy.
    ///
    /// The claim's pods must be able to follow it, so it prefers a node that they fit, and that has their other volumes.
    pub(crate) fn choose_node(&self, need: &Need, beside: Option<&str>, avoid: Option<&str>) -> Result<Place, Lack> {
        let (namespace, claim) = need.claim;
        let is_user = |pod: &&Arc<Pod>| pod.namespace() == namespace && claims(pod).any(|name| name == claim);
        let users: Vec<&Arc<Pod>> = self.pods.iter().filter(is_user).filter(|pod| !pod.is_terminal()).collect();
        let is_sibling = |other: &&Volume| {
            other.namespace == namespace
                && other.claim != claim
                && !other.is_released
                && users.iter().any(|pod| claims(pod).any(|name| name == other.claim))
        };
        let siblings: Vec<&Volume> = self.volumes.values().filter(is_sibling).collect();
        let zone = beside.and_then(|node| self.nodes.get(node)?.label(ZONE_LABEL));
        let mut candidates = Vec::new();
        let mut lacks = Vec::new();
        for (name, node) in self.nodes.iter().filter(|(name, _)| ![beside, avoid].contains(&Some(name.as_str()))) {
            if !allows(need.class, node) {
                lacks.push((name, Lack::Known("the class's allowedTopologies exclude it".into())));
                continue;
            }
            match self.check_room(name, need.root, need.image.is_replicated, need.image.bytes) {
                Err(lack) => lacks.push((name, lack)),
                Ok(room) => {
                    let shared = siblings.iter().filter(|other| other.replicas.on(name).is_some()).count();
                    let fits = users.iter().all(|pod| may_run_on(pod, node));
                    let is_apart = zone.is_none() || node.label(ZONE_LABEL) != zone;
                    candidates.push(((fits, shared, !node.spec.unschedulable, is_apart, room, Reverse(name)), node));
                }
            }
        }
        // A node that is about to answer may be the one that has the pod's other volumes.
        if lacks.iter().any(|(_, lack)| *lack == Lack::Unknown) {
            return Err(Lack::Unknown);
        }
        let best = candidates.into_iter().max_by_key(|(rank, _)| *rank);
        best.map(|(_, node)| place(node)).ok_or_else(|| Lack::Known(summarize(&lacks)))
    }
}

fn summarize(lacks: &[(&String, Lack)]) -> String {
    if lacks.is_empty() {
        return "the cluster has no other node".into();
    }
    let named = lacks.iter().take(NAMED_MAX).map(|(node, lack)| format!("node {node}: {lack}"));
    let more = (lacks.len() > NAMED_MAX).then(|| format!("{} more", lacks.len() - NAMED_MAX));
    named.chain(more).collect::<Vec<_>>().join("; ")
}

fn allows(class: Option<&StorageClass>, node: &Node) -> bool {
    let matches = |term: &TopologySelectorTerm| {
        let mut requirements = term.match_label_expressions.iter();
        requirements.all(|label| node.labels().get(&label.key).is_some_and(|value| label.values.contains(value)))
    };
    class.is_none_or(|class| class.allowed_topologies.is_empty() || class.allowed_topologies.iter().any(matches))
}

/// A cordon passes, so its taint does not count.
fn may_run_on(pod: &Pod, node: &Node) -> bool {
    let is_lasting = |taint: &Taint| taint.prevents_scheduling() && !taint.key.starts_with("node.kubernetes.io/");
    RequiredNodeAffinity::new(&pod.spec).matches(node)
        && find_untolerated_taint(&node.spec.taints, &pod.spec.tolerations, is_lasting).is_none()
}
