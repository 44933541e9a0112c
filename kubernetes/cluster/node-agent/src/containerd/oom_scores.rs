//! containerd gives every sandbox a low OOM score. Where the kernel refuses that, as in an unprivileged LXC container, no
//! pod starts unless containerd has [`SETTING`]. CRI has no field by which the kubelet could ask for another score.

use std::fs;

use anyhow::ensure;
use tokio::net::UnixStream;

pub const SETTING: &str = "restrict_oom_score_adj";
pub const PROBLEM: &str = "no pod can start: containerd may not lower OOM scores here, as in an unprivileged container";

const SANDBOX_SCORE: i32 = -998;
const CAP_SYS_RESOURCE: u32 = 24;

/// Fails while the runtime has this problem.
pub(crate) async fn check(endpoint: String) -> anyhow::Result<()> {
    kubelet::runtime_settings(&endpoint).await?;
    ensure!(!are_refused(&endpoint).await?, "{PROBLEM}. It needs {SETTING} = true");
    Ok(())
}

/// Whether the runtime that listens at `endpoint` asks for scores that it cannot get.
pub async fn are_refused(endpoint: &str) -> anyhow::Result<bool> {
    if kubelet::inspect::restricts_oom_scores(endpoint).await? != Some(false) {
        return Ok(false);
    }
    let socket = UnixStream::connect(endpoint.trim_start_matches("unix://")).await;
    let process = socket.ok().and_then(|socket| socket.peer_cred().ok()?.pid());
    Ok(process.is_some_and(|process| cannot_be_lowered_by(&process.to_string())))
}

/// `process` is a name in `/proc`. Nothing is assumed of one that cannot be read, as in another PID namespace.
pub fn cannot_be_lowered_by(process: &str) -> bool {
    let read = |file: &str| fs::read_to_string(format!("/proc/{process}/{file}")).unwrap_or_default();
    may_lower(&read("oom_score_adj"), &read("status"), &read("uid_map")) == Some(false)
}

/// A process may pass on its own score. A lower one needs the capability in the machine's own user namespace.
fn may_lower(score: &str, status: &str, uid_map: &str) -> Option<bool> {
    let score: i32 = score.trim().parse().ok()?;
    let capabilities = status.lines().find_map(|line| line.strip_prefix("CapEff:"))?;
    let capabilities = u64::from_str_radix(capabilities.trim(), 16).ok()?;
    // A kernel without user namespaces has no map.
    let is_outermost = uid_map.is_empty() || uid_map.split_whitespace().eq(["0", "0", "4294967295"]);
    Some(score <= SANDBOX_SCORE || is_outermost && capabilities & (1 << CAP_SYS_RESOURCE) != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_low_score_or_the_machines_capability_is_needed() {
        let all = "Name:\tcontainerd\nCapEff:\t000001ffffffffff\n";
        let confined = "CapEff:\t000001fffeffffff\n";
        let machine = "         0          0 4294967295\n";
        let container = "         0     100000      65536\n";
        assert_eq!(may_lower("0\n", all, machine), Some(true));
        assert_eq!(may_lower("0\n", confined, machine), Some(false));
        assert_eq!(may_lower("0\n", all, container), Some(false));
        assert_eq!(may_lower("-999\n", all, container), Some(true));
        assert_eq!(may_lower("", "", ""), None);
    }
}
