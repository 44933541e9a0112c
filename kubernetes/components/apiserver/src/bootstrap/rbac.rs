//! Reconciles the default roles and bindings. It adds what is missing and keeps users' additions.

use std::{collections::HashMap, sync::Arc};

use schema::{Object, ObjectExt};
use serde_json::{Map, Value, json};

use crate::{
    api::Status,
    authorization::rbac::{
        Rule,
        default_policy::{objects, workload_objects},
        missing,
    },
    loopback::View,
};

const GROUP: &str = "rbac.authorization.k8s.io";
/// ClusterRoleBindings that earlier releases created although only OpenShift has them. The first opened
/// `/.well-known/*` to anonymous clients.
const RETIRED: [&str; 2] = ["system:openshift:public-info-viewer", "system:controller:service-ca-cert-publisher"];

/// Creates or reconciles every object. It continues after an error and returns the first one.
pub async fn ensure(view: &dyn View) -> Result<(), Status> {
    let mut result = Ok(());
    for object in outdated(view).await {
        if let Err(status) = ensure_one(view, object).await {
            result = result.and(Err(status));
        }
    }
    for name in RETIRED {
        result = result.and(retire(view, name).await);
    }
    result
}

/// The default objects, without the cluster-scoped ones that need no change. At most starts that is all of them, so two
/// lists save over a hundred requests to the store.
async fn outdated(view: &dyn View) -> Vec<Object> {
    let mut all = objects();
    for (kind, resource) in [("ClusterRole", "clusterroles"), ("ClusterRoleBinding", "clusterrolebindings")] {
        let of_kind = all.iter().filter(|object| object["kind"] == kind);
        let expected: HashMap<&str, &Object> = of_kind.map(|object| (object.name(), object)).collect();
        let mut current = Vec::new();
        let mut visit = |existing: Arc<Object>| {
            if expected.get(existing.name()).is_some_and(|expected| reconciled(&existing, expected).is_none()) {
                current.push(existing.name().to_owned());
            }
        };
        // What a failed list has not shown is read one by one, which also reports the error.
        let _ = view.scan(GROUP, resource, "", &mut visit).await;
        all.retain(|object| object["kind"] != kind || !current.iter().any(|name| name == object.name()));
    }
    all
}

/// Adds the permissions for Workloads and PodGroups.
pub async fn ensure_for_workloads(view: &dyn View) -> Result<(), Status> {
    for object in workload_objects() {
        ensure_one(view, object).await?;
    }
    Ok(())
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
    match view.update(GROUP, "clusterrolebindings", "", binding).await {
        // Another API server may be starting too.
        Err(status) if status.is_conflict() => Box::pin(retire(view, name)).await,
        written => written.map(drop),
    }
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
    use crate::authorization::rbac::default_policy::subject;

    fn named(name: &str) -> Object {
        objects().into_iter().find(|object| object.name() == name && object["kind"] == "ClusterRole").expect(name)
    }

    #[test]
    fn the_table_has_the_default_roles_and_bindings() {
        let objects = objects();
        let count = |kind: &str| objects.iter().filter(|object| object["kind"] == kind).count();
        assert_eq!(
            [count("ClusterRole"), count("ClusterRoleBinding"), count("Role"), count("RoleBinding")],
            [73, 54, 7, 7]
        );
        assert_eq!(
            named("system:basic-user")["rules"][0],
            json!({"verbs": ["create"], "apiGroups": ["authorization.k8s.io"],
                "resources": ["selfsubjectaccessreviews", "selfsubjectrulesreviews"]})
        );
        assert_eq!(named("edit")["metadata"]["labels"]["rbac.authorization.k8s.io/aggregate-to-admin"], "true");
    }

    /// Only OpenShift checks this permission, but upstream's role has it too.
    #[test]
    fn the_endpoints_controller_may_create_restricted_endpoints() {
        let rule = json!({"verbs": ["create"], "apiGroups": [""], "resources": ["endpoints/restricted"]});
        assert!(named("system:controller:endpoint-controller").items("/rules").contains(&rule));
    }

    #[tokio::test]
    async fn a_retired_binding_grants_nothing_after_an_upgrade() {
        let memory = crate::testing::FakeView::new();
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
