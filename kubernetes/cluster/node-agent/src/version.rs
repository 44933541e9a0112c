//! How a server learns a worker's version: from an annotation of its Node, and by asking its kubelet.
//!
//! The annotation alone refuses no start. Its machine may be dead, or may have been upgraded while no server ran.

use std::time::Duration;

use api_client::{Client, Patch, Trust};
use api_types::{ApiObject as _, core::Node};
use credentials::generation::KeyGeneration;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use serde_json::json;
use tokio::time::timeout;
use version_skew::VERSION;

use crate::balancer::announcement::{PATH, VERSION_REQUEST, kubelet_address, kubelet_trust};

const ANNOTATION: &str = "rudder.io/version";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENT_REQUESTS: usize = 128;

/// Returns the patch with which a worker reports its version, unless it has done so.
pub fn report(node: &Node) -> Option<Patch> {
    (node.annotation(ANNOTATION) != Some(VERSION))
        .then(|| Patch::Merge(json!({"metadata": {"annotations": {ANNOTATION: VERSION}}})))
}

/// Whether the worker has last reported a version that is more than one release away.
pub fn was_distant(node: &Node) -> bool {
    node.annotation(ANNOTATION).is_some_and(|version| version_skew::check(node.name(), version).is_err())
}

/// Fails if one of these workers runs, with a version that is more than one release away.
pub async fn check_workers(nodes: &[Node], current: &KeyGeneration) -> anyhow::Result<()> {
    let trust = kubelet_trust(current)?;
    let checks = stream::iter(nodes).map(async |node| match running_version(node, &trust).await {
        Some(version) => version_skew::check(&format!("the worker {}", node.name()), &version),
        None => Ok(()),
    });
    Ok(checks.buffer_unordered(CONCURRENT_REQUESTS).try_collect().await?)
}

/// Returns `None` unless the worker answers.
async fn running_version(node: &Node, trust: &Trust) -> Option<String> {
    let client = Client::connect(&format!("https://{}", kubelet_address(node)?), trust, None).ok()?;
    let path = format!("{PATH}{VERSION_REQUEST}");
    match timeout(REQUEST_TIMEOUT, client.request_bytes(Method::POST, &path, None)).await.ok()? {
        Ok(version) => Some(String::from_utf8_lossy(&version).into_owned()),
        // A worker of 0.4.0 or earlier takes the request for a malformed address.
        Err(error) if error.code() == Some(400) => node.annotation(ANNOTATION).map(str::to_owned),
        Err(_) => None,
    }
}
