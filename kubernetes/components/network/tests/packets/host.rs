//! Simulated hosts: threads in network namespaces of their own, which have no route out of this process.

use std::{
    process::{Command, Stdio},
    sync::mpsc,
    thread,
};

use testkit::poll_blocking;

type Job = Box<dyn FnOnce() + Send>;

pub struct Host {
    jobs: mpsc::Sender<Job>,
    /// The ID of the thread that is in the namespace.
    thread: i32,
}

impl Host {
    pub fn new() -> Self {
        let unshare_network = || {
            // SAFETY: only this thread gets a new network namespace.
            let status = unsafe { libc::unshare(libc::CLONE_NEWNET) };
            assert!(
                status == 0,
                "these tests need root and a kernel with network namespaces: {}",
                std::io::Error::last_os_error()
            );
        };
        let host = Self::start(unshare_network);
        host.sh("ip link set lo up");
        host
    }

    /// Creates a host that also has a private `/run` and `/var/lib`.
    pub fn node() -> Self {
        let host = Self::new();
        // SAFETY: only this thread gets a copy of the mounts.
        assert_eq!(host.run(|| unsafe { libc::unshare(libc::CLONE_NEWNS) }), 0);
        host.sh("mount --make-rprivate /; mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs /var/lib");
        host
    }

    /// Gives another host's network namespace a name on this host, as a container runtime does.
    pub fn name_network(&self, name: &str, of: &Host) {
        self.sh(&format!("ip netns attach {name} {}", of.thread));
    }

    /// Starts another thread in the same network and mount namespaces.
    pub fn new_thread(&self) -> Self {
        let namespaces = ["net", "mnt"].map(|kind| format!("/proc/self/task/{}/ns/{kind}", self.thread));
        Self::start(move || {
            for namespace in namespaces {
                let namespace = std::fs::File::open(namespace).expect("the other thread lives");
                let descriptor = std::os::fd::AsRawFd::as_raw_fd(&namespace);
                // SAFETY: the descriptor is open, and both calls change only this thread.
                let entered = unsafe { libc::unshare(libc::CLONE_FS) == 0 && libc::setns(descriptor, 0) == 0 };
                assert!(entered, "{}", std::io::Error::last_os_error());
            }
        })
    }

    fn start(enter: impl FnOnce() + Send + 'static) -> Self {
        let (jobs, queue) = mpsc::channel::<Job>();
        let (sender, receiver) = mpsc::channel();
        thread::spawn(move || {
            enter();
            // SAFETY: the call takes and changes nothing.
            let _ = sender.send(unsafe { libc::gettid() });
            queue.into_iter().for_each(|job| job());
        });
        Self { jobs, thread: receiver.recv().expect("the host starts") }
    }

    pub fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, receiver) = mpsc::channel();
        self.spawn(move || drop(sender.send(job())));
        receiver.recv().expect("the job does not panic")
    }

    /// Starts a job without waiting for it.
    pub fn spawn(&self, job: impl FnOnce() + Send + 'static) {
        self.jobs.send(Box::new(job)).expect("the host runs");
    }

    /// Runs a shell script that must succeed, and returns its output.
    pub fn sh(&self, script: &str) -> String {
        let (output, success) = self.try_sh(script);
        assert!(success, "{script}\n{output}");
        output
    }

    pub fn try_sh(&self, script: &str) -> (String, bool) {
        let script = script.to_owned();
        self.run(move || {
            let script = format!("exec 2>&1; {script}");
            let output = Command::new("sh").args(["-ec", &script]).stdin(Stdio::null()).output().expect("sh runs");
            (String::from_utf8_lossy(&output.stdout).into_owned(), output.status.success())
        })
    }

    /// Waits until the script succeeds.
    pub fn eventually(&self, script: &str) {
        crate::poll_blocking(|| match self.try_sh(script) {
            (_, true) => Ok(()),
            (output, false) => Err(format!("{script}\n{output}")),
        });
    }

    /// Connects two hosts with a veth pair.
    pub fn connect(&self, own_end: &str, other: &Host, other_end: &str) {
        let create_veth = format!("ip link add {own_end} type veth peer name {other_end} netns {}", other.thread);
        self.sh(&format!("{create_veth}; ip link set {own_end} up"));
        other.sh(&format!("ip link set {other_end} up"));
    }
}
