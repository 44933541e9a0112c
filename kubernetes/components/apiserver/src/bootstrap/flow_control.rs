//! The default PriorityLevelConfigurations and FlowSchemas of API Priority and Fairness.

use std::time::Duration;

use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use crate::{api::Status, loopback::View};

pub(crate) const GROUP: &str = "flowcontrol.apiserver.k8s.io";
/// The field manager of the bootstrap FlowSchemas and PriorityLevelConfigurations.
pub(crate) const CONFIG_PRODUCER: &str = "api-priority-and-fairness-config-producer-v1";
const AUTO_UPDATE: &str = "apf.kubernetes.io/autoupdate-spec";
/// Leaves time for `kubectl replace --force`, which waits until the object is gone and then creates its own.
const RESTORE_DELAY: Duration = Duration::from_secs(10);

/// Name, nominal concurrency shares, lendable percent, queues, hand size. A level without queues rejects excess load.
const LEVELS: [(&str, u32, u32, u32, u32); 7] = [
    ("catch-all", 5, 0, 0, 0),
    ("system", 30, 33, 64, 6),
    ("node-high", 40, 25, 64, 6),
    ("leader-election", 10, 0, 16, 4),
    ("workload-high", 40, 50, 128, 6),
    ("workload-low", 100, 90, 128, 6),
    ("global-default", 20, 50, 128, 6),
];

/// Name, priority level, matching precedence (lowest first), distinguisher method, subjects.
const SCHEMAS: [(&str, &str, u32, &str, &str); 11] = [
    ("exempt", "exempt", 1, "", "Group:system:masters"),
    ("probes", "exempt", 2, "", "Group:system:unauthenticated Group:system:authenticated"),
    (
        "system-leader-election",
        "leader-election",
        100,
        "ByUser",
        "User:system:kube-controller-manager User:system:kube-scheduler ServiceAccount:*",
    ),
    ("system-node-high", "node-high", 400, "ByUser", "Group:system:nodes"),
    ("system-nodes", "system", 500, "ByUser", "Group:system:nodes"),
    ("kube-controller-manager", "workload-high", 800, "ByNamespace", "User:system:kube-controller-manager"),
    ("kube-scheduler", "workload-high", 800, "ByNamespace", "User:system:kube-scheduler"),
    ("kube-system-service-accounts", "workload-high", 900, "ByNamespace", "ServiceAccount:*"),
    ("service-accounts", "workload-low", 9000, "ByUser", "Group:system:serviceaccounts"),
    ("global-default", "global-default", 9900, "ByUser", "Group:system:unauthenticated Group:system:authenticated"),
    ("catch-all", "catch-all", 10000, "ByUser", "Group:system:unauthenticated Group:system:authenticated"),
];

fn object(kind: &str, name: &str, spec: Value) -> Object {
    json!({
        "apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": kind,
        "metadata": {"name": name, "annotations": {AUTO_UPDATE: "true"}}, "spec": spec,
    })
}

pub(crate) fn levels() -> Vec<Object> {
    let exempt = json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}});
    let limited = LEVELS.iter().map(|(name, shares, lendable, queues, hand)| {
        let response = match queues {
            0 => json!({"type": "Reject"}),
            _ => json!({"type": "Queue", "queuing": {"queues": queues, "handSize": hand, "queueLengthLimit": 50}}),
        };
        let limits =
            json!({"nominalConcurrencyShares": shares, "lendablePercent": lendable, "limitResponse": response});
        object("PriorityLevelConfiguration", name, json!({"type": "Limited", "limited": limits}))
    });
    std::iter::once(object("PriorityLevelConfiguration", "exempt", exempt)).chain(limited).collect()
}

