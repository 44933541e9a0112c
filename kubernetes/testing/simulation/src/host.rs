//! Replaces libc's randomness and clocks in this program.
//!
//! Hash order, uids, generated names, jitter and the order of `select!` all come from `getrandom`, and timestamps from
//! `clock_gettime`. So the components need no seam for any of them.

use std::{
    ffi::{c_int, c_uint, c_void},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The wall clock at the start: 2026-01-05T10:00:00Z.
const EPOCH: Duration = Duration::from_secs(1_767_607_200);
/// The monotonic clock at the start. It leaves room for subtracting durations from an `Instant`.
const UPTIME: Duration = Duration::from_secs(1_000_000);

static RANDOM: AtomicU64 = AtomicU64::new(0);
static ELAPSED_MILLIS: AtomicU64 = AtomicU64::new(0);
static JUMPED_SECONDS: AtomicU64 = AtomicU64::new(0);

/// From now on, randomness follows from `seed`.
pub fn seed(seed: u64) {
    RANDOM.store(mix(seed), Relaxed);
    rand::rng().reseed().expect("getrandom does not fail");
}

/// A runtime on this thread whose clock advances to the next timer when all tasks are idle. libc's clocks follow it.
pub fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    let began = std::time::Instant::now();
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .on_thread_unpark(move || {
            let elapsed = tokio::time::Instant::now().into_std() - began;
            ELAPSED_MILLIS.store(elapsed.as_millis() as u64, Relaxed);
        })
        .on_thread_start(|| {
            eprintln!("a component started a thread, so the run would not follow from its seed");
            std::process::abort();
        })
        .build()
}

/// The simulated time since the start.
pub fn elapsed() -> Duration {
    Duration::from_millis(ELAPSED_MILLIS.load(Relaxed))
}

/// Sets the wall clock ahead. Timers do not notice.
pub fn jump(by: Duration) {
    JUMPED_SECONDS.fetch_add(by.as_secs(), Relaxed);
}

/// The output function of SplitMix64.
fn mix(state: u64) -> u64 {
    let z = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// # Safety
/// `buffer` has room for `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, len: usize, _flags: c_uint) -> isize {
    // Callers probe for the function with an empty buffer, which may be null.
    if len == 0 {
        return 0;
    }
    // SAFETY: the caller passes a buffer of `len` bytes.
    let buffer = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), len) };
    for chunk in buffer.chunks_mut(8) {
        let random = mix(RANDOM.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed));
        chunk.copy_from_slice(&random.to_le_bytes()[..chunk.len()]);
    }
    len as isize
}

/// # Safety
/// `time` is valid for a write.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let now = match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => {
            EPOCH + elapsed() + Duration::from_secs(JUMPED_SECONDS.load(Relaxed))
        }
        _ => UPTIME + elapsed(),
    };
    // SAFETY: the caller passes a valid pointer.
    unsafe { time.write(libc::timespec { tv_sec: now.as_secs() as _, tv_nsec: now.subsec_nanos().into() }) };
    0
}
