//! Moves an event handler off the runtime's threads while its events are slow, as with a selector of 100,000 values.
//! Moving it for every event would cost more than an ordinary event does.

use std::time::{Duration, Instant};

use api_client::progress::compute;

/// An ordinary event takes microseconds.
const SLOW_EVENT: Duration = Duration::from_millis(2);
/// How many events after a slow one are handled off the runtime's threads.
const EVENTS_AFTER_SLOW: u32 = 64;

#[derive(Default)]
pub struct SlowEvents {
    left_off_runtime: u32,
}

impl SlowEvents {
    pub fn handle<T>(&mut self, handler: impl FnOnce() -> T) -> T {
        let timed = || {
            let began = Instant::now();
            (handler(), began.elapsed())
        };
        let (result, duration) = if self.left_off_runtime > 0 { compute(timed) } else { timed() };
        self.left_off_runtime =
            if duration >= SLOW_EVENT { EVENTS_AFTER_SLOW } else { self.left_off_runtime.saturating_sub(1) };
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_the_events_after_a_slow_one() {
        let (sender, receiver) = std::sync::mpsc::channel();
        let handling = tokio::spawn(async move {
            let mut events = SlowEvents::default();
            events.handle(|| std::thread::sleep(SLOW_EVENT));
            events.handle(|| ());
            tokio::spawn(async move { sender.send(()) });
            events.handle(|| receiver.recv_timeout(Duration::from_secs(60)))
        });
        assert_eq!(handling.await.unwrap(), Ok(()));
    }
}
