//! Holds a request for a custom resource whose CRD is established, but not yet in this server's catalog.
//!
//! The client may have learned of the CRD from another server. A 404 would tell a garbage collector that an owner is gone.

use std::{sync::Arc, time::Duration};

use schema::ObjectExt;

use crate::{
    api::{RequestInfo, Status},
    loopback::View,
    registry::{Registry, loopback::LoopbackClient},
};

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns at once if the resource is served, or if no CRD defines it.
pub async fn wait(registry: &Arc<Registry>, info: &RequestInfo) -> Result<(), Status> {
    let is_served = || registry.catalog().find(&info.group, &info.version, &info.resource).is_some();
    let is_built_in =
        || registry.catalog().resources().iter().any(|it| it.group == info.group && it.built_in.is_some());
    if is_served() || is_built_in() {
        return Ok(());
    }
    let mut changes = registry.catalog_changed();
    let loopback = LoopbackClient(registry.clone());
    let name = format!("{}.{}", info.resource, info.group);
    let caught_up = async {
        while !is_served() {
            let definition = match loopback.get("apiextensions.k8s.io", "customresourcedefinitions", "", &name).await {
                Err(status) if status.is_not_found() => break,
                found => found?,
            };
            let mut versions = definition.items("/spec/versions").iter();
            let is_defined = definition.is_condition_true("Established")
                && definition.text("/spec/group") == info.group
                && versions.any(|version| version.text("/name") == info.version && version.flag("/served"));
            if !is_defined || changes.changed().await.is_err() {
                break;
            }
        }
        Ok(())
    };
    tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await.unwrap_or_else(|_| {
        Err(Status::new(503, "ServiceUnavailable", format!("this API server does not serve {name} yet")).retry_after(1))
    })
}
