//! The APIService, Service and Endpoints through which the API server reaches this server.

use std::time::Duration;

use api_client::{
    Client, Error, Informer, Patch, Selection,
    resource::{API_SERVICES, ENDPOINTS, SERVICES},
};
use api_types::apiregistration::APIService;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::json;

use super::Options;

const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "rudder-metrics";
const API: &str = "v1beta1.metrics.k8s.io";
/// Leaves time for `kubectl replace --force`, which deletes the APIService and then creates another server's.
const RESTORE_DELAY: Duration = Duration::from_secs(10);

/// Returns a while after the APIService is found missing, as when metrics-server's manifest was deleted.
pub async fn until_missing(client: &Client) {
    let informer =
        Informer::<APIService>::start(client.clone(), Selection::all().fields(format!("metadata.name={API}")));
    let mut changes = informer.subscribe();
    informer.synced().await;
    while informer.get("", API).is_some() {
        changes.recv().await;
    }
    tokio::time::sleep(RESTORE_DELAY).await;
}

/// Applies the objects, unless another server provides the group.
pub async fn run(client: &Client, options: &Options, port: u16) -> Result<(), Error> {
    match client.api::<APIService>().get("", API).await {
        Ok(existing) => {
            let service = existing.spec.service.as_ref().map_or("", |service| service.name.as_str());
            if service != NAME {
                tracing::info!(service, "another server provides metrics.k8s.io");
                return Ok(());
            }
        }
        Err(error) if error.is_not_found() => {}
        Err(error) => return Err(error),
    }
    // An apply configuration must have only the fields that its manager owns. A typed object would add zero values.
    let metadata = json!({"name": NAME, "namespace": NAMESPACE});
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": metadata,
        "spec": {"ports": [{"name": "https", "port": 443, "targetPort": port}]},
    });
    let endpoints = json!({
        "apiVersion": "v1", "kind": "Endpoints", "metadata": metadata,
        "subsets": [{"addresses": [{"ip": options.address}], "ports": [{"name": "https", "port": port}]}],
    });
    let api = json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": {"name": API},
        "spec": {
            "group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100,
            "service": {"name": NAME, "namespace": NAMESPACE, "port": 443},
            "caBundle": BASE64_STANDARD.encode(&options.authority),
        },
    });
    for (resource, namespace, name, object) in
        [(&SERVICES, NAMESPACE, NAME, service), (&ENDPOINTS, NAMESPACE, NAME, endpoints), (&API_SERVICES, "", API, api)]
    {
        client
            .patch(resource, namespace, name, &Patch::Apply { object, manager: "rudder".into(), force: true })
            .await?;
    }
    Ok(())
}
