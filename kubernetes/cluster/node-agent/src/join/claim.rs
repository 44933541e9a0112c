//! Decides between machines that join under one name at the same moment, before either has registered its Node.
//!
//! Each gets a certificate, but only one can create the node's Lease. Its kubelet then takes that Lease over.

use std::time::Duration;

use api_client::{Client, DeleteOptions, Error};
use api_types::{ApiObject as _, BuiltIn, coordination::Lease, core::Node, meta::ObjectMeta};
use tokio::time::{Instant, sleep};

const NAMESPACE: &str = "kube-node-lease";
/// A Lease that stays unchanged and without a Node for this long is from a join that was abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(120);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether this machine may use the name. `known_node` is the uid of a Node that had it before the join: while
/// that one exists, only an administrator can have approved the certificate.
pub async fn claim(client: &Client, name: &str, known_node: Option<&str>) -> anyhow::Result<bool> {
    let own = Lease { metadata: ObjectMeta::named(NAMESPACE, name), ..Lease::default() };
    let mut seen = None;
    let mut since = Instant::now();
    loop {
        if let Some(node) = find::<Node>(client, "", name).await? {
            return Ok(Some(node.uid()) == known_node);
        }
        match client.api().create(&own).await {
            Ok(_) => return Ok(true),
            Err(error) if error.is_already_exists() => {}
            Err(error) => return Err(error.into()),
        }
        let Some(lease) = find::<Lease>(client, NAMESPACE, name).await? else { continue };
        if seen.as_deref() != Some(lease.resource_version()) {
            tracing::warn!("another join has claimed the name {name}; waiting to see whether it completes");
            (seen, since) = (Some(lease.resource_version().to_owned()), Instant::now());
        } else if since.elapsed() >= ABANDONED_AFTER {
            let unchanged = DeleteOptions { resource_version: seen.clone(), ..DeleteOptions::default() };
            match client.api::<Lease>().delete(NAMESPACE, name, &unchanged).await {
                Err(error) if !error.is_conflict() && !error.is_not_found() => return Err(error.into()),
                _ => continue,
            }
        }
        // A node may not watch Leases.
        sleep(CHECK_INTERVAL).await;
    }
}

async fn find<K: BuiltIn>(client: &Client, namespace: &str, name: &str) -> Result<Option<K>, Error> {
    match client.api::<K>().get(namespace, name).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => found.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    };

    use api_client::{Body, BoxError, Service, body};
    use http::{Request, Response};
    use serde_json::json;

    use super::*;

    /// A server without a Lease, on which the Node appears after this time.
    fn server(registration: Duration) -> Client {
        let has_lease = Arc::new(AtomicBool::new(false));
        let began = Instant::now();
        Client::over(Service::new(tower::service_fn(move |request: Request<Body>| {
            let (code, response) = match request.method().as_str() {
                "GET" if request.uri().path().contains("/nodes/") && began.elapsed() < registration => {
                    (404_u16, json!({}))
                }
                "POST" if has_lease.swap(true, Relaxed) => (409, json!({"kind": "Status", "reason": "AlreadyExists"})),
                "DELETE" if !has_lease.swap(false, Relaxed) => (404, json!({})),
                _ => (200, json!({"metadata": {"name": "a", "uid": "u", "resourceVersion": "1"}})),
            };
            std::future::ready(
                Response::builder().status(code).body(body(response.to_string())).map_err(BoxError::from),
            )
        })))
    }

    #[tokio::test(start_paused = true)]
    async fn one_of_two_joins_gets_the_name() {
        let client = server(ABANDONED_AFTER / 2);
        let (first, second) = tokio::join!(claim(&client, "a", None), claim(&client, "a", Some("deleted")));
        assert_ne!(first.unwrap(), second.unwrap());
        assert!(claim(&client, "a", Some("u")).await.unwrap(), "an administrator has approved a replacement");
    }

    #[tokio::test(start_paused = true)]
    async fn an_abandoned_join_does_not_keep_the_name() {
        let client = server(Duration::MAX);
        let began = Instant::now();
        for waited in [Duration::ZERO, ABANDONED_AFTER] {
            assert!(claim(&client, "a", None).await.unwrap());
            assert_eq!(began.elapsed(), waited);
        }
    }
}
