//! Waits until a cache has caught up with a store revision.

use std::time::Duration;

use tokio::{sync::watch, time::timeout};

/// etcd ignores a progress request while any watch on the connection lags, so the request is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const ATTEMPTS_MAX: usize = 10;

/// Applies `read` to the state once its `revision` is at least `least`. `None` if that takes more than a second.
pub async fn reached<S, T>(
    state: &mut watch::Receiver<S>,
    revision: impl Fn(&S) -> i64,
    least: i64,
    request_progress: impl Fn(),
    read: impl FnOnce(&S) -> T,
) -> Option<T> {
    for _ in 0..ATTEMPTS_MAX {
        if revision(&state.borrow()) < least {
            request_progress();
        }
        if let Ok(state) = timeout(RETRY_INTERVAL, state.wait_for(|state| revision(state) >= least)).await {
            return Some(read(&*state.ok()?));
        }
    }
    None
}
