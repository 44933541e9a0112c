//! The APIServices, Service and Endpoints through which the API server reaches this server.

use std::time::Duration;

use api_client::{
    Client, DeleteOptions, Error, Informer, Patch, Selection,
    resource::{API_SERVICES, ENDPOINTS, SERVICES},
};
use api_types::{ApiObject as _, apiregistration::APIService};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::json;

use super::Options;

const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "rudder-metrics";
pub const STABLE_API: &str = "v1.metrics.k8s.io";
/// Whoever serves this version provides the group, because it is the one that autoscalers read.
pub const BETA_API: &str = "v1beta1.metrics.k8s.io";
/// Leaves time for `kubectl replace --force`, which deletes the APIService and then creates another server's.
const RESTORE_DELAY: Duration = Duration::from_secs(10);

/// Returns a while after the APIService is found missing, as when metrics-server's manifest was deleted.
pub async fn until_missing(client: &Client, name: &str) {
    let informer =
        Informer::<APIService>::start(client.clone(), Selection::all().fields(format!("metadata.name={name}")));
    let mut changes = informer.subscribe();
    informer.synced().await;
    while informer.get("", name).is_some() {
        changes.recv().await;
    }
    tokio::time::sleep(RESTORE_DELAY).await;
}

async fn existing(client: &Client, name: &str) -> Result<Option<APIService>, Error> {
    match client.api::<APIService>().get("", name).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => found.map(Some),
    }
}

fn service_of(api: &APIService) -> &str {
    api.spec.service.as_ref().map_or("", |service| service.name.as_str())
}

/// Applies the objects, unless another server provides the group. Returns whether this one provides it.
pub async fn run(client: &Client, options: &Options) -> Result<bool, Error> {
    let stable = existing(client, STABLE_API).await?;
    if let Some(beta) = existing(client, BETA_API).await?.filter(|beta| service_of(beta) != NAME) {
        tracing::info!(service = service_of(&beta), "another server provides metrics.k8s.io");
        // The Endpoints are no longer updated, so this APIService would become unavailable.
        if let Some(ours) = stable.filter(|stable| service_of(stable) == NAME) {
            let options = DeleteOptions { uid: Some(ours.uid().to_owned()), ..DeleteOptions::default() };
            client.delete(&API_SERVICES, "", STABLE_API, &options).await?;
        }
        return Ok(false);
    }
    let port = options.address.port();
    // An apply configuration must have only the fields that its manager owns. A typed object would add zero values.
    let metadata = json!({"name": NAME, "namespace": NAMESPACE});
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": metadata,
        "spec": {"ports": [{"name": "https", "port": 443, "targetPort": port}]},
    });
    let endpoints = json!({
        "apiVersion": "v1", "kind": "Endpoints", "metadata": metadata,
        "subsets": [{"addresses": [{"ip": options.address.ip()}], "ports": [{"name": "https", "port": port}]}],
    });
    let api = |version: &str, name: &str| {
        json!({
            "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": {"name": name},
            "spec": {
                "group": "metrics.k8s.io", "version": version, "groupPriorityMinimum": 100, "versionPriority": 100,
                "service": {"name": NAME, "namespace": NAMESPACE, "port": 443},
                "caBundle": BASE64_STANDARD.encode(&options.authority),
            },
        })
    };
    let mut objects = vec![
        (SERVICES, NAMESPACE, NAME, service),
        (ENDPOINTS, NAMESPACE, NAME, endpoints),
        (API_SERVICES, "", BETA_API, api("v1beta1", BETA_API)),
    ];
    if stable.is_none_or(|stable| service_of(&stable) == NAME) {
        objects.push((API_SERVICES, "", STABLE_API, api("v1", STABLE_API)));
    }
    for (resource, namespace, name, object) in objects {
        client
            .patch(&resource, namespace, name, &Patch::Apply { object, manager: "rudder".into(), force: true })
            .await?;
    }
    Ok(true)
}
