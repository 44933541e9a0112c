//! The TTL controller (`ttl/ttl_controller.go`): annotates each node with how long its kubelet may cache Secrets and
//! ConfigMaps. The time grows with the cluster.

use std::ops::RangeInclusive;

use api_client::{Delta, Key, Patch};
use api_types::{ApiObject, core::Node};
use serde_json::json;
use time::OffsetDateTime;

use crate::runner::{Controller, Plan, Planned, View, Watch, Write};

const TTL_ANNOTATION: &str = "node.alpha.kubernetes.io/ttl";

/// Seconds by number of nodes. The ranges overlap, so that the TTL does not flap at a boundary.
const BOUNDARIES: [(RangeInclusive<usize>, &str); 6] = [
    (0..=100, "0"),
    (90..=500, "15"),
    (450..=1000, "30"),
    (900..=2000, "60"),
    (1800..=10_000, "300"),
    (9000..=usize::MAX, "600"),
];

pub struct NodeTtl;

impl Controller for NodeTtl {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::new(|delta: &Delta<Node>, view: &View| {
            if delta.old.is_some() && delta.new.is_some() {
                return vec![delta.key()];
            }
            let nodes = view.list::<Node>("");
            let has_left_a_range = BOUNDARIES
                .iter()
                .any(|(sizes, _)| nodes.len() + 1 == *sizes.start() || nodes.len() == sizes.end().saturating_add(1));
            if has_left_a_range {
                nodes.iter().map(|node| Key::from_object(&**node)).collect()
            } else {
                vec![delta.key()]
            }
        })]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let Some(node) = view.by_key::<Node>(key) else { return Ok(Plan::none()) };
        let size = view.list::<Node>("").len();
        let mut valid = BOUNDARIES.into_iter().filter(|(sizes, _)| sizes.contains(&size)).map(|(_, ttl)| ttl);
        if valid.clone().any(|ttl| node.annotation(TTL_ANNOTATION) == Some(ttl)) {
            return Ok(Plan::none());
        }
        let patch = Patch::Merge(json!({"metadata": {"annotations": {TTL_ANNOTATION: valid.next()}}}));
        Ok(Write::patch(&*node, patch).into())
    }
}
