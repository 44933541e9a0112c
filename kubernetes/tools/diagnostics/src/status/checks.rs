//! Collects what the checks find, in two forms.
//!
//! A *finding* is for the screen, and may sum up many nodes or claims. A *problem* is about one of them, and has an
//! identity that stays while its message changes and whichever server looks. With the list of the checks that have run
//! to their end, a later look can tell a problem that is over from one that could not be seen.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::findings::{Finding, some_of};

/// Who can run a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Each server, about itself.
    Server,
    /// Any server, with the same result.
    Cluster,
}

/// The names are stored with the notifications that were sent, so they must stay.
#[derive(Clone, Copy)]
pub(super) struct Check(&'static str, Scope);

impl Check {
    pub const CERTIFICATES: Self = Self("certificates", Scope::Server);
    pub const DATA_DISK: Self = Self("data-disk", Scope::Server);
    pub const DNS: Self = Self("dns", Scope::Server);
    pub const QUORUM: Self = Self("quorum", Scope::Server);
    pub const REFUSALS: Self = Self("refusals", Scope::Server);
    pub const REGISTRATION: Self = Self("registration", Scope::Server);

    pub const CLAIM_SPACE: Self = Self("claim-space", Scope::Cluster);
    pub const DISK_SPACE: Self = Self("disk-space", Scope::Cluster);
    pub const EVENTS: Self = Self("events", Scope::Cluster);
    pub const NODES: Self = Self("nodes", Scope::Cluster);
    pub const NODE_CONDITIONS: Self = Self("node-conditions", Scope::Cluster);
    pub const POD_NETWORK: Self = Self("pod-network", Scope::Cluster);
    pub const SERVERS: Self = Self("servers", Scope::Cluster);
    pub const SITE_CERTIFICATES: Self = Self("site-certificates", Scope::Cluster);
    pub const STALLS: Self = Self("stalls", Scope::Cluster);
    pub const STORE: Self = Self("store", Scope::Cluster);
    pub const SURVEY: Self = Self("survey", Scope::Cluster);
}

#[cfg(feature = "embedded-store")]
impl Check {
    pub const BACKUP_PAUSE: Self = Self("backup-pause", Scope::Server);

    pub const BACKUPS: Self = Self("backups", Scope::Cluster);
    pub const BACKUP_TARGET: Self = Self("backup-target", Scope::Cluster);
    pub const VOLUMES: Self = Self("volumes", Scope::Cluster);
    pub const VOLUME_BACKUPS: Self = Self("volume-backups", Scope::Cluster);
    pub const VOLUME_NODES: Self = Self("volume-nodes", Scope::Cluster);
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProblemId {
    pub check: String,
    /// The node, server, claim or Secret. It is empty if the check has only one subject.
    pub subject: String,
    /// Tells apart the problems of one subject.
    pub kind: String,
}

/// The outcome of the checks of one [`Scope`]. Its texts may leave the cluster, so they quote no file and no object.
#[derive(Debug, Default)]
pub struct Observation {
    pub problems: BTreeMap<ProblemId, Finding>,
    /// The checks that have run to their end, each with the subjects that it could not examine.
    pub completed: BTreeMap<&'static str, BTreeSet<String>>,
}

impl Observation {
    /// Whether the problem would have been found if it existed.
    pub fn has_examined(&self, id: &ProblemId) -> bool {
        self.completed.get(id.check.as_str()).is_some_and(|unknown| !unknown.contains(&id.subject))
    }
}

/// One entry of a finding that is a list.
pub(super) struct Entry {
    pub subject: String,
    pub kind: &'static str,
    pub text: String,
}

#[derive(Default)]
pub(super) struct Checks {
    /// `None` for all checks.
    scope: Option<Scope>,
    pub findings: Vec<Finding>,
    /// Findings without an effect on the result: those that a tenant can cause, and advice for a default cluster.
    pub notes: Vec<Finding>,
    pub observation: Observation,
}

impl Checks {
    pub fn of(scope: Scope) -> Self {
        Self { scope: Some(scope), ..Self::default() }
    }

    pub fn covers(&self, scope: Scope) -> bool {
        self.scope.is_none_or(|own| own == scope)
    }

    /// Adds a finding that is one problem.
    pub fn add(&mut self, check: Check, subject: &str, kind: &str, finding: Finding) {
        self.add_problem(check, subject, kind, finding.clone());
        self.findings.push(finding);
    }

    /// Adds a problem that the screen shows in another form. Of two with one identity, the more severe one counts.
    pub fn add_problem(&mut self, Check(check, scope): Check, subject: &str, kind: &str, finding: Finding) {
        let id = ProblemId { check: check.into(), subject: subject.into(), kind: kind.into() };
        let is_known = self.observation.problems.get(&id).is_some_and(|known| known.severity >= finding.severity);
        if self.covers(scope) && !is_known {
            self.observation.problems.insert(id, finding);
        }
    }

    /// Adds a problem for each entry, and returns the warning that sums them up.
    pub fn add_list(&mut self, check: Check, what: &str, entries: &[Entry], cure: &str) -> Option<Finding> {
        for Entry { subject, kind, text } in entries {
            self.add_problem(check, subject, kind, Finding::warning(format!("{what}: {text}"), cure));
        }
        let texts = Vec::from_iter(entries.iter().map(|entry| &entry.text));
        (!texts.is_empty()).then(|| Finding::warning(format!("{what}: {}", some_of(&texts)), cure))
    }

    /// Says that the check has found all its problems.
    pub fn complete(&mut self, check: Check) {
        self.complete_except(check, [""; 0]);
    }

    pub fn complete_except(&mut self, Check(check, scope): Check, unknown: impl IntoIterator<Item: Into<String>>) {
        if self.covers(scope) {
            self.observation.completed.insert(check, unknown.into_iter().map(Into::into).collect());
        }
    }
}

#[cfg(test)]
impl Checks {
    /// Each problem as `SUBJECT|KIND|MESSAGE`.
    pub fn problems(&self) -> Vec<String> {
        let line = |(id, finding): (&ProblemId, &Finding)| format!("{}|{}|{}", id.subject, id.kind, finding.message);
        self.observation.problems.iter().map(line).collect()
    }

    pub fn has_examined(&self, Check(check, _): Check, subject: &str) -> bool {
        self.observation.has_examined(&ProblemId { check: check.into(), subject: subject.into(), kind: String::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_has_only_its_own_problems_and_each_of_them_once() {
        let mut checks = Checks::of(Scope::Server);
        checks.add(Check::CERTIFICATES, "", "", Finding::warning("soon", ""));
        checks.add(Check::CERTIFICATES, "", "", Finding::error("expired", ""));
        checks.add(Check::CERTIFICATES, "", "", Finding::warning("later", ""));
        checks.add(Check::NODES, "a", "", Finding::warning("down", ""));
        checks.complete(Check::CERTIFICATES);
        checks.complete(Check::NODES);
        assert_eq!(checks.problems(), ["||expired"]);
        assert!(checks.has_examined(Check::CERTIFICATES, ""));
        assert!(!checks.has_examined(Check::NODES, "a"));
    }
}
