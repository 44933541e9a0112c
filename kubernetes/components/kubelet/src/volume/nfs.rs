//! nfs volumes, mounted with the node's `mount` command.

use std::{net::Ipv6Addr, process::Command};

use api_types::core::NFSVolumeSource;

use super::{Error, Mounted, Request, directories, mounter, plugin::VolumePlugin};

impl VolumePlugin for NFSVolumeSource {
    fn set_up(&self, request: &Request) -> Result<Mounted, Error> {
        let path = request.directory("nfs")?;
        // The mount table is checked first, because any access to the path would wait for a server that is down.
        if !mounter::is_mounted(&path)? {
            let export = export(&self.server, &self.path)?;
            directories::create(&path, directories::PRIVATE)?;
            let mut options = request.mount_options();
            options.extend(self.read_only.then_some("ro"));
            let mut mount = Command::new("mount");
            mount.args(["-t", "nfs"]);
            if !options.is_empty() {
                mount.args(["-o", &options.join(",")]);
            }
            mounter::run(mount.arg(export).arg(&path))?;
        }
        Ok(Mounted { path, read_only: self.read_only, ..Mounted::default() })
    }
}

/// Returns `server:path` as an argument that `mount` cannot mistake for an option or a local path.
fn export(server: &str, path: &str) -> Result<String, Error> {
    if server.parse::<Ipv6Addr>().is_ok() {
        return Ok(format!("[{server}]:{path}"));
    }
    let allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._[]:%".contains(letter);
    if server.is_empty() || server.starts_with('-') || !server.chars().all(allowed) {
        return Err(Error::InvalidNfsServer(server.to_owned()));
    }
    Ok(format!("{server}:{path}"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_nfs_server_cannot_become_an_option_or_a_local_path() {
        let export = |server: &str| super::export(server, "/a").ok();
        assert_eq!(export("nas.example").unwrap(), "nas.example:/a");
        assert_eq!(export("fd00::1").unwrap(), "[fd00::1]:/a");
        assert_eq!(export("[fd00::1]").unwrap(), "[fd00::1]:/a");
        for server in ["", "-obind", "--source=x", "/dev/sda", "a b"] {
            assert_eq!(export(server), None, "{server}");
        }
    }
}
