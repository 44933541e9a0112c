//! Spaces out the wakeups of the readers of a whole resource, if there are very many.
//!
//! Every node watches all Services and EndpointSlices. Woken for each event, a thousand of them keep the runtime's
//! queue full, and every request waits behind them at each of its steps. Most of their cost is per write and not per
//! event, so after such a wakeup the next one waits, and each reader then gets several events at once.
//!
//! Each wakeup is a round of several steps, between which other tasks run. All readers at once would overflow a
//! thread's run queue, and tokio then moves the requests in it to its global queue, which it serves last.

use std::{future::pending, task::Waker, time::Duration};

use tokio::{
    task::yield_now,
    time::{Instant, sleep_until},
};

use super::dispatch::Wakers;

/// Fewer readers than this are always woken at once.
const MANY_READERS: usize = 128;
/// The time between two rounds, for each reader, and at most.
const DELAY_PER_READER: Duration = Duration::from_micros(500);
const DELAY_MAX: Duration = Duration::from_millis(500);
const STEPS: usize = 32;

/// Wakes the readers that it holds when it is dropped.
pub struct Pacer {
    /// The readers that the current round has still to wake.
    round: Vec<Waker>,
    /// The readers of the next round, and when it may begin.
    held: Vec<Waker>,
    due: Instant,
    readers: usize,
}

impl Pacer {
    pub fn new() -> Pacer {
        Pacer { round: Vec::new(), held: Vec::new(), due: Instant::now(), readers: 0 }
    }

    pub fn wake(&mut self, wakers: Wakers) {
        wakers.of_others.into_iter().for_each(Waker::wake);
        if wakers.readers_of_all < MANY_READERS {
            return wakers.of_all.into_iter().for_each(Waker::wake);
        }
        self.held.extend(wakers.of_all);
        self.readers = wakers.readers_of_all;
    }

    /// Wakes the held readers when they are due, and never returns while there are none. It is cancel safe.
    pub async fn wake_when_due(&mut self) {
        if self.round.is_empty() {
            if self.held.is_empty() {
                return pending().await;
            }
            // The delay is the purpose: events gather meanwhile.
            sleep_until(self.due).await;
            self.round = std::mem::take(&mut self.held);
        }
        while !self.round.is_empty() {
            yield_now().await;
            let step = self.readers.div_ceil(STEPS).min(self.round.len());
            self.round.drain(..step).for_each(Waker::wake);
        }
        self.due = Instant::now() + (DELAY_PER_READER * self.readers as u32).min(DELAY_MAX);
    }
}

impl Drop for Pacer {
    fn drop(&mut self) {
        self.round.drain(..).chain(self.held.drain(..)).for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering::Relaxed},
        },
        task::Wake,
    };

    use super::*;

    #[derive(Default)]
    struct Wakeups(AtomicUsize);

    impl Wake for Wakeups {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_repeated_wakeup_of_many_readers_waits_and_none_is_lost() {
        let mut pacer = Pacer::new();
        let wakeups = Arc::new(Wakeups::default());
        let began = Instant::now();
        let wakers = |count: usize| vec![Waker::from(wakeups.clone()); count];
        let readers = |count: usize| Wakers { of_all: wakers(count), readers_of_all: count, of_others: Vec::new() };
        let woken = || (wakeups.0.swap(0, Relaxed), began.elapsed().as_millis());
        pacer.wake(readers(500));
        pacer.wake_when_due().await;
        assert_eq!(woken(), (500, 0));
        pacer.wake(readers(10_000));
        pacer.wake(readers(MANY_READERS - 1));
        assert_eq!(woken(), (MANY_READERS - 1, 0));
        // Most readers are still busy with the last wakeup.
        pacer.wake(Wakers { of_all: wakers(1), readers_of_all: 10_000, of_others: wakers(500) });
        assert_eq!(woken(), (500, 0));
        pacer.wake_when_due().await;
        assert_eq!(woken(), (10_001, 250));
        pacer.wake(readers(1000));
        pacer.wake_when_due().await;
        assert_eq!(woken(), (1000, 750));
        pacer.wake(readers(1000));
        drop(pacer);
        assert_eq!(woken(), (1000, 750));
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_yields_between_its_steps_and_survives_cancellation() {
        let mut pacer = Pacer::new();
        let wakeups = Arc::new(Wakeups::default());
        let of_all = vec![Waker::from(wakeups.clone()); 10 * STEPS];
        pacer.wake(Wakers { readers_of_all: of_all.len(), of_all, of_others: Vec::new() });
        tokio::time::advance(DELAY_MAX).await;
        for _ in 0..3 {
            let mut waking = std::pin::pin!(pacer.wake_when_due());
            assert!(futures::poll!(&mut waking).is_pending() && futures::poll!(&mut waking).is_pending());
            assert_eq!(wakeups.0.swap(0, Relaxed), 10);
        }
        drop(pacer);
        assert_eq!(wakeups.0.load(Relaxed), 10 * (STEPS - 3));
    }
}
