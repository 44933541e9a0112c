//! The cluster runs on a test machine. A `rudder` server is always a node too, and must not touch the real one.

use std::{
    env,
    fs::{self, File},
    io,
    os::fd::AsRawFd as _,
    path::Path,
    process::Command,
};

use anyhow::{Context as _, bail, ensure};

/// Runs this program again with `--inside=WORK` added, and ends it at a signal, so that the caller can clean up.
pub async fn run_again(work: &Path) -> anyhow::Result<()> {
    let mut command = Command::new(env::current_exe()?);
    command.args(env::args_os().skip(1)).arg("--inside").arg(work);
    launch::die_with_parent(&mut command);
    let mut child = tokio::process::Command::from(command).spawn()?;
    tokio::select! {
        status = child.wait() => ensure!(status?.success(), "the benchmark has failed"),
        signal = crate::asked_to_end() => {
            child.kill().await?;
            bail!("ended by {}", signal?);
        }
    }
    Ok(())
}

/// Runs `measure` on a test machine, where `work` is still the real disk and the root file system is read-only.
pub fn enter(work: &Path, measure: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    // Opened before the machine boots, which replaces `/run` and `/var/lib`.
    let disk = File::open(work)?;
    let inside = || {
        fs::create_dir_all(work)?;
        let source = format!("/proc/1/fd/{}", disk.as_raw_fd());
        let script = r#"mount --no-canonicalize --bind "$0" "$1" && mount -o remount,bind,ro /"#;
        let status = Command::new("sh").args(["-c", script, &source]).arg(work).status()?;
        ensure!(status.success(), "mount {}: {status}", work.display());
        raise_open_files()?;
        measure()
    };
    let status =
        test_machine::status_of(|| inside().inspect_err(|error| eprintln!("Error: {error:?}")).is_err().into());
    ensure!(status.success(), "the test machine has ended with {status}");
    Ok(())
}

fn check(result: i32, what: &str) -> anyhow::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()).context(what.to_owned()) }
}

/// Each simulated node has a connection.
fn raise_open_files() -> anyhow::Result<()> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is valid.
    check(unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) }, "getrlimit")?;
    limit.rlim_cur = limit.rlim_max;
    // SAFETY: the pointer is valid.
    check(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) }, "setrlimit")
}
