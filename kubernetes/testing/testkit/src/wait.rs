//! Waiting for what another process brings about, where there is no event to wait for.

use std::time::Duration;

use tokio::time::{sleep, timeout};

/// Generous, because the machine may be under load.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a case on a runtime of its own. Tasks that are left do not hold up its end.
pub fn block_on<T>(case: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    let outcome = runtime.block_on(case);
    runtime.shutdown_background();
    outcome
}

/// Polls until `condition` holds.
pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    eventually(what, async || condition().await.then_some(())).await;
}

/// Polls until `attempt` gives a value.
pub async fn eventually<T>(what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let polling = async {
        loop {
            match attempt().await {
                Some(value) => return value,
                None => sleep(Duration::from_millis(100)).await,
            }
        }
    };
    timeout(TIMEOUT, polling).await.unwrap_or_else(|_| panic!("timed out: {what}"))
}
