//! The default roles and bindings from `rbac.txt`. Reconciliation adds what is missing and keeps users' additions.

use schema::{Object, ObjectExt};
use serde_json::{Map, Value, json};

use crate::{
    Status, View,
    authorization::rbac::{Rule, missing},
};

const GROUP: &str = "rbac.authorization.k8s.io";
const TABLE: &str = include_str!("rbac.txt");
/// ClusterRoleBindings that earlier releases created although only OpenShift has them. The first opened
/// `/.well-known/*` to anonymous clients.
const RETIRED: [&str; 2] = ["system:openshift:public-info-viewer", "system:controller:service-ca-cert-publisher"];

/// All default RBAC objects, roles before bindings.
pub fn objects() -> Vec<Object> {
    let mut objects: Vec<Object> = Vec::new();
    for line in TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let mut words = line.split_whitespace();
        let mut word = || words.next().unwrap_or("");
        if line.starts_with(' ') {
            let (verbs, groups, items, names) = (word(), word(), word(), word());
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
        let (kind, name) = (word(), word());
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

/// Parses `Group:system:masters` or `ServiceAccount:kube-system/default`.
fn subject(word: &str) -> Value {
    let (kind, name) = word.split_once(':').unwrap_or_default();
    match name.split_once('/') {
        Some((namespace, name)) if kind == "ServiceAccount" => {
            json!({"kind": kind, "name": name, "namespace": namespace})
        }
        _ => json!({"apiGroup": GROUP, "kind": kind, "name": name}),
    }
}

/// Creates or reconciles every object. It continues after an error and returns the first one.
pub async fn ensure(view: &dyn View) -> Result<(), Status> {
    let mut result = Ok(());
    for object in objects() {
        if let Err(status) = ensure_one(view, object).await {
            result = result.and(Err(status));
        }
    }
    for name in RETIRED {
        result = result.and(retire(view, name).await);
    }
    result
}

/// Removes the subjects of a retired binding, unless an administrator has turned its automatic updates off.
async fn retire(view: &dyn View, name: &str) -> Result<(), Status> {
    let mut binding = match view.get(GROUP, "clusterrolebindings", "", name).await {
        Err(status) if status.is_not_found() => return Ok(()),
        found => Object::clone(&*found?),
    };
    let is_managed = binding.annotation("rbac.authorization.kubernetes.io/autoupdate") == Some("true");
    if !is_managed || binding.items("/subjects").is_empty() {
        return Ok(());
    }
    binding["subjects"] = json!([]);
    view.update(GROUP, "clusterrolebindings", "", binding).await.map(drop)
}

async fn ensure_one(view: &dyn View, expected: Object) -> Result<(), Status> {
    let resource = format!("{}s", expected.text("/kind").to_lowercase());
    // A conflict means that another API server is reconciling the same object.
    for _ in 0..5 {
        let written = match view.get(GROUP, &resource, expected.namespace(), expected.name()).await {
            Ok(existing) => match reconciled(&existing, &expected) {
                Some(object) => view.update(GROUP, &resource, "", object).await,
                None => return Ok(()),
            },
            Err(status) if status.is_not_found() => view.create(GROUP, &resource, expected.clone()).await,
            Err(status) => return Err(status),
        };
        match written {
            Err(status) if status.is_conflict() || status.is_already_exists() || status.is_not_found() => {}
            written => return written.map(drop),
        }
    }
    Err(Status::conflict(GROUP, &resource, expected.name(), "it keeps changing"))
}

/// The reconciled object, or `None` if no update is needed or auto-update is disabled.
fn reconciled(existing: &Object, expected: &Object) -> Option<Object> {
    if existing.annotation("rbac.authorization.kubernetes.io/autoupdate") == Some("false") {
        return None;
    }
    let mut object = existing.clone();
    for part in ["annotations", "labels"] {
        let Some(Value::Object(wanted)) = expected["metadata"].get(part) else { continue };
        let mut merged: Map<String, Value> = wanted.clone();
        merged.extend(existing["metadata"][part].as_object().cloned().unwrap_or_default());
        object["metadata"][part] = merged.into();
    }
    if expected.get("roleRef").is_some() {
        let mut subjects = existing.items("/subjects").to_vec();
        let more = expected.items("/subjects").iter().filter(|subject| !existing.items("/subjects").contains(subject));
        subjects.extend(more.cloned());
        if !subjects.is_empty() {
            object["subjects"] = subjects.into();
        }
    } else {
        let parse = |role: &Object| -> Vec<Rule> { role.items("/rules").iter().map(Rule::parse).collect() };
        let missing = missing(&parse(existing), &parse(expected));
        if !missing.is_empty() {
            let rules = existing.items("/rules").iter().cloned();
            object["rules"] = rules.chain(missing.iter().map(Rule::to_object)).collect();
        }
        match (existing.items("/aggregationRule/clusterRoleSelectors"), expected.get("aggregationRule")) {
            (_, None) => {
                object.as_object_mut()?.remove("aggregationRule");
            }
            (have, Some(wanted)) => {
                let more = wanted.items("/clusterRoleSelectors").iter().filter(|selector| !have.contains(selector));
                let selectors: Vec<Value> = have.iter().chain(more).cloned().collect();
                object["aggregationRule"] = json!({"clusterRoleSelectors": selectors});
            }
        }
    }
    (object != *existing).then_some(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str) -> Object {
        objects().into_iter().find(|object| object.name() == name && object["kind"] == "ClusterRole").expect(name)
    }

    #[test]
    fn the_table_has_the_default_roles_and_bindings() {
        let objects = objects();
        let count = |kind: &str| objects.iter().filter(|object| object["kind"] == kind).count();
        assert_eq!(
            [count("ClusterRole"), count("ClusterRoleBinding"), count("Role"), count("RoleBinding")],
            [69, 50, 7, 7]
        );
        assert_eq!(
            named("system:basic-user")["rules"][0],
            json!({"verbs": ["create"], "apiGroups": ["authorization.k8s.io"],
                "resources": ["selfsubjectaccessreviews", "selfsubjectrulesreviews"]})
        );
        assert_eq!(named("edit")["metadata"]["labels"]["rbac.authorization.k8s.io/aggregate-to-admin"], "true");
    }

    #[tokio::test]
    async fn a_retired_binding_grants_nothing_after_an_upgrade() {
        let memory = crate::memory::Memory::new();
        let annotations = json!({"rbac.authorization.kubernetes.io/autoupdate": "true"});
        let metadata = json!({"name": RETIRED[0], "annotations": annotations});
        let binding = json!({"metadata": metadata, "subjects": [subject("Group:system:unauthenticated")]});
        memory.put(&format!("clusterrolebindings.{GROUP}"), binding);
        ensure(&*memory).await.unwrap();
        let bindings = memory.list(GROUP, "clusterrolebindings", "").await.unwrap();
        let is_anonymous = |subject: &Value| subject["name"] == "system:unauthenticated";
        let open = bindings.iter().filter(|binding| binding.items("/subjects").iter().any(is_anonymous));
        assert_eq!(open.map(|binding| binding.name()).collect::<Vec<_>>(), ["system:public-info-viewer"]);
    }

    #[test]
    fn reconciliation_adds_missing_rules_and_keeps_user_additions() {
        let expected = named("system:basic-user");
        assert_eq!(reconciled(&expected, &expected), None);

        let mut existing = expected.clone();
        existing["metadata"]["labels"] = json!({"own": "label"});
        existing["rules"] = json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]);
        let object = reconciled(&existing, &expected).expect("rules are missing");
        assert_eq!(
            object["metadata"]["labels"],
            json!({"own": "label", "kubernetes.io/bootstrapping": "rbac-defaults"})
        );
        assert_eq!(object.items("/rules").len(), 4);

        existing["metadata"]["annotations"]["rbac.authorization.kubernetes.io/autoupdate"] = "false".into();
        assert_eq!(reconciled(&existing, &expected), None);
    }
}
