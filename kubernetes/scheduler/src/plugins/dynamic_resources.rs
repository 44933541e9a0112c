//! DynamicResources: dynamic resource allocation is not supported, so a pod with resource claims stays pending.

use crate::{
    cache::Cache,
    framework::{FitError, Plugin, PodInfo},
};

pub(super) fn check_pod(pod: &PodInfo, cache: &Cache) -> Result<(), FitError> {
    if pod.object.spec.resource_claims.is_empty() {
        return Ok(());
    }
    let reason = "the pod has spec.resourceClaims, and dynamic resource allocation is not supported";
    let mut error = FitError::pre_filter(cache.node_count(), Plugin::DynamicResources, reason);
    error.post_filter_message = Box::default();
    Err(error)
}
