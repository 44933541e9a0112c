//! Runs other programs.

use std::{ffi::OsStr, process::Stdio};

use anyhow::{Context as _, ensure};
use tokio::process::Command;

/// Returns the program's output. The error has the last lines of its complaint.
pub async fn run(program: impl AsRef<OsStr>, arguments: &[&str]) -> anyhow::Result<String> {
    output(Command::new(program).args(arguments)).await
}

pub async fn output(command: &mut Command) -> anyhow::Result<String> {
    let name = command.as_std().get_program().display().to_string();
    let command = command.env("LC_ALL", "C").stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await.with_context(|| name.clone())?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    let lines = Vec::from_iter(complaint.lines().map(str::trim).filter(|line| !line.is_empty()));
    ensure!(
        output.status.success(),
        "{name} ended with {}: {}",
        output.status,
        lines[lines.len().saturating_sub(3)..].join(" ")
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
