//! Runs other programs.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};

/// A cargo command in the development profile, with the features that the whole workspace has in its tests. The caller
/// selects the packages.
pub fn test_build(verb: &str) -> Command {
    let mut command = Command::new("script/build");
    command.args([verb, "--locked", "-p", "features", "--features", "features/tests"]);
    command
}

/// Installs what is missing.
pub fn setup(arguments: &[&str]) -> Result<()> {
    run(Command::new("script/setup").args(arguments))
}

pub fn target_directory() -> Result<PathBuf> {
    env::var_os("CARGO_TARGET_DIR").map(PathBuf::from).context("CARGO_TARGET_DIR is not set; script/env sets it")
}

/// Where the script was called. Relative paths among its arguments begin there.
pub fn caller_directory() -> PathBuf {
    env::var_os("CALLER_DIRECTORY").map(PathBuf::from).unwrap_or_default()
}

/// Fails unless the command succeeds.
pub fn run(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(status.success(), "{command:?} failed with {status}");
    Ok(())
}

/// The standard output of a command that must succeed.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.stderr(Stdio::inherit()).output().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed with {}", output.status);
    String::from_utf8(output.stdout).with_context(|| format!("the output of {command:?} is not UTF-8"))
}

/// Removes a directory with its contents, if it exists.
pub fn remove_directory(path: &Path) -> Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("cannot remove {}", path.display())),
    }
}
