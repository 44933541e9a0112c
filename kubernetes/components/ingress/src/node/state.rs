//! The state of a node's proxy, as its Node reports it.

use api_types::{ApiObject as _, core::Node};

use crate::objects::{NODE_STATE, SERVING, is_chosen};

/// Whether a node serves the sites on ports 80 and 443.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyState {
    /// The node's labels say that it runs no proxy.
    Off,
    /// The proxy cannot start, or something else has its ports.
    Failed,
    /// There is no site, or the proxy is about to start for the first one.
    Idle,
    Serving,
}

impl ProxyState {
    #[must_use]
    pub fn of(node: &Node) -> Self {
        match node.annotation(NODE_STATE) {
            _ if !is_chosen(node) => Self::Off,
            None => Self::Idle,
            Some(SERVING) => Self::Serving,
            Some(_) => Self::Failed,
        }
    }

    /// Whether an address of the sites should move from a node in the `other` state to one in this state.
    ///
    /// Nodes start and end their proxies at slightly different times, which must not move the address. So an idle
    /// node never loses it, and does not take it from a failed one.
    #[must_use]
    pub fn is_better_than(self, other: Self) -> bool {
        matches!((self, other), (Self::Serving, Self::Off | Self::Failed) | (Self::Idle, Self::Off))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{ProxyState::*, *};
    use crate::{objects::NODE_LABEL, plan::fixture::decode};

    #[test]
    fn a_nodes_label_counts_before_its_report() {
        let state = |label: &str, report: Option<&str>| {
            let annotations = report.map_or(json!({}), |report| json!({NODE_STATE: report}));
            ProxyState::of(&decode(&json!({"metadata": {"labels": {NODE_LABEL: label}, "annotations": annotations}})))
        };
        assert_eq!(state("false", Some(SERVING)), Off);
        assert_eq!(state("", Some("another program listens on port 80")), Failed);
        assert_eq!(state("", None), Idle);
        assert_eq!(state("", Some(SERVING)), Serving);
    }

    #[test]
    fn an_address_moves_at_most_once_while_no_state_changes() {
        let all = [Off, Failed, Idle, Serving];
        for holder in all {
            for successor in all.into_iter().filter(|successor| successor.is_better_than(holder)) {
                assert!(!all.iter().any(|third| third.is_better_than(successor)), "{holder:?} {successor:?}");
            }
        }
    }
}
