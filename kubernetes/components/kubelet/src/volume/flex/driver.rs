//! Finds a driver in `volumePluginDir`, and reads its capabilities and responses.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    ffi::OsStr,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    time::Duration,
};

use host::tree::at;
use parking_lot::Mutex;
use serde_json::Value;

use super::{Cause, exec, is_driver_directory};
use crate::Options;

const TIMEOUT: Duration = Duration::from_secs(120);
/// How many characters of a driver's text are shown.
const MAX_MESSAGE: usize = 1000;

/// Each is true unless `init` says otherwise.
#[derive(Clone, Copy)]
pub struct Capabilities {
    pub attach: bool,
    pub fs_group: bool,
    pub selinux_relabel: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Response {
    Success(Value),
    NotSupported,
}

/// A driver that is installed and has responded to `init`.
pub struct Driver {
    program: PathBuf,
    pub capabilities: Capabilities,
}

impl Driver {
    /// The directory is read on each use, so no watch is needed. `init` is called again when the program has changed.
    pub fn find(options: &Options, name: &str) -> Result<Self, Cause> {
        /// By the program's path, with the inode and change time that it had.
        static INITIALIZED: Mutex<BTreeMap<PathBuf, ((u64, i64, i64), Capabilities)>> = Mutex::new(BTreeMap::new());
        let file_name = name.rsplit('/').next().unwrap_or(name);
        let program = options.volume_plugin_dir().join(directory_name(name)?).join(file_name);
        let version = match fs::metadata(&program) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(Cause::NotInstalled(program)),
            found => found.map(|file| (file.ino(), file.ctime(), file.ctime_nsec())).map_err(at(&program))?,
        };
        if let Some(&(_, capabilities)) = INITIALIZED.lock().get(&program).filter(|(known, _)| *known == version) {
            return Ok(Self { program, capabilities });
        }
        let Response::Success(response) = call(&program, "init", &[], &[])? else {
            return Err(Cause::Call { command: "init", reason: "Not supported".into() });
        };
        let has = |capability| field(field(&response, "capabilities"), capability).as_bool().unwrap_or(true);
        let capabilities =
            Capabilities { attach: has("attach"), fs_group: has("fsGroup"), selinux_relabel: has("selinuxRelabel") };
        INITIALIZED.lock().insert(program.clone(), (version, capabilities));
        Ok(Self { program, capabilities })
    }

    /// `secrets` are the texts that an error must not contain.
    pub fn mount(&self, path: &Path, options: &str, secrets: &[String]) -> Result<Response, Cause> {
        call(&self.program, "mount", &[path.as_os_str(), OsStr::new(options)], secrets)
    }

    pub fn unmount(&self, path: &Path) -> Result<Response, Cause> {
        call(&self.program, "unmount", &[path.as_os_str()], &[])
    }
}

/// `vendor~driver` for `vendor/driver`. API validation lets any text through as the name, which must lead neither out of
/// the plugin directory nor into the directory of a built-in volume type.
pub fn directory_name(name: &str) -> Result<String, Cause> {
    let is_plain = |part: &str| !part.is_empty() && !part.starts_with('.') && !part.contains(['~', '\0']);
    let directory = name.replace('/', "~");
    if name.split('/').all(is_plain) && is_driver_directory(&directory) {
        Ok(directory)
    } else {
        Err(Cause::InvalidName)
    }
}

fn call(program: &Path, command: &'static str, arguments: &[&OsStr], secrets: &[String]) -> Result<Response, Cause> {
    let mut process = Command::new(program);
    process.arg(command).args(arguments);
    let failed = |reason| Cause::Call { command, reason };
    let (status, output) = exec::run(process, TIMEOUT).map_err(|error| failed(error.to_string()))?;
    parse(status, &output, secrets).map_err(failed)
}

fn parse(status: ExitStatus, output: &[u8], secrets: &[String]) -> Result<Response, String> {
    let response: Value = serde_json::from_slice(output).unwrap_or_default();
    match field(&response, "status").as_str() {
        Some("Not supported") => Ok(Response::NotSupported),
        Some("Success") if status.success() => Ok(Response::Success(response)),
        Some("Success") => Err(format!("it reported success, but ended with {status}")),
        Some(_) => Err(shown(field(&response, "message").as_str().unwrap_or("it gave no reason"), secrets)),
        None if secrets.is_empty() => {
            Err(format!("invalid response ({status}): {}", shown(&String::from_utf8_lossy(output), &[])))
        }
        // A trace or a crash dump may have a secret in any encoding.
        None => Err(format!("invalid response ({status}), not shown because the call had a secret")),
    }
}

/// Drivers are written against Go's JSON decoder, which ignores the case of keys.
fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut fields = object.as_object().into_iter().flatten();
    fields.find(|(key, _)| key.eq_ignore_ascii_case(name)).map_or(&Value::Null, |(_, value)| value)
}

/// A driver's text without the secrets, shortened, and quoted so that it stays on one line of the log.
fn shown(text: &str, secrets: &[String]) -> String {
    let mut secrets: Vec<&str> = secrets.iter().flat_map(|secret| secret.lines()).map(str::trim).collect();
    secrets.retain(|secret| !secret.is_empty());
    // One secret may be a part of another.
    secrets.sort_by_key(|secret| Reverse(secret.len()));
    let text = secrets.iter().fold(text.to_owned(), |text, secret| text.replace(secret, "*"));
    format!("{:?}", text.trim().chars().take(MAX_MESSAGE).collect::<String>())
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn a_name_stays_in_the_plugin_directory() {
        assert_eq!(directory_name("example.com/cifs").unwrap(), "example.com~cifs");
        assert_eq!(directory_name("cifs").unwrap(), "cifs");
        for name in ["", ".", "..", "../a", "a/..", "/a", "a/", "a//b", ".a/b", "a~b", "a\0", "kubernetes.io/secret"] {
            assert!(directory_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn responses_are_read_as_upstream_reads_them() {
        let parse = |code: i32, output: &str| parse(ExitStatus::from_raw(code << 8), output.as_bytes(), &[]);
        assert!(matches!(parse(0, "{\"Status\": \"Success\"}\r\n"), Ok(Response::Success(_))));
        assert_eq!(parse(1, r#"{"status": "Not supported"}"#), Ok(Response::NotSupported));
        for (code, output, reason) in [
            (1, r#"{"status": "Success"}"#, "it reported success, but ended with exit status: 1"),
            (0, r#"{"status": "Failure", "message": "a\nb"}"#, r#""a\nb""#),
            (127, "jq: not found\n", r#"invalid response (exit status: 127): "jq: not found""#),
            (0, "[]", r#"invalid response (exit status: 0): "[]""#),
        ] {
            assert_eq!(parse(code, output).unwrap_err(), reason);
        }
    }

    #[test]
    fn errors_have_no_secrets() {
        let secrets = ["me", "", "home-key\n", "first\nsecond"].map(String::from);
        let reason = |output: &str| parse(ExitStatus::default(), output.as_bytes(), &secrets).unwrap_err();
        assert_eq!(reason(r#"{"status": "Failure", "message": "me:home-key, second"}"#), r#""*:*, *""#);
        assert!(!reason("+ login home%2Dkey").contains("home"));
    }
}
