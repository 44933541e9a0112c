//! Evicts the pods of a cordoned node, within their disruption budgets.

use api_client::{Client, Resource, Selection};
use api_types::{ApiObject as _, Time, core::Pod};
use serde_json::json;
use time::OffsetDateTime;

use crate::downtime::is_evicted;

/// Returns what the drain waits for. A pod that was created after `since` tolerates the cordon, so it stays.
pub async fn evict(client: &Client, node: &str, since: i64) -> anyhow::Result<Option<String>> {
    let mut pods = client.api::<Pod>().list(&Selection::all().fields(format!("spec.nodeName={node}"))).await?;
    let since = Time::from(OffsetDateTime::from_unix_timestamp(since)?);
    let is_older = |pod: &Pod| pod.metadata.creation_timestamp <= Some(since);
    pods.retain(|pod| is_evicted(pod) && is_older(pod));
    let mut refusal = None;
    for pod in pods.iter().filter(|pod| !pod.is_deleted()) {
        let eviction = json!({
            "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"namespace": pod.namespace(), "name": pod.name()},
            "deleteOptions": {"preconditions": {"uid": pod.uid()}},
        });
        match client
            .create_subresource(&Resource::of::<Pod>(), pod.namespace(), pod.name(), "eviction", &eviction)
            .await
        {
            Err(error) if !error.is_not_found() && !error.is_conflict() => {
                refusal.get_or_insert(format!("the pod {}/{} stays: {error}", pod.namespace(), pod.name()));
            }
            _ => {}
        }
    }
    Ok(refusal.or_else(|| pods.first().map(|pod| format!("the pod {}/{} is stopping", pod.namespace(), pod.name()))))
}
