//! Which pods use a volume, and whether they could follow it to another node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api_client::{Client, Selection};
use api_types::{
    ApiObject,
    core::{Node, NodeConditionType, NodeSelector, PersistentVolume, Pod, Taint},
    meta::{ConditionStatus, LabelSelector},
    rules::{ParsedNodeSelector, RequiredNodeAffinity, find_untolerated_taint},
    storage::StorageClass,
};

use local_volume::state::{HOSTNAME_LABEL, Place, Volume};

use crate::promises::Rooms;

/// Kubelets set it from the release on whose nodes copy volumes.
const CREATES_LOCAL_VOLUMES: &str = "rudder.io/creates-local-volumes";

/// Why a volume cannot go to a node.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("there is no node {0}")]
    NoNode(String),
    #[error("node {0} is not ready")]
    NotReady(String),
    #[error("node {0} runs an older Rudder: upgrade it first")]
    OldNode(String),
    #[error("node {0} is cordoned: `kubectl uncordon {0}`")]
    Cordoned(String),
    #[error("the node selector or affinity of pod {pod} does not match node {node}")]
    Affinity { pod: String, node: String },
    #[error("pod {pod} does not tolerate the taint {taint} of node {node}")]
    Taint { pod: String, node: String, taint: String },
    #[error("pod {pod} must not run beside pod {other}, as it would on node {node}")]
    AntiAffinity { pod: String, other: String, node: String },
    #[error("pod {0} has no controller that would create it again: delete it first, and create it afterwards")]
    NoController(String),
    #[error("pod {pod} also uses the claim {claim}, which would stay on node {node}: move both in one command")]
    StaysBehind { pod: String, claim: String, node: String },
    #[error("pod {pod} also uses the claim {claim}, whose volume is not available on node {node}")]
    Unreachable { pod: String, claim: String, node: String },
}

/// What decisions about volumes depend on.
#[derive(Default)]
pub struct Cluster {
    pub volumes: BTreeMap<String, Volume>,
    /// The node affinity of all other volumes, by the namespace and name of their claims.
    pub affinities: BTreeMap<(String, String), NodeSelector>,
    pub nodes: BTreeMap<String, Arc<Node>>,
    /// Those of the namespaces that were read.
    pub pods: Vec<Arc<Pod>>,
    /// The names of the volumes whose claims have opted out of the schedule.
    pub excluded: BTreeSet<String>,
    pub(crate) classes: BTreeMap<String, Arc<StorageClass>>,
    pub(crate) rooms: Rooms,
}

impl Cluster {
    pub fn new(volumes: &[Arc<PersistentVolume>], nodes: Vec<Arc<Node>>) -> Self {
        let nodes = nodes.into_iter().map(|node| (node.name().to_owned(), node)).collect();
        let mut cluster = Self { nodes, ..Self::default() };
        for stored in volumes {
            cluster.rooms.add(stored);
            let required = stored.spec.node_affinity.as_ref().and_then(|affinity| affinity.required.as_ref());
            if let Ok(volume) = Volume::read(stored) {
                cluster.volumes.insert(volume.name.clone(), volume);
            } else if let Some((claim, required)) = stored.spec.claim_ref.as_ref().zip(required) {
                let claim = (claim.namespace.to_string(), claim.name.to_string());
                cluster.affinities.insert(claim, NodeSelector::clone(required));
            }
        }
        cluster
    }

    /// Takes a volume that has just been written.
    pub(crate) fn note(&mut self, stored: &PersistentVolume) {
        self.rooms.promise(stored);
        self.volumes.extend(Volume::read(stored).ok().map(|volume| (volume.name.clone(), volume)));
    }

    pub(crate) async fn read_pods(&mut self, client: &Client, namespace: &str) -> Result<(), api_client::Error> {
        let selection = Selection::all().namespace(namespace);
        let pods = client.api::<Pod>().list_matching(&selection, |pod| claims(pod).next().is_some()).await?;
        self.pods.extend(pods.into_iter().map(Arc::new));
        Ok(())
    }

