//! Polls for a condition that another process brings about.

use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

pub async fn until(what: &str, condition: impl AsyncFn() -> bool) {
    let polling = async {
        while !condition().await {
            // There is no event to wait for.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, polling).await.unwrap_or_else(|_| panic!("timed out: {what}"));
}
