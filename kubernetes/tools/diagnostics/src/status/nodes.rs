//! The cluster's nodes.

use std::{net::IpAddr, time::Duration};

use api_client::{Client, Selection};
use api_types::{
    ApiObject as _,
    core::{self, NodeAddressType, NodeConditionType},
    meta::ConditionStatus,
};
use control_plane::membership::ROLE_LABEL;
use kubelet::inspect::CLAIM_DISK_PART;
use node_agent::node::failures;
use serde::Serialize;
use tokio::time::timeout;

use super::{
    checks::{Check, Checks},
    machine::Machine,
};
use crate::findings::{Finding, Severity, count, some_of};

const PRESSURES: [NodeConditionType; 3] =
    [NodeConditionType::DiskPressure, NodeConditionType::MemoryPressure, NodeConditionType::PIDPressure];
/// A node writes its own condition, and the name of a part is stored and sent with its problem.
const PART_BYTES_MAX: usize = 100;
const NOT_READY_CURE: &str =
    "run `rudder status` and `rudder doctor` there. If the machine is off, `rudder why nodes` has the way out";
const PRESSURE_CURE: &str = "free disk space, memory or processes there; `kubectl describe node` shows which";
const FAILURE_CURE: &str = "run `rudder doctor` there. `rudder why nodes` lists all failures";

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
    /// Whether it has stopped reporting.
    #[serde(skip)]
    is_silent: bool,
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
            is_silent,
        }
    }

    fn add_problems(&self, severity_if_not_ready: Severity, checks: &mut Checks) {
        let name = &self.name;
        if !self.is_ready {
            let finding = Finding::new(severity_if_not_ready, format!("the node {name} is not Ready"), NOT_READY_CURE);
            checks.add_problem(Check::NODES, name, "", finding);
        }
        for pressure in &self.pressures {
            let message = format!("the node {name} has {pressure}, and is evicting pods");
            checks.add_problem(Check::NODE_CONDITIONS, name, pressure, Finding::warning(message, PRESSURE_CURE));
        }
        for (parts, cause) in self.failures.iter().filter_map(|line| line.split_once(": ")) {
            for part in parts.split(", ").filter(|part| part.len() <= PART_BYTES_MAX) {
                let message = match part {
                    CLAIM_DISK_PART => format!("on the node {name}, {cause}"),
                    // The cause may quote a file, such as the manifest of a static pod with a password.
                    _ => format!("a part keeps failing on the node {name}: {part}"),
                };
                checks.add_problem(Check::NODE_CONDITIONS, name, part, Finding::error(message, FAILURE_CURE));
            }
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

    pub(super) fn check(&self, machine: &Machine, checks: &mut Checks) {
        checks.findings.extend(self.summaries(&machine.name));
        self.add_problems(checks);
        if machine.process.is_some() && self.items.iter().all(|node| node.name != machine.name) {
            let finding = Finding::error(
                format!("the cluster has no Node named {}", machine.name),
                "if it was deleted, restart rudder to register it again; otherwise see `journalctl -u rudder`",
            );
            checks.add(Check::REGISTRATION, "", "", finding);
        }
        checks.complete(Check::REGISTRATION);
    }

    fn add_problems(&self, checks: &mut Checks) {
        for node in &self.items {
            node.add_problems(Severity::error_if(self.ready == 0), checks);
        }
        checks.complete(Check::NODES);
        let silent = self.items.iter().filter(|node| node.is_silent);
        checks.complete_except(Check::NODE_CONDITIONS, silent.map(|node| &node.name));
    }

    /// `own` is this machine's node.
    fn summaries(&self, own: &str) -> Vec<Finding> {
        let names = |is_meant: fn(&Node) -> bool| -> Vec<&str> {
            self.items.iter().filter(|node| is_meant(node)).map(|node| node.name.as_str()).collect()
        };
        let mut findings = Vec::new();
        let not_ready = names(|node| !node.is_ready);
        if !not_ready.is_empty() {
            findings.push(Finding::new(
                Severity::error_if(self.ready == 0),
                format!("{} not Ready: {}", count(not_ready.len(), "node"), some_of(&not_ready)),
                NOT_READY_CURE,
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
                PRESSURE_CURE,
            ));
        }
        // This machine's own failures are read from a file.
        let failing = self.items.iter().filter(|node| !node.failures.is_empty() && node.name != own);
        let failing: Vec<&Node> = failing.collect();
        if let Some(first) = failing.first() {
            let names: Vec<&str> = failing.iter().map(|node| node.name.as_str()).collect();
            findings.push(Finding::error(
                format!("parts keep failing on {}. On {}: {}", some_of(&names), first.name, first.failures.join("; ")),
                FAILURE_CURE,
            ));
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    fn checked(ready: &str) -> Checks {
        let failures = "dns, static pods: line 3: password: hunter2\ndisk of volumes: the claim a/b fills it";
        let conditions = json!([{"type": "Ready", "status": ready}, {"type": "PartsFailing", "status": "True", "message": failures}]);
        let node = core::Node::from_json(&json!({"metadata": {"name": "n"}, "status": {"conditions": conditions}}));
        let mut checks = Checks::default();
        Nodes { total: 2, ready: 1, items: vec![Node::of(&node.unwrap())] }.add_problems(&mut checks);
        checks
    }

    #[test]
    fn each_failing_part_is_a_problem_that_does_not_quote_its_cause() {
        let checks = checked("True");
        let expected = [
            "n|disk of volumes|on the node n, the claim a/b fills it",
            "n|dns|a part keeps failing on the node n: dns",
            "n|static pods|a part keeps failing on the node n: static pods",
        ];
        assert_eq!(checks.problems(), expected);
        assert!(checks.has_examined(Check::NODE_CONDITIONS, "n"));
    }

    #[test]
    fn the_parts_of_a_silent_node_are_unknown() {
        let checks = checked("Unknown");
        assert_eq!(checks.problems(), ["n||the node n is not Ready"]);
        assert!(!checks.has_examined(Check::NODE_CONDITIONS, "n"));
    }
}
