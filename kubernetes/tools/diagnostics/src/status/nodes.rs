//! The cluster's nodes.

use std::{net::IpAddr, time::Duration};

use api_client::{Client, Selection};
use api_types::{
    ApiObject as _,
    core::{self, NodeAddressType, NodeConditionType},
    meta::ConditionStatus,
};
use control_plane::membership::ROLE_LABEL;
use node_agent::node::failures;
use serde::Serialize;
use tokio::time::timeout;

use super::machine::Machine;
use crate::findings::{Finding, Severity, count, some_of};

const PRESSURES: [NodeConditionType; 3] =
    [NodeConditionType::DiskPressure, NodeConditionType::MemoryPressure, NodeConditionType::PIDPressure];

#[derive(Serialize)]
pub struct Nodes {
    pub total: usize,
    pub ready: usize,
    /// Those with problems first, then by name.
    pub items: Vec<Node>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    pub name: String,
    pub is_ready: bool,
    pub is_unschedulable: bool,
    pub is_control_plane: bool,
    /// The types of the pressure conditions that are true.
    pub pressures: Vec<String>,
    /// Its InternalIPs.
    pub addresses: Vec<IpAddr>,
    /// Why it is not Ready.
    pub message: Option<String>,
    /// What its parts keep retrying, unless it has stopped reporting.
    pub failures: Vec<String>,
}

impl Node {
    fn of(node: &core::Node) -> Self {
        let conditions = &node.status.conditions;
        let is_ready = conditions.is_true(NodeConditionType::Ready);
        let cause = conditions.find("MachineLost").or(conditions.find(NodeConditionType::Ready));
        let message = cause.map_or("no status yet", |condition| condition.message.as_str());
        let is_silent =
            conditions.find(NodeConditionType::Ready).is_some_and(|it| it.status == ConditionStatus::Unknown);
        let pressures = PRESSURES.into_iter().map(|kind| AsRef::<str>::as_ref(&kind).to_owned());
        let internal = node.status.addresses.iter().filter(|entry| entry.type_ == NodeAddressType::InternalIP);
        Self {
            name: node.name().to_owned(),
            is_ready,
            is_unschedulable: node.spec.unschedulable,
            is_control_plane: node.label(ROLE_LABEL).is_some(),
            pressures: pressures.filter(|kind| conditions.is_true(kind)).collect(),
            addresses: internal.filter_map(|entry| entry.address.parse().ok()).collect(),
            message: (!is_ready).then(|| message.to_owned()),
            failures: if is_silent { Vec::new() } else { failures::of_node(node) },
        }
    }

    pub fn is_unremarkable(&self) -> bool {
        self.is_ready && self.pressures.is_empty() && !self.is_unschedulable
    }
}

impl Nodes {
    pub async fn list(client: &Client, limit: Duration) -> Result<Self, String> {
        let listed = timeout(limit, client.api::<core::Node>().list(&Selection::all())).await;
        let listed = listed.map_err(|_| format!("no answer within {limit:?}"))?.map_err(|error| error.to_string())?;
        let mut items: Vec<Node> = listed.iter().map(Node::of).collect();
        items.sort_by_key(|node| (node.is_ready, node.pressures.is_empty(), !node.is_unschedulable));
        Ok(Self { total: items.len(), ready: items.iter().filter(|node| node.is_ready).count(), items })
    }

    pub fn at(&self, address: IpAddr) -> Option<&Node> {
        self.items.iter().find(|node| node.addresses.contains(&address))
    }

    pub fn findings(&self, machine: &Machine) -> Vec<Finding> {
        let names = |is_meant: fn(&Node) -> bool| -> Vec<&str> {
            self.items.iter().filter(|node| is_meant(node)).map(|node| node.name.as_str()).collect()
        };
        let mut findings = Vec::new();
        let not_ready = names(|node| !node.is_ready);
        if !not_ready.is_empty() {
            findings.push(Finding::new(
                Severity::error_if(self.ready == 0),
                format!("{} not Ready: {}", count(not_ready.len(), "node"), some_of(&not_ready)),
                "run `rudder status` and `rudder doctor` there. If the machine is off, `rudder why nodes` has the way out",
            ));
        }
        let pressed = names(|node| !node.pressures.is_empty());
        if !pressed.is_empty() {
            findings.push(Finding::warning(
                format!(
                    "{} short of resources, and evicting pods: {}",
                    count(pressed.len(), "node"),
                    some_of(&pressed)
                ),
                "free disk space, memory or processes there; `kubectl describe node` shows which",
            ));
        }
        // This machine's own failures are read from a file.
        let failing = self.items.iter().filter(|node| !node.failures.is_empty() && node.name != machine.name);
        let failing: Vec<&Node> = failing.collect();
        if let Some(first) = failing.first() {
            let names: Vec<&str> = failing.iter().map(|node| node.name.as_str()).collect();
            findings.push(Finding::error(
                format!("parts keep failing on {}. On {}: {}", some_of(&names), first.name, first.failures.join("; ")),
                "run `rudder doctor` there. `rudder why nodes` lists all failures",
            ));
        }
        if machine.process.is_some() && self.items.iter().all(|node| node.name != machine.name) {
            findings.push(Finding::error(
                format!("the cluster has no Node named {}", machine.name),
                "if it was deleted, restart rudder to register it again; otherwise see `journalctl -u rudder`",
            ));
        }
        findings
    }
}
