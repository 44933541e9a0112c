//! Which waiting pods a change may help: those whose rejecting rules would now say something else.

use api_client::Key;
use schema::Object;

use crate::{
    cluster::{Cluster, Slot},
    node_rules,
    plugin::Plugin,
    pod::Pod,
    profile::Profile,
    queue::Queued,
    storage::Kind,
};

pub enum Cause<'a> {
    /// A node came or changed; whether its labels or taints did.
    Node(Slot, bool),
    /// A node was deleted, and maybe a topology domain with it.
    NodeGone,
    /// The labels of a namespace changed.
    Namespace,
    /// A pod came to a node, or changed its labels there.
    Came(&'a Pod),
    /// A pod left its node, or takes less of it.
    Left(Slot, &'a Pod),
    /// A claim, volume or class is new or other.
    Storage(Kind, &'a Object),
}

const BY_NODE: [Plugin; 6] = [
    Plugin::NodeUnschedulable,
    Plugin::TaintToleration,
    Plugin::NodeAffinity,
    Plugin::NodePorts,
    Plugin::NodeResourcesFit,
    Plugin::NodeDeclaredFeatures,
];

const BY_VOLUMES: [Plugin; 4] =
    [Plugin::VolumeRestrictions, Plugin::NodeVolumeLimits, Plugin::VolumeBinding, Plugin::VolumeZone];

pub fn helps(cause: &Cause<'_>, queued: &Queued, cluster: &Cluster, profile: &Profile) -> bool {
    let (pod, by) = (&queued.pod, queued.rejected_by);
    let on_node = |slot: Slot| {
        let node = &cluster.nodes()[slot];
        let suits = |object: &Object| node_rules::reject(profile, &pod.needs, node, object, &node.taken).is_none();
        BY_NODE.iter().any(|plugin| by.contains(*plugin)) && node.object.as_deref().is_some_and(suits)
    };
    let in_spread = |other: &Pod| {
        by.contains(Plugin::PodTopologySpread)
            && other.key.namespace == pod.key.namespace
            && pod.spread.as_ref().is_none_or(|spread| spread.iter().any(|one| one.labels.matches(&other.labels)))
    };
    let by_affinity = by.contains(Plugin::InterPodAffinity);
    let by_volumes = BY_VOLUMES.iter().any(|plugin| by.contains(*plugin));
    match cause {
        Cause::Storage(Kind::Claim, claim) => {
            let key = Key::of(claim);
            by_volumes && pod.claims.iter().any(|own| own.key == key)
        }
        Cause::Storage(Kind::Attachment, _) => by.contains(Plugin::NodeVolumeLimits),
        Cause::Storage(..) => by_volumes,
        Cause::NodeGone => by_affinity || by.contains(Plugin::PodTopologySpread),
        Cause::Namespace => by_affinity,
        Cause::Node(slot, is_relabelled) => {
            on_node(*slot) || (*is_relabelled && (by_affinity || by_volumes || by.contains(Plugin::PodTopologySpread)))
        }
        Cause::Came(other) => {
            let is_needed = || {
                let own = pod.affinity.as_ref().filter(|own| !own.needed.is_empty());
                own.is_some_and(|own| own.needed.iter().all(|term| term.pods.matches(other, cluster)))
            };
            in_spread(other) || (by_affinity && is_needed())
        }
        Cause::Left(slot, other) => {
            let avoids = |one: &Pod, other: &Pod| {
                one.affinity.iter().flat_map(|own| &own.avoided).any(|term| term.pods.matches(other, cluster))
            };
            // The first of a group that keeps together may go anywhere once the last one has left.
            let needs =
                || pod.affinity.iter().flat_map(|own| &own.needed).any(|term| term.pods.matches(other, cluster));
            on_node(*slot)
                || by_volumes
                || in_spread(other)
                || (by_affinity && (avoids(pod, other) || avoids(other, pod) || needs()))
        }
    }
}
