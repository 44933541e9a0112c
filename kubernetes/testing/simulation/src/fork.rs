//! Runs work in a copy of this process. A run thus starts from a cluster that is up already, and leaves nothing behind
//! in global state for the next one.

use std::{
    io::{self, PipeReader, Read, Write},
    marker::PhantomData,
    os::unix::process::ExitStatusExt,
    process::ExitStatus,
};

use serde::{Serialize, de::DeserializeOwned};

/// A run that uses more is in a loop in which no simulated time passes.
const CPU_SECONDS_MAX: libc::rlim_t = 300;
/// The memory of a small server. It limits the address space, so an allocation beyond it aborts the run.
const MEMORY_BYTES_MAX: libc::rlim_t = 1536 << 20;

pub struct Child<R> {
    pid: libc::pid_t,
    report: PipeReader,
    kind: PhantomData<R>,
}

impl<R: Serialize + DeserializeOwned> Child<R> {
    /// No other thread may hold a lock: the copy has only the calling thread.
    pub fn spawn(work: impl FnOnce() -> R) -> io::Result<Self> {
        let (report, mut writer) = io::pipe()?;
        io::stdout().flush()?;
        // SAFETY: the only other thread is the main thread, which waits for this one.
        match unsafe { libc::fork() } {
            -1 => Err(io::Error::last_os_error()),
            0 => {
                for (resource, most) in [(libc::RLIMIT_CPU, CPU_SECONDS_MAX), (libc::RLIMIT_AS, MEMORY_BYTES_MAX)] {
                    let limit = libc::rlimit { rlim_cur: most, rlim_max: most };
                    // SAFETY: the pointer is valid during the call.
                    unsafe { libc::setrlimit(resource, &raw const limit) };
                }
                let report = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
                let is_sent = report.is_ok_and(|report| {
                    serde_json::to_vec(&report).is_ok_and(|report| writer.write_all(&report).is_ok())
                });
                // SAFETY: this ends the copy, without running the exit handlers of the original.
                unsafe { libc::_exit(i32::from(!is_sent)) }
            }
            pid => Ok(Self { pid, report, kind: PhantomData }),
        }
    }

    /// Returns the report. If the copy has died without one, `failed` makes it from a message.
    pub fn wait(mut self, failed: impl FnOnce(String) -> R) -> io::Result<R> {
        let mut report = Vec::new();
        let mut status = 0;
        self.report.read_to_end(&mut report)?;
        // SAFETY: the pointer is valid during the call.
        if unsafe { libc::waitpid(self.pid, &raw mut status, 0) } == -1 {
            return Err(io::Error::last_os_error());
        }
        let died = |_| failed(format!("the run died: {}", ExitStatus::from_raw(status)));
        Ok(serde_json::from_slice(&report).unwrap_or_else(died))
    }
}
