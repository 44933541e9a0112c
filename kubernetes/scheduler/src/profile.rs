//! What one scheduler name stands for.

use std::time::Duration;

use crate::{
    node_scores::Strategy,
    plugin::{Plugin, PluginSet},
    selector::{NodeSelector, NodeTerm},
    spread::Constraint,
    topology::HOST,
};

/// How much each score counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Weights {
    pub taints: i64,
    pub nodes: i64,
    pub resources: i64,
    pub balance: i64,
    pub images: i64,
    pub spread: i64,
    pub pods: i64,
}

impl Weights {
    pub fn of(&mut self, plugin: Plugin) -> Option<&mut i64> {
        Some(match plugin {
            Plugin::TaintToleration => &mut self.taints,
            Plugin::NodeAffinity => &mut self.nodes,
            Plugin::NodeResourcesFit => &mut self.resources,
            Plugin::NodeResourcesBalancedAllocation => &mut self.balance,
            Plugin::ImageLocality => &mut self.images,
            Plugin::PodTopologySpread => &mut self.spread,
            Plugin::InterPodAffinity => &mut self.pods,
            _ => return None,
        })
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Profile {
    /// As pods' `schedulerName` says it.
    pub name: String,
    pub weights: Weights,
    /// The rules that hold.
    pub rules: PluginSet,
    pub strategy: Strategy,
    /// Extended resources, and their prefixes, that someone else looks after.
    pub ignored_resources: Vec<String>,
    /// The only nodes for all pods of the profile.
    pub nodes: NodeSelector,
    /// Nodes that all its pods like, with weights.
    pub liked: Vec<(i64, NodeTerm)>,
    /// How pods spread that do not say it themselves.
    pub spread: Vec<Constraint>,
    /// Whether `spread` is what Kubernetes does if nobody says anything.
    pub is_spread_stock: bool,
    /// How much a node counts whose pods need one like this near them.
    pub needed_weight: i64,
    /// Whether a pod without preferred pod affinity gets no score from that of other pods.
    pub ignores_preferences_of_others: bool,
    /// The resources whose use should be even.
    pub balanced: Vec<String>,
    /// The share of all nodes at which the search for fitting ones stops.
    pub percentage_to_score: usize,
    /// On how many nodes preemption looks for victims: a percentage, but at least a number.
    pub preemption_candidates: (usize, usize),
    /// How long a pod waits for its volumes before it is scheduled again.
    pub bind_timeout: Duration,
}

impl Profile {
    pub(crate) fn nodes_to_score(&self, nodes: usize) -> usize {
        if self.percentage_to_score >= 100 { usize::MAX } else { (nodes * self.percentage_to_score / 100).max(100) }
    }
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            name: "default-scheduler".into(),
            weights: Weights { taints: 3, nodes: 2, resources: 1, balance: 1, images: 1, spread: 2, pods: 2 },
            rules: PluginSet::all(),
            strategy: Strategy::default(),
            ignored_resources: Vec::new(),
            nodes: NodeSelector::default(),
            liked: Vec::new(),
            spread: vec![Constraint::soft(HOST, 3), Constraint::soft("topology.kubernetes.io/zone", 5)],
            is_spread_stock: true,
            needed_weight: 1,
            ignores_preferences_of_others: false,
            balanced: vec!["cpu".into(), "memory".into()],
            percentage_to_score: 100,
            preemption_candidates: (10, 100),
            bind_timeout: Duration::from_secs(600),
        }
    }
}
