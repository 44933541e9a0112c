//! Runs the node's network programs, such as `ip` and `iptables`.

use std::process::Stdio;

use tokio::{io::AsyncWriteExt, process::Command};

use crate::Error;

/// Runs a program with this standard input, and returns its standard output.
pub async fn run(program: &'static str, arguments: &[&str], input: &str) -> Result<String, Error> {
    let cannot_run = |source| Error::Program { program, source };
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(cannot_run)?;
    let mut stdin = child.stdin.take().expect("stdin is piped");
    let feed = async {
        // If the program exits early, its status reports the error, so a broken pipe is ignored.
        let _ = stdin.write_all(input.as_bytes()).await;
        drop(stdin);
    };
    let ((), output) = tokio::join!(feed, child.wait_with_output());
    let output = output.map_err(cannot_run)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let message = match stderr.trim() {
        "" => output.status.to_string(),
        stderr => stderr.lines().take(6).collect::<Vec<_>>().join("; "),
    };
    Err(Error::Refused { program, message })
}
