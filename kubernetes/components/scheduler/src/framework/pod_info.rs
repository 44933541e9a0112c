//! A cached pod together with its parsed scheduling constraints.

use std::{collections::HashSet, fmt, hash::Hash, sync::Arc};

use api_types::{
    ApiObject, Labels, Str,
    core::{Pod, Volume},
};

use super::{AffinityTerms, DEFAULT_SCHEDULER_NAME, Signature, SpreadConstraint, check_limits};

/// A namespace and a name. Unlike `api_client::Key`, it shares its strings with the object.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ObjectKey {
    pub namespace: Str,
    pub name: Str,
}

impl ObjectKey {
    pub fn of(object: &impl ApiObject) -> Self {
        let metadata = object.metadata();
        Self { namespace: metadata.namespace.clone(), name: metadata.name.clone() }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() { f.write_str(&self.name) } else { write!(f, "{}/{}", self.namespace, self.name) }
    }
}

/// There is one for each pod in the cluster, so it holds only pointers to shared data.
#[derive(Debug)]
pub struct PodInfo {
    /// The informer's object.
    pub object: Arc<Pod>,
    pub signature: Arc<Signature>,
    pub affinity: Option<Arc<AffinityTerms>>,
    /// The pod's own topology spread constraints. They are not kept for an assigned pod.
    pub spread_constraints: Option<Arc<Vec<SpreadConstraint>>>,
    pub claims: Box<[PodClaim]>,
}

/// A PersistentVolumeClaim that a pod uses.
#[derive(Debug)]
pub struct PodClaim {
    pub key: ObjectKey,
    /// Whether it is a generic ephemeral volume, whose claim the pod must own.
    pub is_ephemeral: bool,
}

impl PodInfo {
    pub fn key(&self) -> ObjectKey {
        ObjectKey::of(&*self.object)
    }

    pub fn has_key(&self, key: &ObjectKey) -> bool {
        self.object.metadata.name == key.name && self.object.metadata.namespace == key.namespace
    }

    pub fn namespace(&self) -> &Str {
        &self.object.metadata.namespace
    }

    pub fn uid(&self) -> &Str {
        &self.object.metadata.uid
    }

    pub fn labels(&self) -> &Labels {
        &self.object.metadata.labels
    }

    pub fn priority(&self) -> i32 {
        self.object.priority()
    }

    pub(crate) fn is_terminating(&self) -> bool {
        self.object.is_deleted()
    }

    pub fn nominated_node_name(&self) -> &Str {
        &self.object.status.nominated_node_name
    }

    pub fn scheduler_name(&self) -> &str {
        self.object.spec.scheduler_name.non_empty().unwrap_or(DEFAULT_SCHEDULER_NAME)
    }

    /// The pod's PodGroup.
    pub fn group(&self) -> Option<ObjectKey> {
        let name = self.object.spec.scheduling_group.as_ref()?.pod_group_name.clone()?;
        Some(ObjectKey { namespace: self.namespace().clone(), name })
    }

    /// Whether replacing this pod by `other` on a node changes no Filter or Score result for other pods.
    pub(crate) fn has_same_effect(&self, other: &Self) -> bool {
        self.signature.requests == other.signature.requests
            && self.signature.host_ports == other.signature.host_ports
            && self.is_terminating() == other.is_terminating()
            && self.labels() == other.labels()
            && self.affinity == other.affinity
    }
}

/// Builds [`PodInfo`]s. Pods of one template share the parsed data.
#[derive(Default)]
pub struct PodParser {
    signatures: Interner<Signature>,
    affinities: Interner<AffinityTerms>,
    spread_constraints: Interner<Vec<SpreadConstraint>>,
}

impl PodParser {
    pub fn parse(&mut self, pod: Arc<Pod>) -> Arc<PodInfo> {
        let constraints = &pod.spec.topology_spread_constraints;
        let spread_constraints = (pod.spec.node_name.is_empty() && !constraints.is_empty()).then(|| {
            let parsed = constraints.iter().map(|constraint| SpreadConstraint::new(constraint, pod.labels()));
            self.spread_constraints.intern(parsed.collect())
        });
        // A pod that names its node is never checked by a cycle, and its terms would slow down those of all other pods.
        let affinity = AffinityTerms::of(&pod).filter(|_| check_limits(&pod).is_ok());
        Arc::new(PodInfo {
            signature: self.signatures.intern(Signature::new(&pod)),
            affinity: affinity.map(|terms| self.affinities.intern(terms)),
            spread_constraints,
            claims: pod.spec.volumes.iter().filter_map(|volume| claim_of(&pod, volume)).collect(),
            object: pod,
        })
    }
}

fn claim_of(pod: &Pod, volume: &Volume) -> Option<PodClaim> {
    let is_ephemeral = volume.ephemeral.is_some();
    let name = match &volume.persistent_volume_claim {
        Some(source) if !source.claim_name.is_empty() => source.claim_name.clone(),
        _ if is_ephemeral => format!("{}-{}", pod.name(), volume.name).into(),
        _ => return None,
    };
    Some(PodClaim { key: ObjectKey { namespace: pod.metadata.namespace.clone(), name }, is_ephemeral })
}

/// Keeps one copy of equal values. Unused values are dropped whenever the set has doubled.
#[derive(Default)]
struct Interner<T> {
    values: HashSet<Arc<T>>,
    sweep_at: usize,
}

impl<T: Eq + Hash> Interner<T> {
    const SWEEP_AT_MIN: usize = 64;

    fn intern(&mut self, value: T) -> Arc<T> {
        if let Some(known) = self.values.get(&value) {
            return known.clone();
        }
        if self.values.len() >= self.sweep_at {
            self.values.retain(|value| Arc::strong_count(value) > 1);
            self.sweep_at = (2 * self.values.len()).max(Self::SWEEP_AT_MIN);
            self.values.shrink_to(self.sweep_at);
        }
        let value = Arc::new(value);
        self.values.insert(value.clone());
        value
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::framework::fixtures::decode;

    #[test]
    fn assigned_pods_of_a_daemon_set_share_one_signature() {
        let mut parser = PodParser::default();
        let [a, b] = ["a", "b"].map(|node| {
            let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
            let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}});
            parser.parse(decode(&json!({"spec": {"nodeName": node, "affinity": {"nodeAffinity": affinity}}})))
        });
        assert!(Arc::ptr_eq(&a.signature, &b.signature));
    }

    #[test]
    fn unused_values_do_not_accumulate() {
        let mut interner = Interner::default();
        let kept = interner.intern(0);
        (1..10_000).for_each(|number| drop(interner.intern(number)));
        assert!(interner.values.len() <= Interner::<i32>::SWEEP_AT_MIN);
        assert!(Arc::ptr_eq(&kept, &interner.intern(0)));
    }
}
