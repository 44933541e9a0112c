//! Runs shell scripts.

use std::{
    io,
    process::{Command, Stdio},
};

/// Runs a script with `shell -e`, and returns whether it succeeded and what it printed.
pub(crate) fn output(mut shell: Command, script: &str) -> (bool, String) {
    let output = shell.arg("-ec").arg(format!("exec 2>&1\n{script}")).stdin(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| panic!("{}: {error}", shell.get_program().display()));
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned())
}

/// Runs a script in the calling thread's namespaces.
pub(crate) fn execute(script: &str) -> io::Result<()> {
    match output(Command::new("sh"), script) {
        (true, _) => Ok(()),
        (false, printed) => Err(io::Error::other(format!("{script}: {printed}"))),
    }
}
