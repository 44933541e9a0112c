//! The CPU time of the current thread. Unlike wall time, it does not blame a request for a busy machine.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

/// How much earlier than its creation a [`Stopwatch`] may start.
const SAMPLE_AGE_MAX: Duration = Duration::from_millis(1);

thread_local! {
    static SAMPLE: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

pub fn thread_cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid for the call. Linux always has this clock.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Measures every poll of every request, so it avoids the system call for the CPU time where it can.
pub struct Stopwatch {
    started: Instant,
    cpu_time: Duration,
}

impl Stopwatch {
    pub fn start() -> Stopwatch {
        let started = Instant::now();
        let recent = SAMPLE.get().filter(|(at, _)| started - *at < SAMPLE_AGE_MAX);
        let sample = recent.unwrap_or_else(|| (started, thread_cpu_time()));
        SAMPLE.set(Some(sample));
        Stopwatch { started, cpu_time: sample.1 }
    }

    /// Whether this thread has computed for longer than `limit` since the start.
    pub fn exceeds(&self, limit: Duration) -> bool {
        self.started.elapsed() > limit && thread_cpu_time() - self.cpu_time > limit
    }
}
