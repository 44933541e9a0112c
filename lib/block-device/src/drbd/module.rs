//! The kernel module, and the helper program that it calls.
//!
//! The kernel asks its helper before each resync, and the default, `drbdadm`, fails for a resource without a file in
//! `/etc/drbd.d`. So the helper is `/bin/true`, as with Ganeti. To the question whether a lost peer is fenced, that is no
//! answer, and I/O stays suspended.

use std::{fs, io, path::Path};

use crate::program::{at, require, run, system_command};

const VERSION: &str = "/sys/module/drbd/version";
const HELPER: &str = "/sys/module/drbd/parameters/usermode_helper";
const NO_HELPER: &str = "/bin/true";

pub fn is_loaded() -> bool {
    Path::new(HELPER).exists()
}

fn read(path: &str) -> io::Result<String> {
    Ok(fs::read_to_string(path).map_err(at(Path::new(path)))?.trim().to_owned())
}

fn modprobe(options: &[&str]) -> io::Result<()> {
    let advice = "the kernel module drbd is missing: install the package with your kernel's further modules, such as \
                  linux-modules-extra";
    run(system_command("modprobe").args(options).arg("drbd")).map(drop).map_err(|_| io::Error::other(advice))
}

/// These releases forget the writes to the end of an image after a crash, so that no resync copies them.
fn check_programs(printed: &str) -> io::Result<()> {
    let version = printed.lines().find_map(|line| line.strip_prefix("DRBDADM_VERSION=")).unwrap_or_default();
    if ["9.33.", "9.34.", "9.35.", "9.36.0-rc"].iter().any(|faulty| version.starts_with(faulty)) {
        return Err(io::Error::other(format!(
            "drbd-utils {version} can lose writes after a crash: install 9.36 or later, or one before 9.33"
        )));
    }
    Ok(())
}

/// Fails with advice if this machine cannot have resources. It changes nothing.
pub fn check() -> io::Result<()> {
    let programs = require(&["drbdadm", "drbdsetup", "drbdmeta"], "drbd-utils")
        .and_then(|()| check_programs(&run(system_command("drbdadm").arg("--version"))?));
    if !is_loaded() {
        let causes = Vec::from_iter([programs, modprobe(&["--dry-run"])].into_iter().filter_map(Result::err));
        let causes = Vec::from_iter(causes.iter().map(ToString::to_string));
        return if causes.is_empty() { Ok(()) } else { Err(io::Error::other(causes.join(", and "))) };
    }
    programs?;
    let version = read(VERSION)?;
    if !version.starts_with("8.4.") {
        return Err(io::Error::other(format!("DRBD {version} is loaded, but only the kernel's own 8.4 is supported")));
    }
    if read(HELPER)? != NO_HELPER && !super::list()?.is_empty() {
        return Err(io::Error::other(format!(
            "the machine has other DRBD resources, which may need DRBD's helper program: if they do not, write \
             {NO_HELPER} to {HELPER}"
        )));
    }
    Ok(())
}

/// Loads the module, and turns its helper off.
pub fn load() -> io::Result<()> {
    if !is_loaded() {
        modprobe(&[])?;
    }
    check()?;
    if read(HELPER)? != NO_HELPER {
        fs::write(HELPER, NO_HELPER).map_err(at(Path::new(HELPER)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_releases_that_lose_writes_are_refused() {
        let accepts =
            |version| check_programs(&format!("DRBDADM_VERSION_CODE=0x0\nDRBDADM_VERSION={version}\n")).is_ok();
        assert_eq!(["9.22.0", "9.33.0", "9.35.1", "9.36.0"].map(accepts), [true, false, false, true]);
    }
}
