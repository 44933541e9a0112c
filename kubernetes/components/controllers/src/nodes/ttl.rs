//! The TTL controller (`ttl/ttl_controller.go`): annotates each node with how long its kubelet may cache Secrets and
//! ConfigMaps. The time grows with the cluster.

use std::{
    ops::RangeInclusive,
    sync::atomic::{AtomicUsize, Ordering},
};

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
        // The cache runs ahead of the events, so the count may change by many nodes between two of them.
        let last_size = AtomicUsize::new(0);
        vec![Watch::new(move |delta: &Delta<Node>, view: &View| {
            if delta.old.is_some() && delta.new.is_some() {
                return vec![delta.key()];
            }
            let size = view.count::<Node>("");
            if valid_ttls(last_size.swap(size, Ordering::Relaxed)).eq(valid_ttls(size)) {
                vec![delta.key()]
            } else {
                view.list::<Node>("").iter().map(|node| Key::from_object(&**node)).collect()
            }
        })]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let Some(node) = view.by_key::<Node>(key) else { return Ok(Plan::none()) };
        let mut valid = valid_ttls(view.count::<Node>(""));
        if valid.clone().any(|ttl| node.annotation(TTL_ANNOTATION) == Some(ttl)) {
            return Ok(Plan::none());
        }
        let patch = Patch::Merge(json!({"metadata": {"annotations": {TTL_ANNOTATION: valid.next()}}}));
        Ok(Write::patch(&*node, patch).into())
    }
}

fn valid_ttls(size: usize) -> impl Iterator<Item = &'static str> + Clone {
    BOUNDARIES.into_iter().filter(move |(sizes, _)| sizes.contains(&size)).map(|(_, ttl)| ttl)
}

#[cfg(test)]
mod tests {
    use api_types::Json;

    use super::*;

    #[test]
    fn all_nodes_are_queued_when_the_count_jumps_over_a_boundary() {
        let node = |index: usize| Node::from_json(&json!({"metadata": {"name": format!("n{index}")}})).unwrap();
        let watches = NodeTtl.watches();
        let changed = node(0);
        let queued = |old: Option<&Node>, new: Option<&Node>, size: usize| {
            let view = (0..size).map(node).fold(View::fixed(), View::with);
            Watch::keys_for(&watches, old, new, &view).len()
        };
        assert_eq!(queued(None, Some(&changed), 80), 1);
        assert_eq!(queued(None, Some(&changed), 105), 105);
        assert_eq!(queued(None, Some(&changed), 106), 1);
        assert_eq!(queued(Some(&changed), None, 85), 85);
    }
}
