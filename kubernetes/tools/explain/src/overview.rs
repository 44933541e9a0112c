//! The state of the nodes, which is read once for all checks.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use api_client::Selection;
use api_types::{
    ApiObject as _, Condition as _,
    core::{Node, NodeConditionType},
    meta::ConditionStatus,
};

use crate::reader::Reader;

pub const NOT_READY: &str = "NodeNotReady";
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
const PARTS_FAILING: &str = "PartsFailing";

/// What the checks of other objects need to know about the nodes.
pub struct Overview {
    pub names: HashSet<String>,
    /// Those that are not Ready or have failing parts, by name.
    pub troubled: BTreeMap<String, Arc<Node>>,
}

impl Overview {
    pub fn is_ready(&self, name: &str) -> bool {
        self.names.contains(name) && self.troubled.get(name).is_none_or(|node| is_ready(node))
    }

    pub fn silent(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.troubled.values().filter(|node| is_silent(node))
    }
}

/// Returns `None` if the nodes cannot be read. Most users may not list them, and their verdicts stand without them.
pub async fn read(reader: &mut Reader<'_>) -> Option<Arc<Overview>> {
    const KEY: &str = "overview of the nodes";
    if let Some(cached) = reader.cached(KEY) {
        return cached;
    }
    if reader.has_given_up {
        return None;
    }
    let nodes = match reader.client.api::<Node>().list(&Selection::all()).await {
        Err(error) if error.code() == Some(403) => {
            reader.not_tried("the nodes (forbidden for this user)");
            None
        }
        listed => reader.note_list("nodes", listed),
    };
    let overview = nodes.map(|nodes| {
        let names = nodes.iter().map(|node| node.name().to_owned()).collect();
        let troubled = nodes.into_iter().filter(|node| !is_ready(node) || failures(node).next().is_some());
        Arc::new(Overview { names, troubled: troubled.map(|node| (node.name().to_owned(), Arc::new(node))).collect() })
    });
    reader.remember(KEY.to_owned(), overview.clone());
    overview
}

pub fn is_ready(node: &Node) -> bool {
    node.status.conditions.is_true(NodeConditionType::Ready)
}

pub fn is_out_of_service(node: &Node) -> bool {
    node.spec.taints.iter().any(|taint| taint.key == OUT_OF_SERVICE)
}

pub fn is_silent(node: &Node) -> bool {
    let ready = node.status.conditions.find(NodeConditionType::Ready);
    ready.is_none_or(|ready| !matches!(ready.status, ConditionStatus::True | ConditionStatus::False))
}

/// The parts and the message of each failure. What a node said before it stopped reporting may no longer hold.
pub fn failures(node: &Node) -> impl Iterator<Item = (&str, &str)> {
    let conditions = &node.status.conditions;
    let reports = conditions.find(NodeConditionType::Ready).is_none_or(|it| it.status != ConditionStatus::Unknown);
    let condition = conditions.find(PARTS_FAILING).filter(|condition| reports && condition.is_true());
    condition.into_iter().flat_map(|condition| condition.message.lines()).filter_map(|line| line.split_once(": "))
}