    /// The pods with the volume's claim that run or may still run. One that was deleted by force does not count.
    pub fn users(&self, volume: &Volume) -> Vec<&Arc<Pod>> {
        let is_live = |pod: &Pod| !pod.is_terminal() && pod.metadata.deletion_grace_period_seconds != Some(0);
        self.pods.iter().filter(|pod| uses(pod, &volume.namespace, &volume.claim) && is_live(pod)).collect()
    }

    /// Whether pods of both have one controller, or one image: some operators make a StatefulSet for each replica.
    pub(crate) fn are_replicas(&self, one: &Volume, other: &Volume) -> bool {
        let are_alike = |a: &Pod, b: &Pod| {
            a.controller().zip(b.controller()).is_some_and(|(a, b)| a.uid == b.uid)
                || a.spec.containers.first().zip(b.spec.containers.first()).is_some_and(|(a, b)| a.image == b.image)
        };
        let theirs = self.users(other);
        self.users(one).iter().any(|own| theirs.iter().any(|pod| are_alike(own, pod)))
    }

    fn volume_of(&self, namespace: &str, claim: &str) -> Option<&Volume> {
        self.volumes.values().find(|volume| volume.is_bound && volume.namespace == namespace && volume.claim == claim)
    }

    /// The volume, and all that pods tie to the same node, also through each other.
    pub fn group<'a>(&'a self, volume: &'a Volume) -> Vec<&'a Volume> {
        let mut group = vec![volume];
        let mut seen = BTreeSet::from([&volume.name]);
        let mut next = 0;
        while let Some(member) = group.get(next).copied() {
            for claim in self.users(member).into_iter().flat_map(|pod| claims(pod)) {
                group.extend(self.volume_of(&member.namespace, claim).filter(|other| seen.insert(&other.name)));
            }
            next += 1;
        }
        group
    }

    /// The node, if it can copy and restore volumes now.
    pub(crate) fn working_node(&self, name: &str) -> Result<&Node, Refusal> {
        let node = self.nodes.get(name).ok_or_else(|| Refusal::NoNode(name.to_owned()))?;
        let ready = node.status.conditions.find(NodeConditionType::Ready);
        if ready.is_none_or(|ready| ready.status != ConditionStatus::True) {
            Err(Refusal::NotReady(name.to_owned()))
        } else if !has_volumes(node) {
            Err(Refusal::OldNode(name.to_owned()))
        } else {
            Ok(node)
        }
    }

    pub fn working_nodes(&self) -> Vec<String> {
        self.nodes.keys().filter(|node| self.working_node(node).is_ok()).cloned().collect()
    }

    /// Checks that the volume's pods come back after an eviction.
    pub(crate) fn check_controllers(&self, volume: &Volume) -> Result<(), Refusal> {
        let bare = self
            .users(volume)
            .into_iter()
            .find(|pod| pod.controller().is_none() && !pod.is_deleted() && !pod.spec.node_name.is_empty());
        bare.map_or(Ok(()), |pod| Err(Refusal::NoController(pod.name().to_owned())))
    }

    /// Checks the required anti-affinity between the volume's pods and those that other volumes of their namespace tie
    /// to a node. The scheduler cannot part them afterwards.
    pub(crate) fn check_apart(&self, volume: &Volume, to: &str) -> Result<(), Refusal> {
        let target = self.working_node(to)?;
        let group = self.group(volume);
        let users = self.users(volume);
        let is_other =
            |other: &&Volume| other.is_bound && other.namespace == volume.namespace && !group.contains(other);
        for other in self.volumes.values().filter(is_other) {
            // A claim that still waits for a lost node is checked against this one when its turn comes.
            let Ok(theirs) = self.working_node(destination(other)) else { continue };
            let is_shared = |key: &str| target.label(key).is_some() && target.label(key) == theirs.label(key);
            for pod in self.users(other) {
                if let Some(own) = users.iter().find(|own| repels(own, pod, &is_shared) || repels(pod, own, &is_shared))
                {
                    let other = pod.name().to_owned();
                    let pod = own.name().to_owned();
                    let node = to.to_owned();
                    return Err(Refusal::AntiAffinity { pod, other, node });
                }
            }
        }
        Ok(())
    }

