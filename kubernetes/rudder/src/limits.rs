//! The memory and the limits of this process. Its children inherit the kernel settings.

use std::time::Duration;

const COLLECT_INTERVAL: Duration = Duration::from_secs(2);

/// Turns transparent huge pages on or off. They make Rudder little faster and leave half of its memory unused.
pub fn use_huge_pages(enabled: bool) {
    let unused: libc::c_ulong = 0;
    // SAFETY: the call changes how the kernel backs memory, not its content. If it fails, nothing changes.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, libc::c_ulong::from(!enabled), unused, unused, unused) };
}

/// mimalloc touches its first memory before `main`, which would fault in two huge pages.
#[used]
#[unsafe(link_section = ".preinit_array")]
static DISABLE_HUGE_PAGES: extern "C" fn() = {
    extern "C" fn disable() {
        use_huge_pages(false);
    }
    disable
};

/// Returns freed memory to the kernel, for ever. mimalloc does that only while it is busy, so the buffers of the last
/// burst would stay resident in an idle process.
pub async fn return_freed_memory() {
    unsafe extern "C" {
        /// Declared in `mimalloc.h`; the crate does not export it.
        fn mi_collect(force: bool);
    }
    tokio::time::sleep(COLLECT_INTERVAL).await;
    unmap_startup_code();
    loop {
        // SAFETY: any thread may call it at any time.
        unsafe { mi_collect(true) };
        tokio::time::sleep(COLLECT_INTERVAL).await;
    }
}

/// Unmaps the program's read-only pages once, as `pintle` does, so that the relocation tables and the code that only the
/// start needs are the first that the kernel reclaims. Pages that are still in use are mapped again from the page cache.
fn unmap_startup_code() {
    unsafe extern "C" {
        /// The linker's symbols for the start of the program and the end of its code.
        static __executable_start: u8;
        static etext: u8;
    }
    let start = &raw const __executable_start;
    // SAFETY: nothing up to the end of the code is ever written, so the pages' content does not change.
    unsafe { libc::madvise(start.cast_mut().cast(), (&raw const etext).addr() - start.addr(), libc::MADV_DONTNEED) };
}

/// Raises the soft limit on open files, usually 1024, to the hard limit. Each connection needs a descriptor. Go's
/// runtime does the same, so setups that were made for upstream's programs do not raise it.
pub fn raise_open_files() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls get a valid pointer. If one fails, the limit stays.
    unsafe {
        if libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) == 0 {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit);
        }
    }
}
