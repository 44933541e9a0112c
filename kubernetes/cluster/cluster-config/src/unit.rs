//! Rudder under systemd: the package's unit and its settings file.

use std::{env, fs, io, path::Path, process::Stdio};

use anyhow::Context as _;
use host::files;
use tokio::process::Command;

pub const UNIT: &str = "rudder.service";
const UNIT_FILE: &str = "/usr/lib/systemd/system/rudder.service";
const CONTAINERD: &str = "containerd.service";
pub const PROGRAM: &str = "/usr/bin/rudder";
const SETTINGS: &str = "/etc/default/rudder";
/// Makes the unit run `rudder join`.
const DROP_IN: &str = "/etc/systemd/system/rudder.service.d/join.conf";

fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Whether this is the package's program on a machine that runs systemd.
pub fn is_available() -> bool {
    has_systemd() && Path::new(UNIT_FILE).exists() && env::current_exe().is_ok_and(|path| path == Path::new(PROGRAM))
}

/// Whether this process is the main process of some unit.
pub fn is_main_process() -> bool {
    env::var("SYSTEMD_EXEC_PID").is_ok_and(|id| id == std::process::id().to_string())
}

/// Gives a command typed in a shell the settings of the unit, so that both mean the same data directory.
///
/// # Safety
/// It changes the environment, so the process must have one thread.
pub unsafe fn load_settings() {
    if !is_available() {
        return;
    }
    for (name, value) in settings(&fs::read_to_string(SETTINGS).unwrap_or_default()).into_iter().rev() {
        if env::var_os(name).is_none() {
            // SAFETY: the caller guarantees that there is one thread.
            unsafe { env::set_var(name, value) };
        }
    }
}

/// The `RUDDER_…=value` lines of an environment file, and those that commands need to reach the bucket of the backups.
fn settings(text: &str) -> Vec<(&str, &str)> {
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let pairs = pairs.map(|(name, value)| (name.trim(), value.trim().trim_matches(['"', '\''])));
    let is_setting = |name: &str| {
        ["RUDDER_", "AWS_", "SSL_CERT_"].iter().any(|prefix| name.starts_with(prefix))
            || ["HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY"].iter().any(|proxy| name.eq_ignore_ascii_case(proxy))
    };
    pairs.filter(|(name, value)| is_setting(name) && !name.contains('\0') && !value.contains('\0')).collect()
}

pub async fn stop() -> io::Result<()> {
    systemctl(&["stop", UNIT]).await.map(drop)
}

pub async fn start() -> anyhow::Result<()> {
    systemctl(&["start", UNIT]).await.map(drop).context("`journalctl -u rudder` has the cause")
}

/// Keeps systemd from restarting a server that is out of its cluster. It does not wait, so the unit itself may call it.
pub async fn disable() -> io::Result<()> {
    if is_available() {
        systemctl(&["disable", UNIT]).await?;
        systemctl(&["stop", "--no-block", UNIT]).await?;
    }
    Ok(())
}

/// Waits until the unit has stopped, and clears its failed state: a removed server exits with an error even if it was
/// asked to leave.
pub async fn stop_and_clear_failure() -> io::Result<()> {
    if is_available() {
        stop().await?;
        if systemctl(&["is-failed", UNIT]).await.is_ok() {
            systemctl(&["reset-failed", UNIT]).await?;
        }
    }
    Ok(())
}

/// The variables of the caller's shell that go into the unit: all but those that the settings file has given.
pub(crate) fn callers_variables() -> Vec<String> {
    let file = fs::read_to_string(SETTINGS).unwrap_or_default();
    let from_file = settings(&file);
    let variables =
        env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let variables =
        variables.filter(|(name, value)| name.starts_with("RUDDER_") && !from_file.contains(&(name, value)));
    variables.map(|(name, value)| format!("{name}={value}")).collect()
}

/// Makes the unit run `rudder` with these arguments, now and after every boot. `unit_check` must accept them.
pub async fn install(arguments: &[String]) -> anyhow::Result<()> {
    files::write(Path::new(DROP_IN), &drop_in(&callers_variables(), arguments), 0o644)?;
    systemctl(&["daemon-reload"]).await?;
    systemctl(&["enable", UNIT]).await?;
    systemctl(&["restart", UNIT]).await.context("`journalctl -u rudder` has the cause")?;
    Ok(())
}

/// Keeps the unit from creating a new cluster at the next boot.
pub async fn uninstall() -> anyhow::Result<()> {
    files::remove(Path::new(DROP_IN))?;
    if has_systemd() && Path::new(UNIT_FILE).exists() {
        systemctl(&["disable", "--now", UNIT]).await?;
    }
    Ok(())
}

fn drop_in(variables: &[String], arguments: &[String]) -> String {
    let mut text = String::from("# Written by `rudder join`; `rudder reset` removes it.\n[Service]\n");
    text.extend(variables.iter().map(|variable| format!("Environment={}\n", quote(variable))));
    // Only command lines expand `$`.
    let quoted: Vec<String> = arguments.iter().map(|argument| quote(argument).replace('$', "$$")).collect();
    text + &format!("ExecStart=\nExecStart={PROGRAM} {}\n", quoted.join(" "))
}

/// One word of a unit's setting, with specifiers escaped (systemd.syntax(7)).
fn quote(argument: &str) -> String {
    let mut quoted = String::from('"');
    for character in argument.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            '%' => quoted.push_str("%%"),
            _ if character.is_ascii_control() => quoted.push_str(&format!("\\x{:02x}", u32::from(character))),
            _ => quoted.push(character),
        }
    }
    quoted + "\""
}

/// Starts containerd through systemd. Returns false if systemd has no such unit.
pub async fn start_containerd() -> io::Result<bool> {
    if !has_systemd() || systemctl(&["show", "--value", "--property=LoadState", CONTAINERD]).await?.trim() != "loaded" {
        return Ok(false);
    }
    systemctl(&["start", CONTAINERD]).await.map(|_| true)
}

async fn systemctl(arguments: &[&str]) -> io::Result<String> {
    let output = Command::new("systemctl").args(arguments).stdin(Stdio::null()).output().await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("systemctl {}: {}", arguments.join(" "), stderr.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_stay_text_in_the_unit() {
        let text = drop_in(
            &["RUDDER_LOG=$5%".into()],
            &["join".into(), "--kubelet-arg=eviction-hard=nodefs.available<5%".into(), "$A \"\\\nUser=x".into()],
        );
        let expected = concat!(
            r#"ExecStart=/usr/bin/rudder "join" "--kubelet-arg=eviction-hard=nodefs.available<5%%" "#,
            r#""$$A \"\\\x0aUser=x""#
        );
        assert_eq!(text.lines().last(), Some(expected));
        assert!(text.contains("\nEnvironment=\"RUDDER_LOG=$5%%\"\n"), "{text}");
    }

    #[test]
    fn settings_may_have_comments_quotes_and_windows_line_ends() {
        let text = "#RUDDER_PORT=1\r\n\r\nRUDDER_DATA_DIR=\"/srv/rudder\"\r\nPATH=/x\n RUDDER_LOG = info,a=debug\n";
        assert_eq!(settings(text), [("RUDDER_DATA_DIR", "/srv/rudder"), ("RUDDER_LOG", "info,a=debug")]);
        assert_eq!(settings("AWS_ACCESS_KEY_ID=id\n"), [("AWS_ACCESS_KEY_ID", "id")]);
        assert_eq!(settings("https_proxy=p\nSSL_CERT_DIR=/d\n"), [("https_proxy", "p"), ("SSL_CERT_DIR", "/d")]);
    }
}
