//! A machine for one test program: namespaces of its own without a way out, disks in memory, control groups of its own.
//!
//! Takes root, the packages that `script/setup --cluster` installs, and Debian's `busybox-static`.

mod groups;
pub mod image;
pub mod second;

use std::{
    env, io,
    os::unix::process::CommandExt as _,
    process::{self, Command, ExitStatus, Stdio},
};

use groups::Groups;

/// Set inside.
const INSIDE: &str = "TEST_MACHINE";
const NAMESPACES: [&str; 9] =
    ["--net", "--mount", "--uts", "--ipc", "--pid", "--cgroup", "--fork", "--kill-child", "--"];
const BOOT: &str = include_str!("boot.sh");
pub const ADDRESS: &str = "10.88.0.1";

/// Runs this program again as the first process of a new machine, and the test there. All that the test has started ends
/// with it.
pub fn run(test: impl FnOnce()) {
    if env::var_os(INSIDE).is_some() {
        boot().expect("namespaces and mounts");
        test();
        process::exit(0);
    }
    // SAFETY: it only tells.
    assert_eq!(unsafe { libc::geteuid() }, 0, "a machine of its own takes root");
    let end = start().expect("util-linux and control groups are there");
    assert!(end.success(), "{end}");
}

fn start() -> io::Result<ExitStatus> {
    let groups = Groups::new()?;
    let mut command = Command::new("unshare");
    command.args(NAMESPACES);
    command.arg(env::current_exe()?).args(env::args_os().skip(1)).env(INSIDE, "1").stdin(Stdio::null());
    let enter = groups.enter()?;
    // SAFETY: between fork and exec it writes to open files only.
    unsafe { command.pre_exec(enter) };
    command.status()
}

fn boot() -> io::Result<()> {
    let end = Command::new("sh").arg("-c").arg(BOOT).env("ADDRESS", ADDRESS).output()?;
    if end.status.success() { Ok(()) } else { Err(io::Error::other(String::from_utf8_lossy(&end.stderr).into_owned())) }
}
