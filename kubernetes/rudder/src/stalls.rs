//! Logs the controllers and the scheduler when they stop making progress. The health checks only name them.

use std::time::Duration;

use api_client::progress::{STALL_TIMEOUT, Stall, stalls};

const PERIOD: Duration = Duration::from_secs(10);

pub async fn log() {
    let mut known = Vec::<Stall>::new();
    loop {
        tokio::time::sleep(PERIOD).await;
        let current = stalls();
        for stall in current.iter().filter(|stall| !known.contains(*stall)) {
            tracing::error!("{} has made no progress for {STALL_TIMEOUT:?}: {}", stall.component, stall.cause);
        }
        for stall in known.iter().filter(|stall| current.iter().all(|other| other.component != stall.component)) {
            tracing::info!("{} is no longer stalled", stall.component);
        }
        known = current;
    }
}
