//! Checks that this process may do a command's work.

use anyhow::ensure;

pub fn root() -> anyhow::Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "this command needs root: run it with sudo");
    Ok(())
}

/// Like kube-proxy, the proxy also runs as another user that has the capability `NET_ADMIN`.
pub fn network_admin() -> anyhow::Result<()> {
    const NET_ADMIN: u64 = 1 << 12;
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    if effective.is_some_and(|capabilities| capabilities & NET_ADMIN != 0) { Ok(()) } else { root() }
}
