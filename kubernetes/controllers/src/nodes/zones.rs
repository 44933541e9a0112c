//! How fast pods are driven off nodes: slower where much is down, as then the fault may be on this side.

use std::{collections::HashMap, time::Duration};

use api_client::resource::NODES;
use parking_lot::Mutex;
use schema::{Object, ObjectExt};
use time::OffsetDateTime;

use crate::View;

/// A node each.
const NORMAL: Duration = Duration::from_secs(10);
const CAREFUL: Duration = Duration::from_secs(100);
/// From this share of nodes down, in hundredths, a zone is in trouble.
const TROUBLE: usize = 55;
/// Zones up to this size are left alone then.
const SMALL: usize = 50;
/// The label of nodes whose state says nothing about their zone.
const EXCLUDED: &str = "node.kubernetes.io/exclude-disruption";
/// How long a count of all nodes is good for.
const COUNTED_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum May {
    Now,
    Later(Duration),
    Never,
}

#[derive(Default)]
pub struct Zones {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    counted: Option<OffsetDateTime>,
    /// Nodes, and those that are not ready.
    sizes: HashMap<String, (usize, usize)>,
    /// When the next node's turn is.
    next: HashMap<String, OffsetDateTime>,
}

fn zone(node: &Object) -> String {
    let label = |name: &str| {
        let beta = node.label(&format!("failure-domain.beta.kubernetes.io/{name}"));
        beta.or_else(|| node.label(&format!("topology.kubernetes.io/{name}"))).unwrap_or_default()
    };
    format!("{}\0{}", label("region"), label("zone"))
}

impl Zones {
    /// `is_driving`: whether the node drives its pods off already.
    pub fn may_drive_off(&self, node: &Object, is_driving: bool, view: &dyn View, now: OffsetDateTime) -> May {
        let mut state = self.state.lock();
        if state.counted.is_none_or(|counted| now - counted > COUNTED_EVERY || now < counted) {
            state.sizes.clear();
            for node in view.list(&NODES, "").iter().filter(|node| node.label(EXCLUDED).is_none()) {
                let (nodes, down) = state.sizes.entry(zone(node)).or_default();
                *nodes += 1;
                *down += usize::from(!node.is_condition_true("Ready"));
            }
            state.counted = Some(now);
        }
        if state.sizes.values().all(|(nodes, down)| nodes == down) {
            return May::Never;
        }
        if is_driving {
            return May::Now;
        }
        let zone = zone(node);
        let (nodes, down) = state.sizes.get(&zone).copied().unwrap_or_default();
        let in_trouble = down < nodes && down > 2 && down * 100 >= nodes * TROUBLE;
        let pace = match in_trouble {
            false => NORMAL,
            true if nodes > SMALL => CAREFUL,
            true => return May::Later(NORMAL),
        };
        let next = state.next.entry(zone).or_insert(now);
        if let Ok(wait) = Duration::try_from(*next - now)
            && !wait.is_zero()
        {
            return May::Later(wait);
        }
        *next = now + pace;
        May::Now
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api_client::Resource;
    use serde_json::{Value, json};

    use super::*;
    use crate::{Question, Stop};

    struct Nodes(Vec<Arc<Object>>);

    impl View for Nodes {
        fn get(&self, _: &Resource, _: &str, _: &str) -> Option<Arc<Object>> {
            None
        }
        fn list(&self, _: &Resource, _: &str) -> Vec<Arc<Object>> {
            self.0.clone()
        }
        fn find(&self, _: &Resource, _: fn(&Object) -> Vec<String>, _: &str) -> Vec<Arc<Object>> {
            Vec::new()
        }
        fn ask(&self, question: Question) -> Result<Arc<Result<Value, api_client::Error>>, Stop> {
            Err(Stop::Ask(question))
        }
    }

    fn nodes(up: usize, down: usize) -> Nodes {
        let node = |ready: &str| Arc::new(json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}}));
        Nodes((0..up).map(|_| node("True")).chain((0..down).map(|_| node("Unknown"))).collect())
    }

    #[test]
    fn the_more_is_down_the_slower_pods_are_driven_off() {
        let now = OffsetDateTime::UNIX_EPOCH;
        let ask = |zones: &Zones, view: &Nodes, now| zones.may_drive_off(&view.0[0], false, view, now);
        let zones = Zones::default();
        assert_eq!(ask(&zones, &nodes(8, 2), now), May::Now);
        assert_eq!(ask(&zones, &nodes(8, 2), now), May::Later(NORMAL));
        assert_eq!(ask(&zones, &nodes(8, 2), now + NORMAL), May::Now);
        assert_eq!(ask(&Zones::default(), &nodes(1, 9), now), May::Later(NORMAL));
        let zones = Zones::default();
        assert_eq!(ask(&zones, &nodes(10, 90), now), May::Now);
        assert_eq!(ask(&zones, &nodes(10, 90), now), May::Later(CAREFUL));
        assert_eq!(ask(&Zones::default(), &nodes(0, 3), now), May::Never);
    }

    #[test]
    fn excluded_nodes_do_not_count_and_beta_labels_name_zones() {
        let mut view = nodes(1, 3);
        Arc::make_mut(&mut view.0[0])["metadata"]["labels"][EXCLUDED] = "".into();
        let may = Zones::default().may_drive_off(&view.0[1], false, &view, OffsetDateTime::UNIX_EPOCH);
        assert_eq!(may, May::Never);
        let in_zone = |label: &str| zone(&json!({"metadata": {"labels": {label: "a"}}}));
        assert_eq!(in_zone("failure-domain.beta.kubernetes.io/zone"), in_zone("topology.kubernetes.io/zone"));
    }
}
