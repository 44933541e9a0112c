//! The default objects of a cluster, reconciled at each start.

pub mod flow_control;
mod rbac;
pub(crate) mod trust;

use schema::{Object, ObjectExt};
use serde_json::json;

use crate::{api::Status, config::Config, loopback::View};

const NAMESPACES: [&str; 4] = ["kube-system", "kube-public", "kube-node-lease", "default"];

/// Reconciles the system namespaces, PriorityClasses, RBAC policy, flow control objects and authentication ConfigMap.
pub async fn run(config: &Config, view: &dyn View) -> Result<(), Status> {
    for name in NAMESPACES {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        ensure(view, "", "namespaces", namespace).await?;
    }
    for class in priority_classes() {
        ensure(view, "scheduling.k8s.io", "priorityclasses", class).await?;
    }
    rbac::ensure(view).await?;
    if config.feature("GenericWorkload") == Some(true) {
        rbac::ensure_for_workloads(view).await?;
    }
    flow_control::ensure(view).await?;
    trust::ensure(config, view).await
}

/// The two system PriorityClasses.
fn priority_classes() -> Vec<Object> {
    let class = |name: &str, value: i64, description: &str| {
        json!({
            "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name},
            "value": value, "description": description,
        })
    };
    vec![
        class(
            "system-node-critical",
            2_000_001_000,
            "Used for system critical pods that must not be moved from their current node.",
        ),
        class(
            "system-cluster-critical",
            2_000_000_000,
            "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
        ),
    ]
}

async fn ensure(view: &dyn View, group: &str, resource: &str, object: Object) -> Result<(), Status> {
    match view.get(group, resource, "", object.name()).await {
        Err(status) if status.is_not_found() => match view.create(group, resource, object).await {
            Err(status) if !status.is_already_exists() => Err(status),
            _ => Ok(()),
        },
        found => found.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeView;

    #[tokio::test]
    async fn bootstrap_is_idempotent() {
        let memory = FakeView::new();
        run(&Config::default(), &*memory).await.unwrap();
        let schemas = memory.list("flowcontrol.apiserver.k8s.io", "flowschemas", "").await.unwrap();
        assert_eq!(schemas.len(), 11);
        run(&Config::default(), &*memory).await.unwrap();
        assert_eq!(memory.list("", "namespaces", "").await.unwrap().len(), 4);
    }
}
