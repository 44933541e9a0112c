//! Detects whether the store's watch progress notifications are reliable.
//!
//! etcd before 3.4.31 and 3.5.13 may send a progress notification ahead of earlier events. A list served from the watch
//! cache would then miss completed writes, and a watch would skip them.
//! (Kubernetes: `storage/feature/feature_support_checker.go`.)

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::registry::Registry;

/// The check repeats because members can be upgraded or come back online.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Repeats [`check`].
pub async fn run(registry: Arc<Registry>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        check(&registry).await;
    }
}

pub async fn check(registry: &Registry) {
    let members = registry.storage.clients().flat_map(|client| {
        client.endpoints().into_iter().map(move |url| async move { timeout(STATUS_TIMEOUT, client.status(&url)).await })
    });
    let statuses = join_all(members.collect::<Vec<_>>()).await.into_iter().flatten().flatten();
    if let Some(all) = statuses.map(|status| is_reliable(&status.version)).min() {
        registry.is_progress_reliable.store(all, Ordering::Relaxed);
    }
}

fn is_reliable(version: &str) -> bool {
    let numbers: Vec<u32> = version.split(['.', '-', '+']).map_while(|number| number.parse().ok()).collect();
    match numbers[..] {
        [3, 4, patch, ..] => patch >= 31,
        [major, minor, patch, ..] => (major, minor, patch) >= (3, 5, 13),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn affected_etcd_releases_are_recognized() {
        assert!(["3.4.31", "3.5.13", "3.6.0-rc.1", "3.10.0", "4.0.0"].into_iter().all(is_reliable));
        assert!(!["3.3.40", "3.4.23", "3.5.0", "3.5.12", "3.6", ""].into_iter().any(is_reliable));
    }
}
