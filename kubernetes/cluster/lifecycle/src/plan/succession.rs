//! What a restored cluster is to its original, and whether a replacement may stop that.

use std::collections::BTreeSet;

use crate::{
    disk::{Disk, Record, Stage},
    lineage::Lineage,
    machine::Owner,
    refusal::{Cure, Refusal},
};

/// What a restored cluster is to the one whose backup it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// It neither stops that cluster nor changes its files.
    Trial,
    /// It states in the backup target that that cluster is replaced, and takes over its files.
    Replacement,
    /// This machine is that cluster's only server, so there is no other to stop.
    InPlace,
    /// A replacement that has run as a trial. It keeps its branch, so it is stated in those that it descends from.
    Promotion,
}

/// What the command line of a restore asks for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Intent {
    pub replaces: bool,
    pub is_forced: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Succession {
    pub purpose: Purpose,
    /// The restored cluster's. The caller raises a replacement's epoch above those that the target has.
    pub lineage: Lineage,
    /// Whether this machine is a server of the cluster that it replaces. The others then know its address, and learn
    /// of the replacement without the target.
    pub is_own: bool,
    /// Whether that cluster is a promoted trial. It stays one, also if the backup is from before the promotion.
    pub is_promoted: bool,
    /// Whether it may stop a cluster that still runs.
    pub is_forced: bool,
}

impl Succession {
    /// Whether the restored cluster is an unpromoted trial. Nothing in the original's target shows whether such a one
    /// runs, so its replacement is not stated there.
    pub fn is_trial(&self, is_backup_of_trial: bool) -> bool {
        match self.purpose {
            Purpose::Trial => true,
            Purpose::Promotion => false,
            _ if self.is_own => self.lineage.branch().is_some() && !self.is_promoted,
            Purpose::Replacement | Purpose::InPlace => is_backup_of_trial,
        }
    }

    /// The branches of the clusters whose place it takes.
    pub fn predecessors(&self) -> Vec<Option<&str>> {
        match self.purpose {
            Purpose::Trial | Purpose::InPlace => Vec::new(),
            Purpose::Replacement => vec![self.lineage.branch()],
            Purpose::Promotion => self.lineage.inherited().collect(),
        }
    }
}

/// The [`Lineage::restores`] of the restore `id`. `rolled_back` is the cluster of this machine, if the command has named
/// a moment: its volumes keep their data, also those that it has restored after that moment.
pub fn restore_ids(backup: &[i64], rolled_back: Option<&[i64]>, id: i64) -> Vec<i64> {
    let later = rolled_back.into_iter().flatten().filter(|own| !backup.contains(own));
    backup.iter().chain(later).copied().chain([id]).collect()
}

/// Decides what a restore of this `cluster` and `lineage` is. `trial` is a new id. `stopped` has the URLs of those
/// servers of the backup and of this machine's record that are stopped.
pub fn succession(
    disk: &Disk,
    Intent { replaces, is_forced }: Intent,
    (cluster, lineage): (Option<&str>, &Lineage),
    trial: String,
    stopped: &[String],
) -> Result<Succession, Refusal> {
    let own = own_record(disk, cluster);
    let is_own_past = |record: &&Record| record.lineage.trials.starts_with(&lineage.trials);
    if !is_forced && own.is_some_and(|record| record.has_others && !is_own_past(&record)) {
        let cause =
            "this backup is of a test restore, which would run beside the other servers of this machine's cluster";
        return Err(Refusal::new(cause, &[Cure::ChooseOwnBackups, Cure::Force]));
    }
    let replacement = |replaced: &Lineage| {
        let known = disk.record().map_or(0, |record| record.lineage.epoch).max(lineage.epoch);
        let found_stopped = (!is_forced).then(|| stopped.to_vec());
        let member = own.filter(|record| record.lineage.trials == replaced.trials);
        Succession {
            purpose: Purpose::Replacement,
            lineage: Lineage { trials: replaced.trials.clone(), epoch: known + 1, found_stopped, ..Lineage::default() },
            is_own: member.is_some(),
            is_promoted: member.is_some_and(|record| record.is_promoted),
            is_forced,
        }
    };
    if replaces {
        return Ok(replacement(lineage));
    }
    Ok(match own.filter(is_own_past).filter(|_| !is_forced) {
        Some(record) if record.has_others => replacement(&record.lineage),
        // It keeps its epoch: a moment before its own succession must not stop it, nor may it undo its replacement.
        Some(record) => Succession {
            purpose: Purpose::InPlace,
            lineage: record.lineage.clone(),
            is_own: true,
            is_promoted: record.is_promoted,
            is_forced,
        },
        None => {
            let trials = [&lineage.trials[..], &[trial]].concat();
            let lineage = Lineage { trials, found_stopped: Some(Vec::new()), ..Lineage::default() };
            Succession { purpose: Purpose::Trial, lineage, is_own: false, is_promoted: false, is_forced }
        }
    })
}

