//! Rate limits for `NoExecute` taints, by zone (upstream's `handleDisruption`). Evictions slow down or stop when many
//! nodes are not ready, because then the control plane may be the one that is cut off.

use std::{collections::HashMap, time::Duration};

use api_types::{ApiObject, Str, core::Node};
use parking_lot::Mutex;
use time::OffsetDateTime;

use super::is_ready;
use crate::{objects::status::until, runner::View, tuning::Tuning};

/// How long a node waits for its next check while its zone has no evictions.
const STOPPED_INTERVAL: Duration = Duration::from_secs(10);
/// Nodes with this label do not count towards the state of their zone.
const EXCLUDE_DISRUPTION: &str = "node.kubernetes.io/exclude-disruption";
/// How long the counts of all nodes are reused.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(1);

/// Whether a node may have a `NoExecute` taint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eviction {
    Allowed,
    RetryAfter(Duration),
    /// No node is ready, so existing taints are removed too.
    FullDisruption,
}

pub struct Zones {
    tuning: Tuning,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    counted_at: Option<OffsetDateTime>,
    counts: HashMap<Zone, Counts>,
    next_eviction: HashMap<Zone, OffsetDateTime>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Zone {
    region: Str,
    name: Str,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    nodes: usize,
    not_ready: usize,
}

impl Zone {
    fn of(node: &Node) -> Self {
        let label = |beta, stable| node.labels().get(beta).or(node.labels().get(stable)).cloned().unwrap_or_default();
        Self {
            region: label("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
            name: label("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
        }
    }
}

impl Zones {
    pub fn new(tuning: Tuning) -> Self {
        Self { tuning, state: Mutex::default() }
    }

    /// Takes the zone's next slot if it is due. A node that `is_tainted` already needs none.
    pub fn try_evict(&self, node: &Node, is_tainted: bool, view: &View, now: OffsetDateTime) -> Eviction {
        let mut state = self.state.lock();
        if state.counted_at.is_none_or(|counted_at| now - counted_at > RECOUNT_INTERVAL || now < counted_at) {
            state.counts.clear();
            for node in view.list::<Node>("").iter().filter(|node| node.label(EXCLUDE_DISRUPTION).is_none()) {
                let counts = state.counts.entry(Zone::of(node)).or_default();
                counts.nodes += 1;
                counts.not_ready += usize::from(!is_ready(node));
            }
            state.counted_at = Some(now);
        }
        if !state.counts.is_empty() && state.counts.values().all(|counts| counts.not_ready == counts.nodes) {
            return Eviction::FullDisruption;
        }
        if is_tainted {
            return Eviction::Allowed;
        }
        let zone = Zone::of(node);
        let Some(interval) = self.interval(state.counts.get(&zone).copied().unwrap_or_default()) else {
            return Eviction::RetryAfter(STOPPED_INTERVAL);
        };
        let next = state.next_eviction.entry(zone).or_insert(now);
        if let Some(delay) = until(*next, now) {
            return Eviction::RetryAfter(delay);
        }
        *next = now.saturating_add(interval);
        Eviction::Allowed
    }

    /// The time between two nodes of a zone. `None` if its evictions stop.
    fn interval(&self, Counts { nodes, not_ready }: Counts) -> Option<time::Duration> {
        let is_partially_disrupted = not_ready < nodes
            && not_ready > 2
            && not_ready as f64 / nodes as f64 >= self.tuning.unhealthy_zone_threshold;
        let rate = match is_partially_disrupted {
            false => self.tuning.node_eviction_rate,
            true if nodes > self.tuning.large_cluster_size_threshold => self.tuning.secondary_node_eviction_rate,
            true => return None,
        };
        (rate > 0.0).then(|| time::Duration::saturating_seconds_f64(1.0 / rate))
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    const EVICTION_INTERVAL: Duration = Duration::from_secs(10);
    const SECONDARY_EVICTION_INTERVAL: Duration = Duration::from_secs(100);

    fn node(ready: &str) -> Node {
        Node::from_json(&json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}})).unwrap()
    }

