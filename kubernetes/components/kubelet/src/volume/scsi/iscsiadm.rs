//! The commands of open-iscsi, whose database the kubelet shares with the machine's other users of iSCSI.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{io, net::SocketAddr, process::Stdio};

use api_types::core::Secret;

use block_device::system_command;

use super::{Error, source::Chap};
use crate::volume::in_use;

/// iscsiadm's exit codes.
const SESSION_NOT_FOUND: i32 = 2;
const EXISTS: i32 = 15;
const NO_OBJECTS_FOUND: i32 = 21;

type Settings = Vec<(String, String)>;

/// The CHAP settings of the discovery record and of the node record. It has no `Debug`, to keep it out of logs.
#[derive(Default)]
pub struct Credentials {
    discovery: Settings,
    session: Settings,
}

impl Credentials {
    pub fn new(chap: &Chap, secret: &Secret) -> Result<Self, Error> {
        let read = |wanted, prefix| if wanted { chap_settings(secret, prefix) } else { Ok(Settings::new()) };
        Ok(Self {
            discovery: read(chap.discovery, "discovery.sendtargets")?,
            session: read(chap.session, "node.session")?,
        })
    }
}

/// The Secret's keys are the names of the settings.
fn chap_settings(secret: &Secret, prefix: &str) -> Result<Settings, Error> {
    let mut settings = vec![(format!("{prefix}.auth.authmethod"), "CHAP".to_owned())];
    for field in ["username", "password", "username_in", "password_in"] {
        let key = format!("{prefix}.auth.{field}");
        let bytes = secret.data.iter().find(|(name, _)| name.as_str() == key).map_or(&[][..], |(_, value)| &**value);
        // A Secret that was made from a file often ends with a line break.
        match std::str::from_utf8(bytes).map(|text| text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']))
        {
            Ok("") if field.ends_with("_in") => {}
            Ok("") => return Err(Error::Credential { key, problem: "is missing" }),
            Ok(text) if !text.contains(char::is_control) => settings.push((key, text.to_owned())),
            _ => return Err(Error::Credential { key, problem: "is not one line of text" }),
        }
    }
    Ok(settings)
}

/// Returns the output, or `None` after one of the `harmless` exit codes.
fn run(action: &'static str, record: &[&str], operation: &[&str], harmless: &[i32]) -> Result<Option<String>, Error> {
    let output = system_command("iscsiadm").args(record).args(operation).stdin(Stdio::null()).output();
    let cause = match output {
        Ok(output) if output.status.success() => return Ok(Some(String::from_utf8_lossy(&output.stdout).into())),
        Ok(output) if output.status.code().is_some_and(|code| harmless.contains(&code)) => return Ok(None),
        // The message could repeat the value, which may be a password.
        Ok(output) if operation.contains(&"update") => output.status.to_string(),
        Ok(output) => {
            let text = String::from_utf8_lossy(&output.stderr);
            let mut lines: Vec<&str> = Vec::new();
            for line in text.lines().map(|line| line.trim_start_matches("iscsiadm: ")) {
                // Each attempt to connect prints the same lines.
                if !lines.contains(&line) {
                    lines.push(line);
                }
            }
            format!("{}: {}", output.status, lines.join("; "))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => "the node lacks the package open-iscsi".into(),
        Err(error) => error.to_string(),
    };
    Err(Error::Iscsiadm { action, cause })
}

fn update(record: &[&str], settings: &[(String, String)]) -> Result<(), Error> {
    for (name, value) in settings {
        run("update of a record", record, &["-o", "update", "-n", name, &format!("--value={value}")], &[])?;
    }
    Ok(())
}

/// Makes `copy` an iface record with the settings of `original`.
pub fn copy_interface(original: &str, copy: &str, initiator: Option<&str>) -> Result<(), Error> {
    let show = |name: &str| -> Result<Settings, Error> {
        let text = run("reading of the iface", &["-m", "iface", "-I", name], &["-o", "show"], &[])?.unwrap_or_default();
        let pairs = text.lines().filter_map(|line| line.split_once(" = "));
        let pairs = pairs.filter(|(key, value)| *key != "iface.iscsi_ifacename" && *value != "<empty>");
        Ok(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    };
    let mut settings = show(original)?;
    let record = ["-m", "iface", "-I", copy];
    run("creation of the iface", &record, &["-o", "new"], &[EXISTS])?;
    let present = show(copy)?;
    settings.retain(|setting| !present.contains(setting));
    settings.extend(initiator.map(|name| ("iface.initiatorname".to_owned(), name.to_owned())));
    update(&record, &settings)
}

/// Deletes an iface record, and with it its node records and their credentials.
pub fn delete_interface(name: &str) -> Result<(), Error> {
    // Without iscsiadm there is no record.
    let Ok(listed) = system_command("iscsiadm").args(["-m", "iface"]).output() else { return Ok(()) };
    if String::from_utf8_lossy(&listed.stdout).lines().any(|line| line.split(' ').next() == Some(name)) {
        run("deletion of the iface", &["-m", "iface", "-I", name], &["-o", "delete"], &[])?;
    }
    Ok(())
}

/// Returns the target's portal group tag. The result is not stored, which would replace or delete others' node records.
pub fn discover(portal: SocketAddr, target: &str, interface: &str, credentials: &Credentials) -> Result<u16, Error> {
    let portal = portal.to_string();
    let record = ["-m", "discoverydb", "-t", "sendtargets", "-p", &portal];
    // All targets at a portal share its discovery record.
    let lock = in_use::lock_of(&portal);
    let _held = lock.lock();
    let known = || run("listing of portals", &["-m", "discoverydb"], &[], &[NO_OBJECTS_FOUND]);
    let is_temporary = !credentials.discovery.is_empty()
        && !known()?.unwrap_or_default().lines().any(|line| is_same_portal(line, &portal));
    if is_temporary {
        run("creation of the discovery record", &record, &["-o", "new"], &[])?;
    }
    let discover = ["-I", interface, "--discover", "-o", "nonpersistent"];
    let found = update(&record, &credentials.discovery)
        .and_then(|()| run("discovery", &record, &discover, &[NO_OBJECTS_FOUND]));
    if is_temporary {
        run("deletion of the discovery record", &record, &["-o", "delete"], &[])?;
    }
    portal_group(&found?.unwrap_or_default(), &portal, target).ok_or_else(|| Error::NoTarget(target.to_owned()))
}

/// The line is `ADDRESS:PORT via sendtargets`, where an IPv6 address may lack its brackets.
fn is_same_portal(line: &str, portal: &str) -> bool {
    line.split(' ').next().is_some_and(|listed| listed.replace(['[', ']'], "") == portal.replace(['[', ']'], ""))
}

/// Each line is `ADDRESS:PORT,GROUP TARGET`. A target behind NAT lists other addresses than the portal's.
fn portal_group(discovered: &str, portal: &str, target: &str) -> Option<u16> {
    let entries = discovered.lines().filter_map(|line| line.split_once(' ')).filter(|(_, name)| *name == target);
    let entries = entries.filter_map(|(address, _)| address.rsplit_once(','));
    entries.min_by_key(|(address, _)| *address != portal)?.1.parse().ok()
}

pub fn log_in(
    portal: SocketAddr,
    group: u16,
    target: &str,
    interface: &str,
    credentials: &Credentials,
) -> Result<(), Error> {
    // Without the group, open-iscsi keeps one record for all ifaces.
    let portal = format!("{portal},{group}");
    let record = ["-m", "node", "-T", target, "-p", &portal, "-I", interface];
    run("creation of the node record", &record, &["-o", "new"], &[])?;
    // After a reboot the disk may belong to another node, and so may the target's other LUNs at any time.
    update(&record, &["node.startup", "node.session.scan"].map(|name| (name.to_owned(), "manual".to_owned())))?;
    update(&record, &credentials.session)?;
    run("login", &record, &["--login"], &[EXISTS]).map(drop)
}

pub fn log_out(session: &str) -> Result<(), Error> {
    run("logout", &["-m", "session", "-r", session], &["--logout"], &[SESSION_NOT_FOUND, NO_OBJECTS_FOUND]).map(drop)
}

#[cfg(test)]
mod tests {
    use base64::{Engine, engine::general_purpose::STANDARD};
    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    #[test]
    fn the_group_is_that_of_the_target_at_the_portal() {
        let discovered = "192.0.2.1:3260,1 iqn.a\n192.0.2.1:3260,2 iqn.ab\n[fd00::1]:3260,3 iqn.ab\n";
        assert_eq!(portal_group(discovered, "[fd00::1]:3260", "iqn.ab"), Some(3));
        assert_eq!(portal_group(discovered, "192.0.2.9:3260", "iqn.ab"), Some(2));
        assert_eq!(portal_group(discovered, "192.0.2.1:3260", "iqn."), None);
    }

    #[test]
    fn a_password_is_one_line_and_appears_in_no_error() {
        let read = |password: &str| {
            let data = json!({"s.auth.username": STANDARD.encode("u"), "s.auth.password": STANDARD.encode(password)});
            let settings = chap_settings(&fixture(json!({"data": data})), "s");
            settings.map_or_else(|error| error.to_string(), |settings| settings[2].1.clone())
        };
        assert_eq!(read("\u{feff}-open\r\n"), "-open");
        assert_eq!(read(""), "the key s.auth.password of the CHAP secret is missing");
        assert_eq!(read("open\nb = c"), "the key s.auth.password of the CHAP secret is not one line of text");
    }
}