    /// Checks that the volume's pods can run on the node, if the volumes for which `follows` holds go there too.
    pub(crate) fn check_target(
        &self,
        volume: &Volume,
        to: &str,
        follows: impl Fn(&Volume) -> bool,
    ) -> Result<Place, Refusal> {
        let target = self.working_node(to)?;
        if target.spec.unschedulable {
            return Err(Refusal::Cordoned(to.to_owned()));
        }
        for user in self.users(volume) {
            let pod = user.name().to_owned();
            let node = to.to_owned();
            if !RequiredNodeAffinity::new(&user.spec).matches(target) {
                return Err(Refusal::Affinity { pod, node });
            }
            let taints = &target.spec.taints;
            if let Some(taint) = find_untolerated_taint(taints, &user.spec.tolerations, Taint::prevents_scheduling) {
                return Err(Refusal::Taint { pod, node, taint: taint.key.to_string() });
            }
            for claim in claims(user).filter(|claim| *claim != volume.claim).map(str::to_owned) {
                let other = self.volume_of(&volume.namespace, &claim);
                if let Some(other) = other.filter(|other| !is_available(other, to) && !follows(other)) {
                    return Err(Refusal::StaysBehind { pod, claim, node: destination(other).to_owned() });
                }
                let affinity = self.affinities.get(&(volume.namespace.clone(), claim.clone()));
                if affinity.is_some_and(|required| !ParsedNodeSelector::lazy(required).matches(target)) {
                    return Err(Refusal::Unreachable { pod, claim, node });
                }
            }
        }
        Ok(place(target))
    }
}

/// `is_shared` says whether the two pods' nodes have the same value for a topology key.
fn repels(pod: &Pod, other: &Pod, is_shared: &dyn Fn(&str) -> bool) -> bool {
    let own = pod.spec.affinity.iter().flat_map(|all| &all.pod_anti_affinity);
    own.flat_map(|own| own.required_during_scheduling_ignored_during_execution.iter()).any(|term| {
        let selector = LabelSelector::to_selector_or_nothing(term.label_selector.as_deref());
        is_shared(&term.topology_key)
            && (term.namespaces.is_empty() || term.namespaces.iter().any(|name| name.as_str() == other.namespace()))
            && selector.is_ok_and(|selector| selector.matches_by(|key| other.label(key)))
    })
}

/// Whether the node runs Rudder's kubelet, which keeps the generations of volumes.
pub fn has_volumes(node: &Node) -> bool {
    node.annotation(CREATES_LOCAL_VOLUMES) == Some("true")
}

pub fn place(node: &Node) -> Place {
    Place { node: node.name().to_owned(), hostname: node.label(HOSTNAME_LABEL).unwrap_or(node.name()).to_owned() }
}

/// The node that the volume is on or on its way to.
pub fn destination(volume: &Volume) -> &str {
    volume.transfer.as_ref().map_or(&volume.home.node, |transfer| &transfer.to.node)
}

fn is_available(volume: &Volume, node: &str) -> bool {
    destination(volume) == node || (volume.transfer.is_none() && volume.replicas.is_current_on(node))
}

fn uses(pod: &Pod, namespace: &str, claim: &str) -> bool {
    pod.namespace() == namespace && claims(pod).any(|name| name == claim)
}

/// Ephemeral volumes are left out: a new pod gets new ones.
pub(crate) fn claims(pod: &Pod) -> impl Iterator<Item = &str> {
    pod.spec.volumes.iter().filter_map(|volume| Some(volume.persistent_volume_claim.as_ref()?.claim_name.as_str()))
}
