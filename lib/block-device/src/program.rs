//! Runs the machine's programs.

use std::{
    env, io,
    path::Path,
    process::{Command, Output},
};

fn search_path() -> String {
    format!("{}:/usr/sbin:/sbin", env::var("PATH").unwrap_or_else(|_| "/usr/bin".into()))
}

/// A program that may be in `sbin`, which not every `PATH` has.
pub fn system_command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env("PATH", search_path());
    command
}

/// Fails with advice unless all `programs` are installed. `package` is the usual name of the package that has them.
pub fn require(programs: &[&str], package: &str) -> io::Result<()> {
    let path = search_path();
    let is_missing = |program: &&&str| !env::split_paths(&path).any(|directory| directory.join(program).exists());
    let missing = programs.iter().find(is_missing);
    missing.map_or(Ok(()), |program| Err(io::Error::other(format!("{program} is missing: install {package}"))))
}

pub fn output(command: &mut Command) -> io::Result<Output> {
    command.output().map_err(at(Path::new(command.get_program())))
}

/// Returns the standard output. An error has the program's message, but not its arguments, which may include a secret.
pub fn run(command: &mut Command) -> io::Result<String> {
    let output = output(command)?;
    if !output.status.success() {
        return Err(failure(command, &output));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

pub fn failure(command: &Command, output: &Output) -> io::Error {
    let text = String::from_utf8_lossy(if output.stderr.is_empty() { &output.stdout } else { &output.stderr });
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    io::Error::other(format!("{} failed ({}): {text}", command.get_program().display(), output.status))
}

/// Adds the path to an error.
pub fn at<E: Into<io::Error>>(path: &Path) -> impl Fn(E) -> io::Error {
    move |error| {
        let error = error.into();
        io::Error::new(error.kind(), format!("{}: {error}", path.display()))
    }
}
