//! The metrics of the ready servers, in which they tell of their backups, their refusals and the sites' certificates.

use std::time::Duration;

use futures::future::join_all;
use http::Method;
use tokio::time::timeout;

use super::cluster::{Health, Server};

pub(super) struct Page {
    #[cfg_attr(not(feature = "embedded-store"), allow(dead_code, reason = "only the check of backups reads it"))]
    pub server: String,
    pub is_own: bool,
    pub text: String,
}

/// Leaves out the servers that do not answer, and those of a second cluster.
pub(super) async fn read(servers: &[&Server], limit: Duration) -> Vec<Page> {
    let ready = servers.iter().filter(|server| server.status == Health::Ready && !server.is_rival);
    let requests = Vec::from_iter(ready.map(|server| page(server, limit)));
    join_all(requests).await.into_iter().flatten().collect()
}

async fn page(server: &Server, limit: Duration) -> Option<Page> {
    let request = server.client.as_ref()?.request_bytes(Method::GET, "/metrics", None);
    let text = String::from_utf8(timeout(limit, request).await.ok()?.ok()?.to_vec()).ok()?;
    Some(Page { server: server.label().to_owned(), is_own: server.is_own, text })
}
