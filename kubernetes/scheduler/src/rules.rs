//! All rules for one pod, ready to be asked about each node.

use std::{collections::HashMap, sync::Arc};

use crate::{
    cluster::{Cluster, Slot},
    counts::Counts,
    node_rules::{self, Rejection},
    plugin::Plugin,
    pod::Pod,
    pod_affinity::Neighbours,
    pod_volumes::PodVolumes,
    profile::Profile,
    sheet::Sheet,
    spread::{Constraint, Spread},
    supposed::Supposed,
};

pub struct Rules<'a> {
    pub profile: &'a Profile,
    pub pod: &'a Pod,
    pub cluster: &'a Cluster,
    pub sheet: &'a Sheet,
    spread: Option<Spread<'a>>,
    neighbours: Option<Neighbours<'a>>,
    volumes: Option<PodVolumes<'a>>,
    /// Pods at least as important, on the nodes where room is made for them.
    expected: HashMap<Slot, Vec<&'a Pod>>,
}

impl<'a> Rules<'a> {
    pub fn new(
        profile: &'a Profile,
        pod: &'a Pod,
        cluster: &'a Cluster,
        sheet: &'a Sheet,
        constraints: &'a [Constraint],
        volumes: Option<PodVolumes<'a>>,
        counts: &mut Counts,
    ) -> Self {
        let holds = |plugin: Plugin| profile.rules.contains(plugin);
        let spread =
            holds(Plugin::PodTopologySpread).then(|| Spread::count(pod, constraints, cluster, sheet, counts)).flatten();
        let neighbours = holds(Plugin::InterPodAffinity).then(|| Neighbours::count(pod, cluster, counts)).flatten();
        Self { profile, pod, cluster, sheet, spread, neighbours, volumes, expected: HashMap::new() }
    }

    /// Leaves the room that is made for others, if they are important enough.
    pub fn expecting(mut self, others: impl Iterator<Item = &'a (String, Arc<Pod>)>) -> Self {
        for (node, other) in
            others.filter(|(_, other)| other.key != self.pod.key && other.priority >= self.pod.priority)
        {
            if let Some(slot) = self.cluster.slot(node) {
                self.expected.entry(slot).or_default().push(other);
            }
        }
        self
    }

    pub fn fits(&self, slot: Slot) -> bool {
        self.sheet.fits(slot)
            && (self.neighbours.is_none()
                && self.spread.is_none()
                && self.volumes.is_none()
                && self.expected.is_empty()
                || self.reject(slot).is_none())
    }

    pub fn reject(&self, slot: Slot) -> Option<Rejection> {
        if let Some(rejection) = self.sheet.rejection(slot) {
            return Some(rejection.clone());
        }
        self.reject_by_others(slot, &Supposed::default()).or_else(|| {
            let more = self.expected.get(&slot)?.clone();
            self.reject_supposing(slot, &Supposed { more, gone: Vec::new() })
        })
    }

    /// As if other pods were on the node.
    pub fn reject_supposing(&self, slot: Slot, supposed: &Supposed<'_>) -> Option<Rejection> {
        let node = &self.cluster.nodes()[slot];
        let object = node.object.as_ref()?;
        let mut taken = node.taken.clone();
        supposed.gone.iter().for_each(|pod| taken.remove(pod));
        supposed.more.iter().for_each(|pod| taken.add(pod));
        node_rules::reject(self.profile, &self.pod.needs, node, object, &taken)
            .or_else(|| self.reject_by_others(slot, supposed))
    }

    /// With the pods that are expected there, unless they are less important.
    pub fn reject_without(&self, slot: Slot, gone: &[&Pod]) -> Option<Rejection> {
        let mut supposed = Supposed { gone: gone.to_vec(), more: Vec::new() };
        self.reject_supposing(slot, &supposed).or_else(|| {
            supposed.more = self.expected.get(&slot)?.clone();
            self.reject_supposing(slot, &supposed)
        })
    }

    fn reject_by_others(&self, slot: Slot, supposed: &Supposed<'_>) -> Option<Rejection> {
        let by_volumes = self.volumes.as_ref().and_then(|volumes| volumes.reject(slot, supposed, self.profile.rules));
        by_volumes
            .or_else(|| self.spread.as_ref()?.reject(slot, supposed))
            .or_else(|| self.neighbours.as_ref()?.reject(slot, supposed))
    }
}