/// `rudder backup promote`. As with a restore, only a forced one stops servers that may have been serving.
pub fn promotion(trial: &Lineage, is_forced: bool) -> Succession {
    let lineage = Lineage { found_stopped: trial.found_stopped.clone().filter(|_| !is_forced), ..trial.clone() };
    Succession { purpose: Purpose::Promotion, lineage, is_own: false, is_promoted: true, is_forced }
}

/// The record, if this machine is a server of `cluster` or of one of its trials.
fn own_record<'a>(disk: &'a Disk, cluster: Option<&str>) -> Option<&'a Record> {
    disk.record().filter(|record| {
        let is_same = cluster.is_some() && record.cluster.as_deref() == cluster;
        is_same && !matches!(record.stage, Stage::Removed(_)) && disk.owner == Owner::ThisMachine
    })
}

/// What a command has seen in a directory or bucket in which it would state a replacement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Activity {
    Quiet,
    /// A server has added to this series meanwhile.
    Grows(String),
    /// With the error.
    Unreadable(String),
}

/// Decides whether a replacement is stated in a place. If not, the command goes on without that place.
pub fn replace(succession: &Succession, activity: &Activity) -> Result<bool, Refusal> {
    let force = match succession.purpose {
        Purpose::Promotion => Cure::ForcePromotion,
        // A trial may be rolled back from the original's backups, and --replace would then stop the original.
        _ if succession.is_own && succession.lineage.branch().is_some() => Cure::Force,
        _ => Cure::ForceReplacement,
    };
    match activity {
        Activity::Grows(series) if !succession.is_forced => {
            let cause = format!("the cluster still runs on a server that adds to {series}");
            Err(Refusal::new(cause, &[Cure::StopOthers, force]))
        }
        Activity::Unreadable(_) if succession.is_own => Ok(false),
        Activity::Unreadable(error) => Err(Refusal::new(error, &[])),
        Activity::Quiet | Activity::Grows(_) => Ok(true),
    }
}

/// The statement of an earlier replacement in one branch of a place.
#[derive(Debug, Clone)]
pub struct Stated {
    pub branch: Option<String>,
    pub epoch: i64,
    /// The trial that was promoted over that branch.
    pub trial: Option<String>,
}

/// The branches in which a replacement is stated: its predecessors', and those of the trials that were promoted over
/// them. Those trials come first, because the new statement overwrites the one that names them.
pub fn replaced_branches<'a>(succession: &'a Succession, stated: &'a [Stated]) -> Vec<Option<&'a str>> {
    let own = succession.lineage.branch();
    let mut branches = succession.predecessors();
    let earlier = stated.iter().filter(|earlier| branches.contains(&earlier.branch.as_deref()));
    let mut promoted: BTreeSet<_> = earlier.map(|earlier| earlier.trial.as_deref()).collect();
    promoted.retain(|trial| trial.is_some() && *trial != own);
    // An unpromoted trial writes nothing to the target. Nothing shows whether it runs, so only force stops it.
    let is_seen = |branch: Option<&str>| {
        branch.is_none() || branch == own || stated.iter().any(|earlier| earlier.branch.as_deref() == branch)
    };
    branches.retain(|branch| !promoted.contains(branch) && (succession.is_forced || is_seen(*branch)));
    promoted.into_iter().chain(branches).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rollback_of_a_trial_is_not_told_to_replace_the_original() {
        let refusal = |trials: Vec<String>| {
            let lineage = Lineage { trials, ..Lineage::default() };
            let plan = Succession {
                purpose: Purpose::Replacement,
                lineage,
                is_own: true,
                is_promoted: false,
                is_forced: false,
            };
            replace(&plan, &Activity::Grows("series".into())).unwrap_err().to_string()
        };
        assert!(refusal(Vec::new()).contains("--replace"));
        assert!(!refusal(vec!["trial".into()]).contains("--replace"));
    }
}
