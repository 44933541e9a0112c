//! The built-in IngressClass, and whether it is the default.

use std::sync::atomic::{AtomicBool, Ordering};

use api_client::{Client, Error, Patch, Selection};
use api_types::{
    ApiObject as _, BuiltIn, Time,
    core::{ConfigMap, Pod, Service},
    meta::ObjectMeta,
    networking::{Ingress, IngressClass, IngressClassSpec},
};
use serde_json::json;

use crate::{
    node::claims,
    objects::{Ingresses, RECORD, SHARED_KEY},
    plan::ingress::class::{CONTROLLER, DEFAULT, NAME, is_default, is_ours, name_in},
};

/// Creates the class if it is missing. An existing one is the administrator's to change.
pub async fn create(client: &Client, started: Time) -> Result<(), Error> {
    let classes = client.api::<IngressClass>().list(&Selection::all()).await?;
    if classes.iter().any(|class| class.name() == NAME) {
        return Ok(());
    }
    // Without a class and a record, no release has isolated namespaces here. The record is written first, so that an
    // interruption does not make a new cluster look like an upgraded one.
    let metadata = ObjectMeta::named("kube-system", RECORD);
    ensure(client, &ConfigMap { metadata, data: [(SHARED_KEY, "true")].into(), ..ConfigMap::default() }).await?;
    let mut class = IngressClass {
        metadata: ObjectMeta::named("", NAME),
        spec: IngressClassSpec { controller: CONTROLLER.into(), ..Default::default() },
        ..Default::default()
    };
    if classes.iter().all(is_ours) && !has_other_controller(client, started).await? {
        class.metadata.annotations.insert(DEFAULT, "true");
    }
    ensure(client, &class).await
}

pub async fn ensure<K: BuiltIn>(client: &Client, object: &K) -> Result<(), Error> {
    match client.api().create(object).await {
        Err(error) if !error.is_already_exists() => Err(error),
        _ => Ok(()),
    }
}

/// Whether there are signs of a controller without an IngressClass. The API server writes the default class into new
/// Ingresses, which such a controller would then ignore.
async fn has_other_controller(client: &Client, started: Time) -> Result<bool, Error> {
    // In a new cluster, the directory of manifests is applied at the same time.
    let is_old = |metadata: &ObjectMeta| metadata.creation_timestamp < Some(started);
    let is_foreign = |ingress: &Ingress| is_old(&ingress.metadata) && name_in(ingress) != Some(NAME);
    let has_port = |service: &Service| is_old(&service.metadata) && claims::service_port(service).is_some();
    let has_host_port = |pod: &Pod| is_old(&pod.metadata) && claims::by_pod(pod).is_some();
    Ok(crate::process::check_ports().is_err()
        || exists(client, is_foreign).await?
        || exists(client, has_port).await?
        || exists(client, has_host_port).await?)
}

/// Whether any object of a kind passes `test`. None is kept, because all together may not fit into memory.
async fn exists<K: BuiltIn>(client: &Client, test: impl Fn(&K) -> bool + Sync) -> Result<bool, Error> {
    let is_found = AtomicBool::new(false);
    let note = |object: &K| {
        is_found.fetch_or(test(object), Ordering::Relaxed);
        false
    };
    client.api::<K>().list_matching(&Selection::all(), note).await?;
    Ok(is_found.load(Ordering::Relaxed))
}

/// Gives up being the default when another controller's class has been created as the default since.
pub async fn yield_default(client: &Client, ingresses: &Ingresses) -> Result<(), Error> {
    let classes = &ingresses.classes.cache;
    let Some(own) = classes.get("", NAME).filter(|own| is_ours(own) && is_default(own)) else { return Ok(()) };
    let is_newer = |other: &IngressClass| other.metadata.creation_timestamp >= own.metadata.creation_timestamp;
    if classes.list("").iter().any(|other| !is_ours(other) && is_default(other) && is_newer(other)) {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {DEFAULT: null}}}));
        client.api::<IngressClass>().patch("", NAME, &patch).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_object_is_found_at_any_place_in_a_list() {
        let client = Client::over(api_client::Service::new(tower::service_fn(|_| async {
            let pods = ["a", "b", "c"].map(|name| json!({"metadata": {"name": name}}));
            let list = json!({"metadata": {"resourceVersion": "1"}, "items": pods});
            Ok::<_, api_client::BoxError>(http::Response::new(api_client::body(list.to_string())))
        })));
        for name in ["a", "b", "c", "d"] {
            assert_eq!(exists(&client, |pod: &Pod| pod.name() == name).await.unwrap(), name != "d");
        }
    }
}
