//! The sources of pods: the API server, and manifest files and a URL for static pods.

pub mod decode;
mod file;
pub mod mirror;
pub mod static_pods;
mod url;

use std::sync::Arc;

use api_client::{Client, DeleteOptions, Error};
use api_types::{ApiObject, core::Pod};

use crate::{spec, time::Time};

/// Anyone who creates a pod can annotate it as static, which would exempt it from eviction and taints.
pub fn from_api(pod: &Arc<Pod>) -> Arc<Pod> {
    let mut pod = pod.clone();
    if spec::is_static(&pod) {
        Arc::make_mut(&mut pod).metadata.annotations.insert(spec::CONFIG_SOURCE, "api");
    }
    pod
}

/// Deletes a pod object without a grace period. It is no error if the pod is gone or another pod has its name.
pub async fn force_delete(client: &Client, pod: &Pod) -> Result<(), Error> {
    let uid = Some(pod.uid().to_owned());
    let options = DeleteOptions { grace_period_seconds: Some(0), uid, ..DeleteOptions::default() };
    match client.api::<Pod>().delete(pod.namespace(), pod.name(), &options).await {
        Err(error) if !error.is_not_found() && !error.is_conflict() => Err(error),
        _ => Ok(()),
    }
}

/// Gives a deletion timestamp to a pod that has disappeared from its source, so that its worker terminates it.
pub fn mark_deleted(mut pod: Arc<Pod>) -> Arc<Pod> {
    if !pod.is_deleted() {
        let grace_period = spec::grace_period(&pod);
        let metadata = &mut Arc::make_mut(&mut pod).metadata;
        metadata.deletion_timestamp = Some(Time::now().api());
        metadata.deletion_grace_period_seconds = Some(grace_period);
    }
    pod
}
