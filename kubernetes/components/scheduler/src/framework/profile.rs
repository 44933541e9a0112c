//! A scheduling profile: the enabled plugins and their arguments for one scheduler name.

use std::time::Duration;

use api_types::rules::ParsedNodeSelector;

use super::{DEFAULT_SCHEDULER_NAME, HOSTNAME_LABEL, Plugin, PluginSet, SpreadConstraint};

/// Upstream's `minFeasibleNodesToFind`.
const MIN_FEASIBLE_NODES_TO_FIND: usize = 100;

#[derive(Clone, Debug, PartialEq)]
pub struct Profile {
    /// The `schedulerName` of the pods that use this profile.
    pub name: String,
    pub weights: Weights,
    /// The enabled Filter and PostFilter plugins.
    pub rules: PluginSet,
    /// NodeResourcesFit's `scoringStrategy`.
    pub strategy: ScoringStrategy,
    /// The extended resources and resource groups that NodeResourcesFit ignores.
    pub ignored_resources: Vec<String>,
    /// The required part of NodeAffinity's `addedAffinity`.
    pub nodes: Option<ParsedNodeSelector>,
    /// The preferred terms of NodeAffinity's `addedAffinity`, with their weights.
    pub liked: Vec<(i64, ParsedNodeSelector)>,
    /// PodTopologySpread's `defaultConstraints`, for pods that have none.
    pub spread: Vec<SpreadConstraint>,
    /// Whether PodTopologySpread's `defaultingType` is `System`.
    pub is_spread_stock: bool,
    /// InterPodAffinity's `hardPodAffinityWeight`.
    pub needed_weight: i64,
    /// InterPodAffinity's `ignorePreferredTermsOfExistingPods`.
    pub ignores_preferences_of_others: bool,
    /// NodeResourcesBalancedAllocation's `resources`.
    pub balanced: Vec<String>,
    /// `percentageOfNodesToScore`: the search for feasible nodes stops at this share of all nodes.
    pub percentage_to_score: usize,
    /// DefaultPreemption's `minCandidateNodesPercentage` and `minCandidateNodesAbsolute`.
    pub preemption_candidates: (usize, usize),
    /// VolumeBinding's `bindTimeoutSeconds`.
    pub bind_timeout: Duration,
    /// VolumeBinding's `shape`, as points of utilization and score. Without one, more free capacity scores higher.
    pub storage_shape: Option<Vec<(i64, i64)>>,
    /// DynamicResources' `bindingTimeout`.
    pub device_binding_timeout: Duration,
    /// The gate VolumeLimitScaling.
    pub checks_missing_drivers: bool,
    /// The gate DRADeviceTaintRules.
    pub applies_taint_rules: bool,
}

impl Profile {
    pub(crate) fn is_enabled(&self, plugin: Plugin) -> bool {
        self.rules.contains(plugin)
    }

    pub(crate) fn feasible_nodes_to_find(&self, node_count: usize) -> usize {
        match self.percentage_to_score {
            100.. => usize::MAX,
            percentage => (node_count * percentage / 100).max(MIN_FEASIBLE_NODES_TO_FIND),
        }
    }
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            name: DEFAULT_SCHEDULER_NAME.into(),
            weights: Weights::default(),
            rules: PluginSet::all(),
            strategy: ScoringStrategy::default(),
            ignored_resources: Vec::new(),
            nodes: None,
            liked: Vec::new(),
            spread: vec![
                SpreadConstraint::soft(HOSTNAME_LABEL, 3),
                SpreadConstraint::soft("topology.kubernetes.io/zone", 5),
            ],
            is_spread_stock: true,
            needed_weight: 1,
            ignores_preferences_of_others: false,
            balanced: vec!["cpu".into(), "memory".into()],
            percentage_to_score: 100,
            preemption_candidates: (10, 100),
            bind_timeout: Duration::from_secs(600),
            storage_shape: None,
            device_binding_timeout: Duration::from_secs(600),
            checks_missing_drivers: true,
            applies_taint_rules: true,
        }
    }
}

macro_rules! weights {
    ($($plugin:ident => $field:ident: $default:literal,)*) => {
        /// The weights of the Score plugins. Zero disables a plugin's score.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Weights {
            $(#[doc = concat!("The weight of ", stringify!($plugin), ".")] pub $field: i64,)*
        }

        impl Default for Weights {
            fn default() -> Self {
                Self { $($field: $default,)* }
            }
        }

        impl Weights {
            pub(crate) fn get(&self, plugin: Plugin) -> i64 {
                match plugin {
                    $(Plugin::$plugin => self.$field,)*
                    _ => 0,
                }
            }

            /// Does nothing for a plugin that has no score.
            pub(crate) fn set(&mut self, plugin: Plugin, weight: i64) {
                match plugin {
                    $(Plugin::$plugin => self.$field = weight,)*
                    _ => {}
                }
            }
        }
    };
}

weights! {
    TaintToleration => taints: 3,
    NodeAffinity => nodes: 2,
    NodeResourcesFit => resources: 1,
    NodeResourcesBalancedAllocation => balance: 1,
    ImageLocality => images: 1,
    PodTopologySpread => spread: 2,
    InterPodAffinity => pods: 2,
    DynamicResources => devices: 2,
    VolumeBinding => volumes: 1,
}

/// How NodeResourcesFit turns a node's utilization into a score.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScoringStrategy {
    pub shape: Shape,
    /// Resource names with their weights.
    pub resources: Vec<(String, i64)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    LeastAllocated,
    MostAllocated,
    /// Points of utilization in percent and score, with linear interpolation between them.
    RequestedToCapacityRatio(Vec<(i64, i64)>),
}

impl Default for ScoringStrategy {
    fn default() -> Self {
        Self { shape: Shape::LeastAllocated, resources: vec![("cpu".into(), 1), ("memory".into(), 1)] }
    }
}
