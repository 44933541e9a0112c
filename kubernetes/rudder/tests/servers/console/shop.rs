//! The objects that the console is to show: a namespace with healthy and broken workloads.

use api_client::{Client, Resource, resource::*};
use futures::{StreamExt as _, stream};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::workloads::{deployment, pod, service};

/// It would run if the page took it for HTML.
pub const MARKUP: &str = "<img src=x onerror=alert(1)>";
pub const PASSWORD: &str = "c2VzYW1l";

pub async fn create(client: &Client, resource: &Resource, mut object: Object) -> Object {
    object["apiVersion"] = resource.api_version().as_ref().into();
    object["kind"] = resource.kind.as_ref().into();
    if resource.namespaced {
        object["metadata"]["namespace"] = "shop".into();
    }
    client.create(resource, &object).await.unwrap()
}

pub async fn open(client: &Client) {
    create(client, &NAMESPACES, json!({"metadata": {"name": "shop"}})).await;
    let crash = format!("echo '{MARKUP}'; echo 'cannot connect to db:5432'; exit 1");
    let changes = [
        ("frontend", json!({"resources": {"requests": {"memory": "16Mi"}, "limits": {"memory": "96Mi"}}})),
        ("checkout", json!({"command": ["sh", "-c", crash]})),
        ("reports", json!({"resources": {"requests": {"memory": "4Ti"}}})),
        ("search", json!({"envFrom": [{"configMapRef": {"name": "search-settings"}}]})),
    ];
    for (name, change) in changes {
        let mut workload = deployment(name, name);
        workload["spec"]["replicas"] = if name == "frontend" { 2 } else { 1 }.into();
        let container = workload["spec"]["template"]["spec"]["containers"][0].as_object_mut().unwrap();
        container.extend(change.as_object().unwrap().clone());
        create(client, &DEPLOYMENTS, workload).await;
    }
    create(client, &SERVICES, service("frontend")).await;
    let mut misspelt = service("catalog");
    misspelt["spec"]["selector"]["app"] = "catalogue".into();
    create(client, &SERVICES, misspelt).await;
    let backend = json!({"service": {"name": "gone", "port": {"number": 80}}});
    let rule =
        json!({"host": "front.test", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
    create(client, &INGRESSES, json!({"metadata": {"name": "front"}, "spec": {"rules": [rule]}})).await;
    let metadata = json!({"name": "login", "annotations": {"copy": PASSWORD}});
    create(client, &SECRETS, json!({"metadata": metadata, "data": {"password": PASSWORD}})).await;
}

/// Creates pods that no scheduler binds, named `waiting-00000` and so on.
pub async fn add_waiting_pods(client: &Client, count: usize) {
    let pods = stream::iter(0..count).for_each_concurrent(16, |number| async move {
        let mut pod = pod(&format!("waiting-{number:05}"), "true");
        pod["spec"]["schedulerName"] = "none".into();
        create(client, &PODS, pod).await;
    });
    pods.await;
}

/// The token of a service account that has the role `view` in `shop`, by the binding `viewer`.
pub async fn viewer_token(client: &Client) -> String {
    let binding = json!({
        "metadata": {"name": "viewer"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
        "subjects": [{"kind": "ServiceAccount", "namespace": "shop", "name": "viewer"}],
    });
    create(client, &ROLE_BINDINGS, binding).await;
    token(client, "viewer").await
}

/// The token of a new service account.
pub async fn token(client: &Client, name: &str) -> String {
    create(client, &SERVICE_ACCOUNTS, json!({"metadata": {"name": name}})).await;
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let issued = client.create_subresource(&SERVICE_ACCOUNTS, "shop", name, "token", &request).await.unwrap();
    issued.text("/status/token").to_owned()
}
