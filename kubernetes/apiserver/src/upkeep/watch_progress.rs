//! Finds out whether the store's word on how far a watch has come can be relied on.
//!
//! etcd before 3.4.31 and 3.5.13 may say it before the events up to there are sent. A list that is answered from what a
//! watch has told would then lack writes that are done, and a watch would skip them.
//! (Kubernetes: `storage/feature/feature_support_checker.go`.)

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::registry::Registry;

/// Members are upgraded, and come back.
const AGAIN: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_secs(2);

/// Repeats [`check`].
pub async fn run(registry: Arc<Registry>) {
    loop {
        sleep(AGAIN).await;
        check(&registry).await;
    }
}

pub async fn check(registry: &Registry) {
    let members = registry.storage.clients().flat_map(|client| {
        client.endpoints().into_iter().map(move |url| async move { timeout(PATIENCE, client.status(&url)).await })
    });
    let answers = join_all(members.collect::<Vec<_>>()).await.into_iter().flatten().flatten();
    if let Some(all) = answers.map(|status| is_reliable(&status.version)).min() {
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
    fn releases_with_the_fault_are_known() {
        assert!(["3.4.31", "3.5.13", "3.6.0-rc.1", "3.10.0", "4.0.0"].into_iter().all(is_reliable));
        assert!(!["3.3.40", "3.4.23", "3.5.0", "3.5.12", "3.6", ""].into_iter().any(is_reliable));
    }
}
