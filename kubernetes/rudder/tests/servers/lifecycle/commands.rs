//! Commands on the first machine.

use std::process::{Command, Stdio};

use crate::PROGRAM;

/// Runs a shell script in which `$RUDDER` is the program. Returns whether it succeeded, and what it printed.
pub fn run(script: &str) -> (bool, String) {
    let mut shell = Command::new("sh");
    shell.arg("-ec").arg(format!("exec 2>&1\n{script}")).env("RUDDER", PROGRAM).stdin(Stdio::null());
    let output = shell.output().expect("there is a shell");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

pub fn must(script: &str) -> String {
    let (succeeded, printed) = run(script);
    assert!(succeeded, "{script}: {printed}");
    printed
}

/// `rudder` with these arguments must end with an error that contains `cause`.
pub fn refused(arguments: &str, cause: &str) {
    let (succeeded, printed) = run(&format!("timeout 60 $RUDDER {arguments}"));
    assert!(!succeeded && printed.contains(cause) && !printed.contains("is ready"), "{arguments}: {printed}");
}
