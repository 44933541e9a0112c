//! Waits until a cache has caught up with a store revision.

use std::time::Duration;

use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep_until, timeout},
};

/// etcd ignores a progress request while any watch on the connection lags, so the request is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Spaces out a hub's progress requests while the store does not respond.
///
/// Each request interrupts the wait for the store, and a watch that is being reopened then starts over. Lists repeat
/// their requests until the hub advances, so without growing pauses they would keep it from ever doing so.
#[derive(Default)]
pub struct Requests {
    /// When the first and the last request since the store's last response were made.
    unanswered: Option<(Instant, Instant)>,
}

impl Requests {
    /// Waits until a request is wanted and due. It is cancel safe.
    pub async fn due(&mut self, wanted: &Notify) {
        if let Some((first, last)) = self.unanswered.filter(|(first, last)| first < last) {
            // The delay is the purpose: the watch can be reopened meanwhile.
            sleep_until(last + (last - first).min(PAUSE_MAX)).await;
        }
        wanted.notified().await;
        let now = Instant::now();
        self.unanswered = Some((self.unanswered.map_or(now, |(first, _)| first), now));
    }

    pub fn answered(&mut self) {
        self.unanswered = None;
    }
}

/// Applies `read` to the state once its `revision` is at least `least`. `None` if that takes longer than `patience`.
pub async fn reached<S, T>(
    state: &mut watch::Receiver<S>,
    revision: impl Fn(&S) -> i64,
    least: i64,
    patience: Duration,
    request_progress: impl Fn(),
    read: impl FnOnce(&S) -> T,
) -> Option<T> {
    for _ in 0..patience.as_millis() / RETRY_INTERVAL.as_millis() {
        if revision(&state.borrow()) < least {
            request_progress();
        }
        if let Ok(state) = timeout(RETRY_INTERVAL, state.wait_for(|state| revision(state) >= least)).await {
            return Some(read(&*state.ok()?));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn repeated_requests_leave_a_slow_store_time_to_reopen_the_watch() {
        let mut requests = Requests::default();
        let wanted = Notify::new();
        for reopening in [20, 150, 4000].map(Duration::from_millis) {
            let began = Instant::now();
            let lists = async {
                while began.elapsed() < 5 * reopening {
                    wanted.notify_one();
                    // The pace of the lists, on the paused clock.
                    sleep(Duration::from_millis(1)).await;
                }
            };
            let hub = async { while timeout(reopening, requests.due(&wanted)).await.is_ok() {} };
            tokio::select! {
                () = lists => panic!("no pause of {reopening:?}"),
                () = hub => {}
            }
            requests.answered();
            wanted.notify_one();
            assert!(requests.due(&wanted).now_or_never().is_some(), "a store that responds is asked at once");
            requests.answered();
        }
    }
}
