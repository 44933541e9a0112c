//! The node's Lease, which is its heartbeat.

use std::{sync::Arc, time::Duration};

use ::host::backoff::Backoff;
use api_client::{Client, Error};
use api_types::{ApiObject, coordination::Lease, core::Node, meta::ObjectMeta};
use tokio::sync::watch;
use tracing::warn;

use crate::time::Time;

const NAMESPACE: &str = "kube-node-lease";
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_millis(6400);

/// Renews the lease while the Node exists, until the caller drops the future.
pub async fn renew_lease(client: Client, mut present: watch::Receiver<Option<Arc<Node>>>, duration: Duration) {
    let mut last = None;
    let mut failures = 0_u32;
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    loop {
        let Ok(Some(node)) = present.wait_for(Option::is_some).await.map(|node| node.clone()) else { return };
        // A request on a dead connection must not hold up the next renewal.
        match tokio::time::timeout(duration / 2, renew(&client, &node, last.take(), duration)).await {
            Ok(Ok(lease)) => {
                last = Some(lease);
                failures = 0;
                backoff.reset();
                tokio::time::sleep(duration / 4).await;
            }
            Err(_) => warn!("renewing the node's lease timed out, retrying"),
            Ok(Err(error)) => {
                if failures == 5 {
                    warn!(%error, "failed to renew the node's lease, retrying");
                }
                tokio::time::sleep(backoff.next_delay()).await;
                failures = failures.saturating_add(1);
            }
        }
    }
}

async fn renew(client: &Client, node: &Node, last: Option<Lease>, duration: Duration) -> Result<Lease, Error> {
    let name = node.name();
    let lease = match last {
        Some(lease) => Some(lease),
        None => match client.api::<Lease>().get(NAMESPACE, name).await {
            Ok(lease) => Some(lease),
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(error),
        },
    };
    let is_new = lease.is_none();
    let mut lease = lease.unwrap_or_else(|| Lease { metadata: ObjectMeta::named(NAMESPACE, name), ..Lease::default() });
    lease.metadata.owner_references = [node.owner_reference()].into();
    lease.spec.holder_identity = Some(name.into());
    lease.spec.lease_duration_seconds = Some(i32::try_from(duration.as_secs()).unwrap_or(i32::MAX));
    lease.spec.renew_time = Some(Time::now().api_micro());
    if is_new { client.api().create(&lease).await } else { client.api().update(&lease).await }
}