    fn nodes(ready: usize, not_ready: usize) -> View {
        let nodes = (0..ready).map(|_| node("True")).chain((0..not_ready).map(|_| node("Unknown")));
        nodes.fold(View::fixed(), View::with)
    }

    #[test]
    fn evictions_slow_down_with_the_share_of_unready_nodes() {
        let now = OffsetDateTime::UNIX_EPOCH;
        let evict = |zones: &Zones, view: &View, now| zones.try_evict(&node("Unknown"), false, view, now);
        let zones = Zones::new(Tuning::default());
        assert_eq!(evict(&zones, &nodes(8, 2), now), Eviction::Allowed);
        assert_eq!(evict(&zones, &nodes(8, 2), now), Eviction::RetryAfter(EVICTION_INTERVAL));
        assert_eq!(evict(&zones, &nodes(8, 2), now + EVICTION_INTERVAL), Eviction::Allowed);
        assert_eq!(evict(&Zones::new(Tuning::default()), &nodes(1, 9), now), Eviction::RetryAfter(STOPPED_INTERVAL));
        let zones = Zones::new(Tuning::default());
        assert_eq!(evict(&zones, &nodes(10, 90), now), Eviction::Allowed);
        assert_eq!(evict(&zones, &nodes(10, 90), now), Eviction::RetryAfter(SECONDARY_EVICTION_INTERVAL));
        assert_eq!(evict(&Zones::new(Tuning::default()), &nodes(0, 3), now), Eviction::FullDisruption);
    }

    #[test]
    fn the_rates_and_thresholds_can_be_set() {
        let defaults = Tuning::default();
        let large = Tuning { large_cluster_size_threshold: 9, ..defaults };
        for (tuning, not_ready, expected) in [
            (Tuning { node_eviction_rate: 0.5, ..defaults }, 2, Some(2)),
            (Tuning { node_eviction_rate: 0.0, ..defaults }, 2, None),
            (Tuning { node_eviction_rate: 1e-300, ..defaults }, 2, Some(i64::MAX)),
            (Tuning { unhealthy_zone_threshold: 0.3, ..defaults }, 3, None),
            (Tuning { unhealthy_zone_threshold: 1.0, ..defaults }, 9, Some(10)),
            (large, 9, Some(100)),
            (Tuning { secondary_node_eviction_rate: 0.25, ..large }, 9, Some(4)),
        ] {
            let interval = Zones::new(tuning).interval(Counts { nodes: 10, not_ready });
            assert_eq!(interval.map(time::Duration::whole_seconds), expected, "{tuning:?}");
        }
    }

    #[test]
    fn a_cluster_of_only_excluded_nodes_is_never_fully_disrupted() {
        let mut failed = node("Unknown");
        failed.metadata.labels.insert(EXCLUDE_DISRUPTION, "true");
        let view = View::fixed().with(failed.clone());
        let eviction = Zones::new(Tuning::default()).try_evict(&failed, false, &view, OffsetDateTime::UNIX_EPOCH);
        assert_eq!(eviction, Eviction::Allowed);
    }

    #[test]
    fn excluded_nodes_do_not_count_and_beta_labels_name_zones() {
        let with_label = |label: &str| {
            let mut node = node("True");
            node.metadata.labels.insert(label, "a");
            node
        };
        let view = nodes(0, 3).with(with_label(EXCLUDE_DISRUPTION));
        let eviction =
            Zones::new(Tuning::default()).try_evict(&node("Unknown"), false, &view, OffsetDateTime::UNIX_EPOCH);
        assert_eq!(eviction, Eviction::FullDisruption);
        let zone = |label: &str| Zone::of(&with_label(label));
        assert_eq!(zone("failure-domain.beta.kubernetes.io/zone"), zone("topology.kubernetes.io/zone"));
    }
}
