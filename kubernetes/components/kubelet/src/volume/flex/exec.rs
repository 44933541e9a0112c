//! Runs a driver with limits on its time and output.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    io::{self, Read},
    os::unix::process::CommandExt,
    process::{Command, ExitStatus, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

const MAX_OUTPUT: usize = 1 << 20;

/// Returns the exit status, and the standard output and error combined: drivers print their response to either. After
/// `timeout` the program's process group is killed. Processes that a finished call leaves, such as FUSE servers, stay.
pub fn run(mut command: Command, timeout: Duration) -> io::Result<(ExitStatus, Vec<u8>)> {
    let (reader, writer) = io::pipe()?;
    let mut child = command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).process_group(0).spawn()?;
    // The command holds the pipe's write end, which would keep the output from ending.
    drop(command);
    let group = child.id().cast_signed();
    let (sender, result) = mpsc::channel();
    // A process that waits for a dead file server may outlast SIGKILL, so the caller does not wait for this thread.
    thread::Builder::new().name("flexvolume".into()).spawn(move || {
        let mut output = Vec::new();
        let read = reader.take(MAX_OUTPUT as u64 + 1).read_to_end(&mut output);
        let _ = sender.send(read.and(child.wait()).map(|status| (status, output)));
    })?;
    let Ok(result) = result.recv_timeout(timeout) else {
        // SAFETY: the call touches no memory.
        unsafe { libc::killpg(group, libc::SIGKILL) };
        return Err(io::Error::new(io::ErrorKind::TimedOut, format!("killed after {timeout:?}")));
    };
    let (status, output) = result?;
    if output.len() > MAX_OUTPUT {
        return Err(io::Error::other(format!("it printed more than {MAX_OUTPUT} bytes")));
    }
    Ok((status, output))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GENEROUS: Duration = Duration::from_secs(120);

    fn sh(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn both_outputs_are_read_up_to_a_limit() {
        let (status, output) = run(sh("echo a; echo b >&2; exit 3"), GENEROUS).unwrap();
        assert_eq!((status.code(), &output[..]), (Some(3), &b"a\nb\n"[..]));
        assert_eq!(run(sh("yes"), GENEROUS).unwrap_err().to_string(), "it printed more than 1048576 bytes");
    }

    #[test]
    fn a_program_that_hangs_is_killed_with_its_children() {
        // The lock is inherited by the shell and its child, and is free again once both have ended.
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut hanging = Command::new("flock");
        hanging.arg(file.path()).args(["sh", "-c", "sleep 300 & wait"]);
        assert_eq!(run(hanging, Duration::from_millis(500)).unwrap_err().to_string(), "killed after 500ms");
        assert!(Command::new("flock").args(["-w", "120"]).arg(file.path()).arg("true").status().unwrap().success());
    }
}
