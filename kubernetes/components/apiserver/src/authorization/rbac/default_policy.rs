//! The default roles and bindings, from the table in `default_policy.txt`.

use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::{GROUP, Rule};

const TABLE: &str = include_str!("default_policy.txt");

/// All default RBAC objects, roles before bindings.
pub fn objects() -> Vec<Object> {
    parse(TABLE)
}

/// The rules and roles that the GenericWorkload feature gate adds.
pub fn workload_objects() -> Vec<Object> {
    parse(include_str!("workload_policy.txt"))
}

fn parse(table: &str) -> Vec<Object> {
    let mut objects: Vec<Object> = Vec::new();
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let mut words = line.split_whitespace();
        let mut word = || words.next().unwrap_or("");
        if line.starts_with(' ') {
            let verbs = word();
            let groups = word();
            let items = word();
            let names = word();
            let rule = match groups {
                "path" => Rule { verbs: list(verbs), paths: list(items), ..Rule::default() },
                _ => Rule {
                    verbs: list(verbs),
                    groups: list(groups).into_iter().map(|group| group.replace("core", "")).collect(),
                    resources: list(items),
                    names: list(names),
                    paths: Vec::new(),
                },
            };
            let role = objects.last_mut().expect("the table starts with a role");
            role["rules"].as_array_mut().expect("rules follow a role").push(rule.to_object());
            continue;
        }
        let kind = word();
        let name = word();
        let mut object = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1",
            "kind": kind,
            "metadata": {
                "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"},
                "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
            },
        });
        match name.split_once('/') {
            Some((namespace, name)) => {
                object["metadata"]["namespace"] = namespace.into();
                object["metadata"]["name"] = name.into();
            }
            None => object["metadata"]["name"] = name.into(),
        }
        if kind.ends_with("Binding") {
            let (role_kind, role) = word().split_once(':').unwrap_or_default();
            object["roleRef"] = json!({"apiGroup": GROUP, "kind": role_kind, "name": role});
            let subjects: Vec<Value> = words.map(subject).collect();
            if !subjects.is_empty() {
                object["subjects"] = subjects.into();
            }
        } else {
            object["rules"] = json!([]);
            for word in words {
                let label = |to: &str| format!("{GROUP}/aggregate-to-{to}");
                if let Some(to) = word.strip_prefix("to:") {
                    object["metadata"]["labels"][label(to)] = "true".into();
                } else if let Some(from) = word.strip_prefix("from:") {
                    let selector = json!({"matchLabels": {label(from): "true"}});
                    object["aggregationRule"] = json!({"clusterRoleSelectors": [selector]});
                    // The aggregation controller fills in the rules.
                    object["rules"] = Value::Null;
                }
            }
        }
        objects.push(object);
    }
    objects
}

fn list(words: &str) -> Vec<String> {
    words.split(',').filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// The `system:node` ClusterRole, whose rules the Node authorizer grants to every node.
pub fn node_role() -> Object {
    let is_it = |object: &Object| object["kind"] == "ClusterRole" && object.name() == "system:node";
    objects().into_iter().find(is_it).expect("the table has the role")
}

/// Parses `Group:system:masters` or `ServiceAccount:kube-system/default`.
pub fn subject(word: &str) -> Value {
    let (kind, name) = word.split_once(':').unwrap_or_default();
    match name.split_once('/') {
        Some((namespace, name)) if kind == "ServiceAccount" => {
            json!({"kind": kind, "name": name, "namespace": namespace})
        }
        _ => json!({"apiGroup": GROUP, "kind": kind, "name": name}),
    }
}