fn rules(name: &str) -> (Vec<Value>, Vec<Value>) {
    let resources = |verbs: &[&str], groups: &[&str], resources: &[&str], is_cluster_scoped: bool| {
        let mut rule = json!({"verbs": verbs, "apiGroups": groups, "resources": resources, "namespaces": ["*"]});
        if is_cluster_scoped {
            rule["clusterScope"] = true.into();
        }
        rule
    };
    match name {
        "probes" => (Vec::new(), vec![json!({"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]})]),
        "system-leader-election" => {
            let verbs = ["get", "create", "update"];
            (vec![resources(&verbs, &["coordination.k8s.io"], &["leases"], false)], Vec::new())
        }
        "system-node-high" => {
            let nodes = resources(&["*"], &[""], &["nodes", "nodes/status"], true);
            (vec![nodes, resources(&["*"], &["coordination.k8s.io"], &["leases"], false)], Vec::new())
        }
        _ => (vec![resources(&["*"], &["*"], &["*"], true)], vec![json!({"verbs": ["*"], "nonResourceURLs": ["*"]})]),
    }
}

/// Whether this is the name of one of the two FlowSchemas and priority levels that every server has.
pub(crate) fn is_mandatory(name: &str) -> bool {
    matches!(name, "exempt" | "catch-all")
}

/// Rejects changes to the mandatory `exempt` and `catch-all` objects. Only the exempt priority level may change.
pub fn changed_mandatory(object: &Object) -> Option<schema::Cause> {
    let name = Some(object.name()).filter(|name| is_mandatory(name))?;
    let all = if object["kind"] == "FlowSchema" { schemas() } else { levels() };
    let fixed = all.into_iter().find(|fixed| fixed.name() == name && fixed["spec"]["type"] != "Exempt")?;
    (fixed["spec"] != object["spec"]).then(|| schema::Cause {
        reason: "FieldValueInvalid",
        field: "spec".to_owned(),
        message: format!("Invalid value: {}: spec of '{name}' must equal the fixed value", object["spec"]),
    })
}

fn subject(word: &str) -> Value {
    match word.split_once(':').unwrap_or_default() {
        ("Group", name) => json!({"kind": "Group", "group": {"name": name}}),
        ("User", name) => json!({"kind": "User", "user": {"name": name}}),
        (_, name) => {
            json!({"kind": "ServiceAccount", "serviceAccount": {"name": name, "namespace": "kube-system"}})
        }
    }
}

pub(crate) fn schemas() -> Vec<Object> {
    let schemas = SCHEMAS.iter().map(|(name, level, precedence, flow, subjects)| {
        let subjects: Vec<Value> = subjects.split(' ').map(subject).collect();
        let mut rule = json!({ "subjects": subjects });
        let (resources, paths) = rules(name);
        for (field, rules) in [("resourceRules", resources), ("nonResourceRules", paths)] {
            if !rules.is_empty() {
                rule[field] = rules.into();
            }
        }
        let mut spec = json!({
            "priorityLevelConfiguration": {"name": level}, "matchingPrecedence": precedence, "rules": [rule],
        });
        if !flow.is_empty() {
            spec["distinguisherMethod"] = json!({ "type": flow });
        }
        object("FlowSchema", name, spec)
    });
    schemas.collect()
}

/// Creates a deleted object again, if it is one of the defaults.
pub(crate) async fn restore(view: impl View, resource: &'static str, name: String) {
    let all = if resource == "flowschemas" { schemas() } else { levels() };
    let Some(object) = all.into_iter().find(|object| object.name() == name) else { return };
    tokio::time::sleep(RESTORE_DELAY).await;
    if let Err(status) = view.create(GROUP, resource, object).await
        && !status.is_already_exists()
    {
        tracing::warn!(%status, resource, name, "failed to restore a default of flow control");
    }
}

/// Creates missing objects, and resets the spec of those that still have auto-update enabled.
pub async fn ensure(view: &dyn View) -> Result<(), Status> {
    for (resource, objects) in [("prioritylevelconfigurations", levels()), ("flowschemas", schemas())] {
        for expected in objects {
            let written = match view.get(GROUP, resource, "", expected.name()).await {
                Ok(existing) if existing.annotation(AUTO_UPDATE) == Some("true") => {
                    let mut object = (*existing).clone();
                    object["spec"] = expected["spec"].clone();
                    view.update(GROUP, resource, "", object).await.map(drop)
                }
                Ok(_) => Ok(()),
                Err(status) if status.is_not_found() => view.create(GROUP, resource, expected).await.map(drop),
                Err(status) => Err(status),
            };
            match written {
                // Another API server may be writing the same object concurrently.
                Err(status) if !status.is_conflict() && !status.is_already_exists() => return Err(status),
                _ => {}
            }
        }
    }
    Ok(())
}
