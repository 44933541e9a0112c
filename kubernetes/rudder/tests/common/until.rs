//! Waiting for what another process does.

use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);

pub async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    let asking = async {
        while !holds().await {
            // It can only be asked again.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(PATIENCE, asking).await.unwrap_or_else(|_| panic!("{what} in time"));
}
