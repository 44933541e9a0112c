//! Freezes the file systems of images. A child process does it, and thaws them even if this one is killed or hangs.

use std::{
    io,
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use block_device::system_command;
use host::tree::at;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader, Lines},
    process::ChildStdout,
};

use crate::volume::directories;

/// Its input is a socket, so `read` fails when the parent has closed that or is gone, and at the socket's timeout.
const SCRIPT: &str = r#"trap '' HUP INT TERM PIPE
(for path do fsfreeze --freeze "$path" || exit; done) 2>&1 && echo frozen && read -r line && result=thawed
for path do fsfreeze --unfreeze "$path" || result=; done
echo "$result""#;
/// How long after the limit the child thaws by itself.
const WATCHDOG_DELAY: Duration = Duration::from_secs(1);

/// Dropping it thaws too.
pub struct Frozen {
    input: UnixStream,
    output: Lines<BufReader<ChildStdout>>,
}

/// Freezes the file systems at these mount points for little more than `limit` at most.
pub async fn freeze(paths: &[PathBuf], limit: Duration) -> io::Result<Frozen> {
    let (input, theirs) = UnixStream::pair()?;
    theirs.set_read_timeout(Some(limit + WATCHDOG_DELAY))?;
    let mut command = tokio::process::Command::from(system_command("/bin/sh"));
    command.args(["-c", SCRIPT, "rudder-freeze"]).args(paths);
    command.stdin(OwnedFd::from(theirs)).stdout(Stdio::piped()).stderr(Stdio::null());
    // A signal to this process's group must not reach it. The runtime reaps it.
    let mut child = command.process_group(0).spawn().map_err(at(Path::new("/bin/sh")))?;
    let output = BufReader::new(child.stdout.take().expect("the output is piped")).lines();
    let mut frozen = Frozen { input, output };
    match frozen.output.next_line().await?.unwrap_or_default() {
        line if line == "frozen" => Ok(frozen),
        error => Err(io::Error::other(error)),
    }
}

impl Frozen {
    /// Returns whether all file systems have been frozen until now.
    pub async fn thaw(mut self) -> io::Result<bool> {
        // A child that has thawed by itself has closed its end.
        let _ = io::Write::write_all(&mut self.input, b"\n");
        Ok(self.output.next_line().await?.is_some_and(|line| line == "thawed"))
    }
}

/// Thaws what was left frozen because the child was killed too. It does not wait, since a device may hang.
#[allow(clippy::disallowed_methods, reason = "it reads only /run")]
pub fn thaw_all() {
    let paths: Vec<PathBuf> =
        directories::entries(Path::new(super::OPEN)).map(|entry| entry.path().join(super::DATA)).collect();
    for path in paths {
        let mut command = system_command("fsfreeze");
        command.arg("--unfreeze").arg(path).stderr(Stdio::null());
        std::thread::spawn(move || command.status());
    }
}
