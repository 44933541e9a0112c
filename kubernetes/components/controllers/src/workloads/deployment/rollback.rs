//! Rolls back to the revision that the deprecated annotation names. `kubectl rollout undo` writes the old template
//! itself.

use api_types::{ApiObject, apps::Deployment};

use super::{
    annotations::{self, ROLLBACK_TO},
    rollout::Rollout,
};
use crate::{
    runner::{Event, Plan, Write},
    workloads::template::{equal_ignore_hash, without_hash},
};

const REVISION_NOT_FOUND: &str = "DeploymentRollbackRevisionNotFound";

/// The revision to roll back to. 0 means the previous one.
pub fn requested_revision(deployment: &Deployment) -> Option<i64> {
    deployment.annotation(ROLLBACK_TO)?.parse().ok()
}

pub fn roll_back(rollout: &Rollout, revision: i64) -> Plan {
    let deployment = &*rollout.deployment;
    let name = rollout.deployment.name();
    let revision = if revision == 0 { previous_revision(rollout) } else { Some(revision) };
    let target = rollout.sets.iter().map(|set| &set.object).find(|set| annotations::revision(set) == revision);
    let mut next = deployment.clone();
    let event = match (revision, target) {
        (None, _) => Event::warning(deployment, REVISION_NOT_FOUND, "Unable to find last revision."),
        (_, None) => Event::warning(deployment, REVISION_NOT_FOUND, "Unable to find the revision to rollback to."),
        (_, Some(set)) if equal_ignore_hash(&set.spec.template, &deployment.spec.template) => {
            let message = format!("The rollback revision contains the same template as current deployment \"{name}\"");
            Event::warning(deployment, "DeploymentRollbackTemplateUnchanged", message)
        }
        (Some(revision), Some(set)) => {
            next.spec.template = without_hash(&set.spec.template);
            annotations::restore(&mut next, set);
            let message = format!("Rolled back deployment \"{name}\" to revision {revision}");
            Event::normal(deployment, "DeploymentRollback", message)
        }
    };
    next.metadata.annotations.remove(ROLLBACK_TO);
    Write::update(next).on_success(event).into()
}

/// The second highest revision.
fn previous_revision(rollout: &Rollout) -> Option<i64> {
    let mut revisions: Vec<_> = rollout.sets.iter().filter_map(|set| annotations::revision(&set.object)).collect();
    revisions.sort_unstable();
    revisions.iter().rev().nth(1).copied().filter(|revision| *revision != 0)
}
