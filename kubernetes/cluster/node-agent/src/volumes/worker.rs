//! The hidden command under which `rudder` reads and writes restic's format, as a child of a node or a server.

use restic::Worker;

/// The only argument of that process.
pub const ARGUMENT: &str = "volume-worker";
/// Behind the rest of Rudder and the container runtime, for the CPUs and, by the kernel's default, for the disks. It is
/// not the lowest priority, because a frozen pod waits for the worker.
const NICE: i32 = 10;

/// How to start a worker. The link leads to the running program even after an upgrade has replaced its file.
pub fn command() -> Worker {
    Worker::new("/proc/self/exe", &[ARGUMENT])
}

/// The worker's `main`. It must be called before any thread starts, since a nice value belongs to a thread.
pub fn main() -> ! {
    host::process::set_name(c"rudder-volume");
    // The worker does its job at any priority.
    let _ = rustix::process::setpriority_process(None, NICE);
    restic::worker_main()
}
