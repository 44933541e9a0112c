//! Which findings are problems, and which are only hints.

use crate::{Finding, claim, pod, traffic::service::SCALED_TO_ZERO, workloads::ROLLING_OUT};

/// These say why an object does nothing, but somebody has chosen that, so they are hints.
pub const IDLE: [&str; 4] = ["NoNodes", "NodeCordoned", "Suspended", claim::WAITING_FOR_POD];
/// People choose these states, or tools leave them behind, so only a question about the object reports them.
pub const CHOSEN: [&str; 5] = ["ClaimWaitsForPod", "MissingSubject", "NoNodes", "Suspended", "VolumeReleased"];
/// These answer a question about the object, but a healthy cluster has them too. Here they are hints.
pub const ORDINARY: [&str; 7] =
    ["BudgetBlocks", "MissingRole", "NodeCordoned", ROLLING_OUT, "RunsSkipped", SCALED_TO_ZERO, pod::STARTING];

/// Whether a survey counts the finding as a problem.
pub fn is_fault(finding: &Finding) -> bool {
    !ORDINARY.contains(&finding.reason) && !CHOSEN.contains(&finding.reason)
}
