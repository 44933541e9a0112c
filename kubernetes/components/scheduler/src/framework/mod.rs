//! The types that the cache, the queue and the plugins share (upstream's `framework` package).

mod affinity_terms;
mod fit_error;
mod limits;
mod node_info;
mod plugin;
mod pod_info;
mod profile;
mod resource;
mod signature;
mod spread_constraint;

pub use affinity_terms::{AffinityTerm, AffinityTerms, PodSelector};
pub use fit_error::{FitError, Rejection};
pub use limits::check_limits;
pub use node_info::{NodeIndex, NodeInfo, NodeUsage, PodDelta};
pub use plugin::{Plugin, PluginSet};
pub use pod_info::{ObjectKey, PodClaim, PodInfo, PodParser};
pub use profile::{Profile, ScoringStrategy, Shape};
pub use resource::Resource;
pub use signature::Signature;
pub use spread_constraint::SpreadConstraint;

use api_types::{Shared, meta};
use schema::LabelSelector;

/// The highest score that a plugin gives a node.
pub const MAX_NODE_SCORE: i64 = 100;

pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
pub const DEFAULT_SCHEDULER_NAME: &str = "default-scheduler";

/// Parses a selector field. An absent or invalid selector matches nothing.
pub fn parse_selector(selector: Option<&Shared<meta::LabelSelector>>) -> LabelSelector {
    selector.and_then(|selector| selector.to_selector().ok()).unwrap_or_else(LabelSelector::nothing)
}

#[cfg(test)]
pub mod fixtures {
    use std::sync::Arc;

    use api_types::Json;
    use serde_json::Value;

    use super::{PodInfo, PodParser};

    pub fn decode<K: Json + Default>(json: &Value) -> Arc<K> {
        Arc::new(K::from_json(json).unwrap())
    }

    pub fn pod_info(json: &Value) -> Arc<PodInfo> {
        PodParser::default().parse(decode(json))
    }
}
