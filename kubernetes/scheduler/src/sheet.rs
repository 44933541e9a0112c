//! What is known about each node for pods with equal needs. Only nodes that changed since are looked at again.

use std::sync::Arc;

use crate::{
    cluster::{Cluster, Slot},
    node_rules::{Rejection, is_tolerated, reject},
    node_scores::{balance, images, unloved_taints},
    pod::Needs,
    profile::Profile,
};

/// A place without a node.
const NOTHING: u32 = u32::MAX;
/// A node that will do.
const FITS: u32 = u32::MAX - 1;

pub struct Sheet {
    needs: Arc<Needs>,
    seen: u64,
    images_seen: u64,
    /// `FITS`, `NOTHING`, or which of `rejections`.
    verdicts: Vec<u32>,
    rejections: Vec<Rejection>,
    /// Weighted scores that do not depend on other nodes.
    own: Vec<i32>,
    images: Vec<i32>,
    taints: Vec<i32>,
    liking: Vec<i32>,
    /// Whether the pod's node affinity lets it there, and its tolerations.
    marks: Vec<(bool, bool)>,
}

impl Sheet {
    pub fn new(needs: Arc<Needs>) -> Self {
        Self {
            needs,
            seen: 0,
            images_seen: 0,
            verdicts: Vec::new(),
            rejections: Vec::new(),
            own: Vec::new(),
            images: Vec::new(),
            taints: Vec::new(),
            liking: Vec::new(),
            marks: Vec::new(),
        }
    }

    pub fn update(&mut self, cluster: &Cluster, profile: &Profile) {
        let nodes = cluster.nodes();
        self.verdicts.resize(nodes.len(), NOTHING);
        for column in [&mut self.own, &mut self.images, &mut self.taints, &mut self.liking] {
            column.resize(nodes.len(), 0);
        }
        self.marks.resize(nodes.len(), (false, false));
        if self.seen < cluster.version() {
            match &self.needs.clone().names {
                // The others do not come into question.
                Some(names) => {
                    names
                        .iter()
                        .filter_map(|name| cluster.slot(name))
                        .for_each(|slot| self.judge(slot, cluster, profile));
                }
                None => {
                    let seen = self.seen;
                    let changed = nodes.iter().enumerate().filter(|(_, node)| node.version > seen);
                    changed.for_each(|(slot, _)| self.judge(slot, cluster, profile));
                }
            }
            self.seen = cluster.version();
        }
        if self.images_seen < cluster.images_version() {
            self.weigh_images(cluster, profile);
            self.images_seen = cluster.images_version();
        }
    }

    fn judge(&mut self, slot: Slot, cluster: &Cluster, profile: &Profile) {
        let node = &cluster.nodes()[slot];
        let Some(object) = &node.object else {
            self.verdicts[slot] = NOTHING;
            return;
        };
        self.marks[slot] = (self.needs.nodes.matches(object), is_tolerated(&self.needs, node));
        if let Some(rejection) = reject(profile, &self.needs, node, object, &node.taken) {
            self.verdicts[slot] = self.number_of(rejection);
            return;
        }
        let free = profile.strategy.score(&self.needs, node, &node.taken) * profile.weights.resources;
        let even = balance(&profile.balanced, &self.needs, node, &node.taken) * profile.weights.balance;
        self.own[slot] = small(free + even);
        self.taints[slot] = small(unloved_taints(&self.needs, node));
        let liked = self.needs.liked.iter().chain(&profile.liked).filter(|(_, term)| term.matches(object));
        self.liking[slot] = small(liked.map(|(weight, _)| weight).sum());
        self.verdicts[slot] = FITS;
    }

    fn weigh_images(&mut self, cluster: &Cluster, profile: &Profile) {
        let mut bytes = vec![0; self.images.len()];
        for image in &self.needs.images {
            if let Some((counts, slots)) = cluster.image(image) {
                slots.for_each(|slot| bytes[slot] += counts);
            }
        }
        for (score, bytes) in self.images.iter_mut().zip(bytes) {
            *score = small(images(bytes, self.needs.containers) * profile.weights.images);
        }
    }

    fn number_of(&mut self, rejection: Rejection) -> u32 {
        let known = self.rejections.iter().position(|known| *known == rejection);
        let number = known.unwrap_or_else(|| {
            self.rejections.push(rejection);
            self.rejections.len() - 1
        });
        u32::try_from(number).expect("fewer rejections than nodes")
    }

    pub fn fits(&self, slot: Slot) -> bool {
        self.verdicts[slot] == FITS
    }

    /// Why this node will not do, if it was judged and is there.
    pub fn rejection(&self, slot: Slot) -> Option<&Rejection> {
        self.rejections.get(self.verdicts[slot] as usize)
    }

    /// Whether the pod's node affinity lets it there.
    pub fn is_chosen(&self, slot: Slot) -> bool {
        self.marks[slot].0
    }

    pub fn is_tolerated(&self, slot: Slot) -> bool {
        self.marks[slot].1
    }

    pub fn own(&self, slot: Slot) -> i64 {
        i64::from(self.own[slot] + self.images[slot])
    }

    pub fn taints(&self, slot: Slot) -> i64 {
        i64::from(self.taints[slot])
    }

    pub fn liking(&self, slot: Slot) -> i64 {
        i64::from(self.liking[slot])
    }
}

fn small(score: i64) -> i32 {
    i32::try_from(score).unwrap_or(i32::MAX)
}
