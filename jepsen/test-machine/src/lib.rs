//! Machines for tests, made of namespaces and cgroups. None has a route out.
//!
//! | for | use |
//! |---|---|
//! | a test binary that runs on a machine, with tmpfs storage | [`run`] |
//! | further machines inside that one | [`lan`], [`second`] |
//! | a thread or a process that only needs its own network, or limits | [`Namespaces`], [`Cgroups`] |
//! | machines of another kind | [`Machine`], [`bridge`] |
//!
//! It requires root, the packages that `script/setup --cluster` installs, and Debian's `busybox-static`. In Docker, the
//! container needs the options and volumes that `.github/workflows/test.yml` gives it.

pub mod bridge;
mod cgroups;
pub mod image;
pub mod lan;
mod machine;
mod namespaces;
pub mod second;
mod shell;

use std::{
    env, io,
    os::unix::process::CommandExt as _,
    process::{self, Command, ExitStatus},
};

pub use self::{
    cgroups::Cgroups,
    machine::{Machine, remove_proxies},
    namespaces::{Namespaces, unshare_mounts, unshare_network},
};

/// The environment variable that is set inside the test machine.
const INSIDE_VARIABLE: &str = "TEST_MACHINE";
const FILES: &str = include_str!("files.sh");
/// The veth pair has no uplink. Without a default route, the kernel would reject Service IPs before their rules apply.
const NETWORK: &str = "
ip link add eth0 type veth peer name outside
ip link set outside up
ip link set eth0 up
ip address add $ADDRESS/24 dev eth0
ip route add default dev eth0";
pub const ADDRESS: &str = "10.88.0.1";

/// Re-executes this binary as PID 1 of a new test machine and runs `test` there. All processes that the test started
/// are killed when it exits.
pub fn run(test: impl FnOnce()) {
    let status = status_of(|| {
        test();
        0
    });
    assert!(status.success(), "{status}");
}

/// Like [`run`], but `test` gives an exit code, and a failure is left to the caller.
pub fn status_of(test: impl FnOnce() -> i32) -> ExitStatus {
    if is_init() {
        boot().expect("failed to set up the test machine");
        process::exit(test());
    }
    // SAFETY: geteuid has no preconditions.
    assert_eq!(unsafe { libc::geteuid() }, 0, "a test machine requires root");
    start().expect("starting a test machine requires util-linux and cgroups")
}

/// Whether this process is PID 1 of a test machine. The variable alone may be inherited, or set for another purpose,
/// and booting would then replace the real machine's mounts, name and resolver.
fn is_init() -> bool {
    process::id() == 1 && env::var_os(INSIDE_VARIABLE).is_some()
}

fn start() -> io::Result<ExitStatus> {
    let cgroups = Cgroups::create(&format!("test-machine-{}", process::id()))?;
    let status = run_as_init(&cgroups);
    if let Err(error) = cgroups.remove() {
        eprintln!("{error}");
    }
    status
}

fn run_as_init(cgroups: &Cgroups) -> io::Result<ExitStatus> {
    let mut command = machine::unshare(cgroups)?;
    command.arg(env::current_exe()?).args(env::args_os().skip(1)).env(INSIDE_VARIABLE, "1");
    // PID 1 ignores the terminal's signals, so the machine would outlive an interrupted test.
    // SAFETY: prctl is async-signal-safe, and this option takes no pointer.
    unsafe {
        command.pre_exec(|| {
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
            Ok(())
        })
    };
    command.status()
}

fn boot() -> io::Result<()> {
    let mut sh = Command::new("sh");
    sh.env("MACHINE_NAME", "machine").env("ADDRESS", ADDRESS).env_remove("HAS_DISK");
    match shell::output(sh, &[machine::BOOT, FILES, NETWORK].concat()) {
        (true, _) => Ok(()),
        (false, printed) => Err(io::Error::other(printed)),
    }
}

/// The boot script of a machine inside a test machine. It unmounts the outer machine's overlays, because the kernel
/// limits how deeply overlayfs can be stacked.
fn nested_files() -> String {
    format!("umount -l /etc /var/lib\n{FILES}")
}
