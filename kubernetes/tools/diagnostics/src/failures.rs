//! What the parts of a node keep retrying, as findings of `rudder status` and `rudder doctor`.

use kubelet::inspect::CLAIM_DISK_PART;
use node_agent::node::failures;

use crate::findings::Finding;

const CURE: &str = "remove that cause; rudder keeps trying. `rudder doctor` and `journalctl -u rudder` may say more";

/// The findings of the `rudder` that runs on this machine. Short disks are left to [`crate::full_disks`].
pub fn of_this_machine() -> Vec<Finding> {
    match failures::of_this_machine() {
        Ok(lines) => {
            let lines = lines.into_iter().filter(|line| !line.starts_with(CLAIM_DISK_PART));
            lines.map(|line| Finding::error(line, CURE)).collect()
        }
        Err(error) => vec![Finding::warning(format!("failing parts are not known: {error}"), "delete that file")],
    }
}
