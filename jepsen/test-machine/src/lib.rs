//! An isolated machine for one test binary: its own namespaces and cgroups, tmpfs storage, and no external network.
//!
//! [`lan`] runs any number of further machines inside it.
//!
//! It requires root, the packages that `script/setup --cluster` installs, and Debian's `busybox-static`. In Docker, the
//! container needs the options and volumes that `.github/workflows/test.yml` gives it.

mod cgroups;
pub mod image;
pub mod lan;
pub mod second;

use std::{
    env, io,
    os::unix::process::CommandExt as _,
    process::{self, Command, ExitStatus, Stdio},
};

use cgroups::Cgroups;

/// The environment variable that is set inside the test machine.
const INSIDE_VARIABLE: &str = "TEST_MACHINE";
/// The arguments of `unshare`. [`Cgroups::unshare`] adds the cgroup namespace.
const NAMESPACES: [&str; 8] = ["--net", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "--"];
const BOOT: &str = include_str!("boot.sh");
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
    let cgroups = Cgroups::new()?;
    let mut command = Command::new("unshare");
    command.args(NAMESPACES);
    command.arg(env::current_exe()?).args(env::args_os().skip(1)).env(INSIDE_VARIABLE, "1").stdin(Stdio::null());
    cgroups.unshare(&mut command)?;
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
    let status = Command::new("sh").arg("-c").arg(BOOT).env("ADDRESS", ADDRESS).output()?;
    if status.status.success() {
        Ok(())
    } else {
        Err(io::Error::other(String::from_utf8_lossy(&status.stderr).into_owned()))
    }
}
