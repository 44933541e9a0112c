use std::time::Duration;

use api_client::{
    Client, Error,
    resource::{LEASES, NODES},
};
use schema::{Object, ObjectExt};
use serde_json::json;
use tokio::sync::watch;
use tracing::warn;

use crate::time::Time;

const NAMESPACE: &str = "kube-node-lease";
const RETRY: Duration = Duration::from_millis(200);

/// Renews the lease while the Node exists, until the caller drops it.
pub async fn keep(client: Client, mut present: watch::Receiver<Option<Object>>, length: Duration) {
    let mut last = None;
    let mut failures = 0_u32;
    loop {
        let Ok(Some(node)) = present.wait_for(Option::is_some).await.map(|node| node.clone()) else { return };
        // A request on a dead connection must not hold up the next renewal.
        match tokio::time::timeout(length / 2, renew(&client, &node, last.take(), length)).await {
            Ok(Ok(lease)) => {
                last = Some(lease);
                failures = 0;
                tokio::time::sleep(length / 4).await;
            }
            Err(_) => warn!("the node's lease is not renewed in time, trying again"),
            Ok(Err(error)) => {
                if failures == 5 {
                    warn!(%error, "the node's lease is not renewed, trying again");
                }
                tokio::time::sleep(RETRY.saturating_mul(1 << failures.min(5))).await;
                failures = failures.saturating_add(1);
            }
        }
    }
}

async fn renew(client: &Client, node: &Object, last: Option<Object>, length: Duration) -> Result<Object, Error> {
    let name = node.name();
    let lease = match last {
        Some(lease) => Some(lease),
        None => match client.get(&LEASES, NAMESPACE, name).await {
            Ok(lease) => Some(lease),
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(error),
        },
    };
    let is_new = lease.is_none();
    let mut lease = lease.unwrap_or_else(|| {
        json!({"kind": "Lease", "apiVersion": "coordination.k8s.io/v1", "metadata": {"name": name, "namespace": NAMESPACE}})
    });
    lease["metadata"]["ownerReferences"] = json!([NODES.owner_reference(node, false)]);
    lease["spec"]["holderIdentity"] = name.into();
    lease["spec"]["leaseDurationSeconds"] = length.as_secs().into();
    lease["spec"]["renewTime"] = Time::now().rfc3339_micros().into();
    if is_new { client.create(&LEASES, &lease).await } else { client.update(&LEASES, &lease).await }
}
