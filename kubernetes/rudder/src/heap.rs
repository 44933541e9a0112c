//! Counts the bytes that are allocated and not yet freed. The resident set cannot show a slow leak, because it also
//! follows fragmentation. mimalloc counts only in its debug build, and its pages cannot be walked while threads run.

use std::{
    cell::Cell,
    sync::atomic::{AtomicIsize, Ordering::Relaxed},
};

/// A thread adds its changes to the totals once they exceed this, so that most allocations write nothing shared.
const BATCH_BYTES: usize = 32 << 10;

/// The allocator that a block comes from.
#[derive(Clone, Copy)]
pub enum Source {
    Mimalloc,
    Glibc,
}

static TOTALS: [AtomicIsize; 2] = [const { AtomicIsize::new(0) }; 2];

thread_local! {
    static PENDING: [Cell<isize>; 2] = const { [Cell::new(0), Cell::new(0)] };
    /// Zero before the thread's first change and after its [`ThreadEnd`], so that those changes are added at once.
    static LIMIT: Cell<usize> = const { Cell::new(0) };
    static END: ThreadEnd = const { ThreadEnd };
}

/// Adds what is pending when a thread ends. Blocking threads come and go, and the totals would drift without it.
struct ThreadEnd;

impl Drop for ThreadEnd {
    fn drop(&mut self) {
        LIMIT.set(0);
        add_pending();
    }
}

#[inline]
pub fn count(source: Source, change: isize) {
    let pending = PENDING.with(|pending| {
        let pending = &pending[source as usize];
        pending.set(pending.get() + change);
        pending.get()
    });
    if pending.unsigned_abs() > LIMIT.get() {
        end_batch();
    }
}

#[cold]
fn end_batch() {
    add_pending();
    // The first access registers the destructor, with memory from glibc.
    if END.try_with(|_| ()).is_ok() {
        LIMIT.set(BATCH_BYTES);
    }
}

fn add_pending() {
    PENDING.with(|pending| {
        for (total, pending) in TOTALS.iter().zip(pending) {
            total.fetch_add(pending.take(), Relaxed);
        }
    });
}

/// The blocks of Rust code, from both allocators.
pub fn rust_bytes() -> usize {
    TOTALS.iter().map(|total| total.load(Relaxed)).sum::<isize>().try_into().unwrap_or(0)
}

/// The other blocks of glibc's allocator, which are mostly RocksDB's.
pub fn native_bytes() -> usize {
    // SAFETY: any thread may call it at any time.
    let glibc = unsafe { libc::mallinfo() };
    // glibc 2.28 has no `mallinfo2`. These fields wrap around, but a difference below 2 GiB is still right.
    let rust = TOTALS[Source::Glibc as usize].load(Relaxed) as libc::c_int;
    glibc.uordblks.wrapping_add(glibc.hblkhd).wrapping_sub(rust).try_into().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    /// One test, because the totals are shared. The amounts are far above what other tests hold meanwhile.
    #[test]
    fn blocks_count_for_their_heap_until_they_are_freed() {
        const BYTES: usize = 64 << 20;
        const PART_BYTES: usize = BATCH_BYTES / 2;
        let before = [rust_bytes(), native_bytes()];
        let held = || {
            let now = [rust_bytes(), native_bytes()];
            [0, 1].map(|heap| (now[heap] + BYTES / 2).saturating_sub(before[heap]) / BYTES)
        };

        // No thread fills a batch.
        let part = || [(); 4].map(|()| Vec::<u8>::with_capacity(PART_BYTES / 4));
        let threads: Vec<_> = (0..BYTES / PART_BYTES).map(|_| thread::spawn(part)).collect();
        let mut parts: Vec<_> = threads.into_iter().map(|thread| thread.join().unwrap()).collect();
        assert_eq!(held(), [1, 0]);
        parts.iter_mut().flatten().for_each(|block| block.reserve_exact(PART_BYTES / 2));
        assert_eq!(held(), [2, 0]);
        drop(parts);

        let mut large = vec![0_u8; BYTES];
        assert_eq!(held(), [1, 0]);
        large.reserve_exact(BYTES);
        assert_eq!(held(), [2, 0]);
        large.truncate(1);
        large.shrink_to_fit();
        assert_eq!(held(), [0, 0]);

        // SAFETY: the block is freed once, and never read.
        unsafe {
            let block = std::hint::black_box(libc::malloc(BYTES));
            assert_eq!(held(), [0, 1]);
            libc::free(block);
        }
        assert_eq!(held(), [0, 0]);
    }
}
