//! Waiting until what follows the store has seen a certain revision.

use std::time::Duration;

use tokio::{sync::watch, time::timeout};

/// etcd ignores a request for progress while a watch of the same connection is behind: it is asked several times.
const PAUSE: Duration = Duration::from_millis(100);
const ASKED_MAX: usize = 10;

/// What `read` makes of a state whose `revision` is `least` or later. None if it does not get there within a second.
pub async fn reached<S, T>(
    state: &mut watch::Receiver<S>,
    revision: impl Fn(&S) -> i64,
    least: i64,
    request_progress: impl Fn(),
    read: impl FnOnce(&S) -> T,
) -> Option<T> {
    for _ in 0..ASKED_MAX {
        if revision(&state.borrow()) < least {
            request_progress();
        }
        if let Ok(state) = timeout(PAUSE, state.wait_for(|state| revision(state) >= least)).await {
            return Some(read(&*state.ok()?));
        }
    }
    None
}
