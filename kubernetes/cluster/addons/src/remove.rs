//! Removes what disabled parts have left behind. An object of the same name that a replacement has taken over stays.

use api_client::{
    Client, DeleteOptions, Patch, Resource, Selection,
    resource::{API_SERVICES, ENDPOINTS, SERVICES, STORAGE_CLASSES},
};
use api_types::ApiObject as _;
use network::balancer::POOL_CONDITION;
use schema::{Object, ObjectExt as _};
use serde_json::json;

use crate::metrics_api;

const NAMESPACE: &str = "kube-system";
/// The field manager that the API server derives from the default user agent.
const MANAGER: &str = "rudder";

/// The Service `kube-dns`. If CoreDNS' manifest was applied over it, only the label that hides it from proxies goes.
pub async fn dns(client: Client) -> anyhow::Result<()> {
    const LABEL: &str = "service.kubernetes.io/service-proxy-name";
    let has_label = |service: &Object| service.label(LABEL) == Some("rudder-dns");
    let is_ours = |service: &Object| has_label(service) && is_set_by_rudder_alone(service, "f:spec");
    delete(&client, &SERVICES, NAMESPACE, "kube-dns", is_ours).await?;
    if client.get(&SERVICES, NAMESPACE, "kube-dns").await.is_ok_and(|service| has_label(&service)) {
        let patch = Patch::Merge(json!({"metadata": {"labels": {LABEL: null}}}));
        client.patch(&SERVICES, NAMESPACE, "kube-dns", &patch).await?;
    }
    Ok(())
}

/// The StorageClasses. Volumes and their data do not depend on them. The user's may have the same name and provisioner.
pub async fn local_path(client: Client) -> anyhow::Result<()> {
    let is_ours = |class: &Object| is_set_by_rudder_alone(class, "f:provisioner");
    for kind in local_volume::image::Kind::ALL {
        delete(&client, &STORAGE_CLASSES, "", kind.class(), is_ours).await?;
    }
    Ok(())
}

/// Whether Rudder has written a top-level field, and nobody else has written or applied any of it.
fn is_set_by_rudder_alone(object: &Object, field: &str) -> bool {
    let managers = object.items("/metadata/managedFields").iter().filter(|entry| !entry["fieldsV1"][field].is_null());
    managers.map(|entry| entry.text("/manager")).eq([MANAGER])
}

pub async fn metrics(client: Client) -> anyhow::Result<()> {
    let is_ours = |api: &Object| api.text("/spec/service/name") == metrics_api::NAME;
    for name in [metrics_api::STABLE_API, metrics_api::BETA_API] {
        delete(&client, &API_SERVICES, "", name, is_ours).await?;
    }
    delete(&client, &SERVICES, NAMESPACE, metrics_api::NAME, |_| true).await?;
    delete(&client, &ENDPOINTS, NAMESPACE, metrics_api::NAME, |_| true).await
}

/// The addresses that Rudder has given to LoadBalancer Services.
pub async fn load_balancer(client: Client) -> anyhow::Result<()> {
    let is_ours = |fields: &Object| {
        fields.text("/manager") == MANAGER && fields.pointer("/fieldsV1/f:status/f:loadBalancer/f:ingress").is_some()
    };
    // Only JSON has `managedFields`, and all Services together may not fit into memory in that form.
    for named in client.list_names(&SERVICES, &Selection::all()).await? {
        let service = match client.get(&SERVICES, named.namespace(), named.name()).await {
            Err(error) if error.is_not_found() => continue,
            service => service?,
        };
        let mut status = json!({});
        if service.items("/metadata/managedFields").iter().any(is_ours) {
            status["loadBalancer"] = json!({"ingress": null});
        }
        if service.is_condition_true(POOL_CONDITION) {
            let conditions = service.items("/status/conditions").iter();
            status["conditions"] =
                conditions.filter(|condition| condition["type"] != POOL_CONDITION).cloned().collect();
        }
        if status != json!({}) {
            let patch = Patch::Merge(json!({"status": status})).with_resource_version(service.resource_version());
            client.patch_status(&SERVICES, service.namespace(), service.name(), &patch).await?;
        }
    }
    Ok(())
}

async fn delete(
    client: &Client,
    resource: &Resource,
    namespace: &str,
    name: &str,
    is_ours: impl Fn(&Object) -> bool,
) -> anyhow::Result<()> {
    let deleted = async {
        let object = client.get(resource, namespace, name).await?;
        if is_ours(&object) {
            let resource_version = Some(object.resource_version().to_owned());
            client.delete(resource, namespace, name, &DeleteOptions { resource_version, ..Default::default() }).await?;
            tracing::info!(kind = %resource.kind, name, "deleted, since its part is disabled");
        }
        Ok::<_, api_client::Error>(())
    };
    match deleted.await {
        Err(error) if !error.is_not_found() => Err(error.into()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http::{Method, Request, Response};
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn services_are_read_one_by_one_and_only_our_addresses_are_removed() {
        let patched: Arc<Mutex<Vec<String>>> = Arc::default();
        let noted = patched.clone();
        let server = tower::service_fn(move |request: Request<api_client::Body>| {
            let path = request.uri().path();
            let service = |name: &str| {
                let fields = json!({"f:status": {"f:loadBalancer": {"f:ingress": {}}}});
                let managers = json!([{"manager": name, "fieldsV1": fields}]);
                json!({"metadata": {"namespace": "a", "name": name, "managedFields": managers}})
            };
            if request.method() == Method::PATCH {
                noted.lock().push(path.to_owned());
            }
            let (code, body) = match path.rsplit('/').next().unwrap() {
                "services" => {
                    assert!(request.headers()["accept"].to_str().unwrap().contains("PartialObjectMetadataList"));
                    let items = ["gone", "other", MANAGER].map(service);
                    (200_u16, json!({"metadata": {"resourceVersion": "1"}, "items": items}))
                }
                "gone" => (404, json!({"kind": "Status", "reason": "NotFound", "code": 404})),
                name => (200, service(name)),
            };
            let response = Response::builder().status(code).body(api_client::body(body.to_string())).unwrap();
            std::future::ready(Ok::<_, api_client::BoxError>(response))
        });
        load_balancer(Client::over(api_client::Service::new(server))).await.unwrap();
        assert_eq!(*patched.lock(), ["/api/v1/namespaces/a/services/rudder/status"]);
    }
}
