//! Waits for a condition that no event announces. Each function panics if the condition does not come to hold.

use std::{
    fmt::Display,
    time::{Duration, Instant},
};

use tokio::time::{sleep, timeout};

/// Generous, because the machine may be under load.
const TIMEOUT: Duration = Duration::from_secs(180);
const INTERVAL: Duration = Duration::from_millis(100);

/// Blocks the thread until `attempt` succeeds. The panic shows the last error.
#[track_caller]
pub fn poll_blocking<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(began.elapsed() < TIMEOUT, "timed out: {error}"),
        }
        std::thread::sleep(INTERVAL);
    }
}

/// Polls until `attempt` gives a value. `what` is formatted only at the timeout.
pub async fn eventually<T>(what: impl Display, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let polling = async {
        loop {
            match attempt().await {
                Some(value) => return value,
                None => sleep(INTERVAL).await,
            }
        }
    };
    timeout(TIMEOUT, polling).await.unwrap_or_else(|_| panic!("timed out: {what}"))
}

/// Polls until `condition` holds.
pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    eventually(what, async || condition().await.then_some(())).await;
}

/// Polls without pauses, for what another task or thread of this process is about to do.
pub async fn soon(condition: impl AsyncFn() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, polling).await.expect("the condition holds in time");
}
