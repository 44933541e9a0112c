//! PID 1 of a pod: it holds the pod's namespaces, reaps orphaned processes, and exits on SIGINT or SIGTERM. It is
//! linked statically, since its image contains nothing else.
#![no_std]
#![no_main]

use core::ffi::c_int;

const SIGINT: c_int = 2;
const SIGTERM: c_int = 15;
const SIGCHLD: c_int = 17;
const SIG_BLOCK: c_int = 0;
const SIG_IGN: usize = 1;

/// At least as large as any libc's `sigset_t`.
type Signals = [u64; 16];

unsafe extern "C" {
    fn signal(number: c_int, handler: usize) -> usize;
    fn sigemptyset(set: *mut Signals) -> c_int;
    fn sigaddset(set: *mut Signals, number: c_int) -> c_int;
    fn sigprocmask(how: c_int, set: *const Signals, old: *mut Signals) -> c_int;
    fn sigwait(set: *const Signals, number: *mut c_int) -> c_int;
}

#[unsafe(no_mangle)]
pub extern "C" fn main() -> c_int {
    let mut signals: Signals = [0; 16];
    let mut number: c_int = 0;
    // SAFETY: all pointers are to values of this frame, as large as the functions need.
    unsafe {
        // With SIGCHLD ignored, the kernel reaps exited children at once.
        signal(SIGCHLD, SIG_IGN);
        sigemptyset(&mut signals);
        sigaddset(&mut signals, SIGINT);
        sigaddset(&mut signals, SIGTERM);
        // PID 1 of a namespace receives only the signals that it handles or blocks.
        sigprocmask(SIG_BLOCK, &signals, core::ptr::null_mut());
        sigwait(&signals, &mut number)
    }
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}
