//! What the kernel holds and allows.

use std::os::fd::RawFd;

/// The memory of a socket's queues.
#[derive(Clone, Copy, Default)]
pub struct Queues {
    pub received: usize,
    /// The data that the peer has not acknowledged.
    pub sending: usize,
}

impl Queues {
    pub fn of(socket: RawFd) -> Self {
        let mut values = [0_u32; libc::SK_MEMINFO_WMEM_QUEUED as usize + 1];
        let mut size = size_of_val(&values) as libc::socklen_t;
        // SAFETY: the kernel writes at most `size` bytes, and none if the call fails.
        unsafe {
            libc::getsockopt(socket, libc::SOL_SOCKET, libc::SO_MEMINFO, values.as_mut_ptr().cast(), &raw mut size)
        };
        let [received, .., sending] = values.map(|value| value as usize);
        Self { received, sending }
    }

    pub fn total(self) -> usize {
        self.received + self.sending
    }
}

/// Returns how many files the process may have open.
pub fn max_descriptors() -> usize {
    let mut limit = libc::rlimit { rlim_cur: libc::RLIM_INFINITY, rlim_max: 0 };
    // SAFETY: the pointer is valid.
    unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) };
    usize::try_from(limit.rlim_cur).unwrap_or(usize::MAX)
}
