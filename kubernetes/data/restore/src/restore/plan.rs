//! The second step of a restore: decides from the facts and the flags what it does. Nothing here reads anything.

use std::collections::BTreeSet;

use client::Keys;
use control_plane::membership::{
    identity::{LINEAGE_KEY, PROMOTED_KEY},
    servers, token,
};
use lifecycle::{
    Refusal,
    lineage::Lineage,
    plan::{self, Intent, Purpose, Succession},
};
use local_volume::state::Grace;
use offline::backup::{Time, catalog::Goal};
use proto::{
    command::command::Op,
    etcdserverpb::{AlarmMember, AlarmRequest, DeleteRangeRequest, PutRequest, alarm_request::AlarmAction},
};

use super::{
    Options,
    facts::{Backup, Facts},
    recovery::{self, Finding},
    volumes::Report,
};
use crate::replacement::Replacement;

/// Key prefixes that are deleted.
const DELETED: [&str; 7] = [
    // A token may have been revoked since, and a request would turn it into a certificate.
    token::PREFIX,
    "/registry/secrets/kube-system/bootstrap-token-",
    "/registry/certificatesigningrequests/",
    // The former servers, and what they held.
    servers::PREFIX,
    "/registry/masterleases/",
    "/rudder/virtual-ip/holder/",
    // The new server publishes its keys, which are newer than the state.
    "/rudder/keys/",
];
/// The Leases in `kube-system` that are deleted, so that the new server need not wait for their holders.
const LEADER_LEASES: [&str; 4] =
    ["kube-controller-manager", "kube-scheduler", "rudder-controllers", "rudder-notifications"];

pub struct Plan {
    pub backup: Backup,
    /// The id that the cluster's series have.
    pub series_cluster: String,
    /// Whether it is a trial or a replacement, and where that is stated.
    pub replacement: Replacement,
    /// For a trial, the places that it only reads.
    pub original_target: Vec<String>,
    /// The URLs of the servers that must not be serving.
    pub former_servers: BTreeSet<String>,
    /// The changes to the rebuilt store.
    pub writes: Vec<Op>,
    /// Whether each claim that may need a copy has one. A dry run fails if not.
    pub has_all_data: bool,
    volumes: Report,
    grace: Grace,
    /// The other servers of this machine's cluster that were not found stopped, and that may go on.
    spared: Vec<String>,
}

pub fn make(facts: Facts, options: &Options) -> anyhow::Result<Plan> {
    let succession = succession(&facts, options)?;
    let mut replacement = Replacement::plan(succession, facts.places, facts.now_ms)?;
    if replacement.succession.purpose == Purpose::Replacement {
        replacement.succession.lineage.epoch = replacement.epoch;
    }
    let Succession { lineage, is_own, .. } = &replacement.succession;

    let grace = options.wait_for_nodes.unwrap_or(Grace::UntilDeleted);
    let (mut writes, volumes) = facts.volumes.protect(Some((lineage, grace)))?;
    writes.extend(store_writes(&replacement.succession, &facts.backup.alarms)?);
    // A rollback on one of the cluster's own servers keeps the volumes, so it needs no copies.
    let needs_copies = !is_own;
    // A server's own backup directory has no backups of volumes.
    let checks_copies = needs_copies || options.source.from.is_empty();
    let is_at_risk = |claim: &Finding| (checks_copies && claim.has_problem) || (needs_copies && claim.is_uncopied);

    Ok(Plan {
        // Servers that joined after that moment are not in the restored state.
        former_servers: facts.backup.servers.iter().chain(&facts.others).cloned().collect(),
        spared: facts.others.into_iter().filter(|url| !lineage.has_found_stopped(url)).collect(),
        has_all_data: !volumes.copies.iter().any(is_at_risk),
        backup: facts.backup,
        series_cluster: facts.series_cluster,
        original_target: facts.original_target,
        replacement,
        writes,
        volumes,
        grace,
    })
}

/// Whether it is a trial or a replacement. That depends on no fact about the target or the volumes.
pub fn succession(facts: &Facts, options: &Options) -> Result<Succession, Refusal> {
    let Backup { cluster, lineage, .. } = &facts.backup;
    let intent = Intent { replaces: options.replace, is_forced: options.force };
    let trial = facts.new_trial.clone();
    let mut succession = plan::succession(&facts.disk, intent, (cluster.as_deref(), lineage), trial, &facts.stopped)?;
    // The directories of an unpromoted trial count only for its own rollback.
    let is_rollback = options.to != Goal::Newest && (succession.is_own || !facts.is_on_trial);
    let rolled_back = facts.disk.record().filter(|_| is_rollback).map(|record| record.lineage.restores.as_slice());
    succession.lineage.restores = plan::restore_ids(&lineage.restores, rolled_back, facts.now_ms);
    Ok(succession)
}

/// Removes what belongs to the former servers or must not come back, and stores the lineage.
fn store_writes(succession: &Succession, alarms: &[AlarmMember]) -> anyhow::Result<Vec<Op>> {
    let leases = LEADER_LEASES.map(|name| Keys::one(format!("/registry/leases/kube-system/{name}")));
    let deletes = DELETED.map(Keys::prefix).into_iter().chain(leases).map(|keys| {
        let key = keys.key().clone();
        let range_end = keys.range_end().clone();
        Op::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
    });
    // An alarm of a former member would keep the store read-only.
    let disarms = alarms.iter().map(|&AlarmMember { member_id, alarm }| {
        Op::Alarm(AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm })
    });
    let put = |key: &'static str, value: Vec<u8>| {
        Op::Put(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() })
    };
    let mut puts = vec![put(LINEAGE_KEY, serde_json::to_vec(&succession.lineage)?)];
    let promoted = succession.lineage.branch().filter(|_| succession.is_promoted);
    puts.extend(promoted.map(|trial| put(PROMOTED_KEY, trial.into())));
    Ok(disarms.chain(deletes).chain(puts).collect())
}

impl Plan {
    /// `moment` is the time of the restored state.
    pub fn print(&self, moment: Time) {
        let Backup { revision, objects, nodes, .. } = self.backup;
        println!(
            "The backup holds the cluster as of {moment} (revision {revision}): {objects} objects, {nodes} nodes."
        );
        self.volumes.print();
        recovery::print(&self.volumes.copies, self.grace, moment);
        println!("{}{}", self.replacement.warnings, self.describe());
    }

    fn describe(&self) -> String {
        let name = |lineage: &Lineage| {
            lineage.branch().map_or_else(|| "the original cluster".to_owned(), |id| format!("the test restore {id}"))
        };
        let replaced = name(&self.replacement.succession.lineage);
        match self.replacement.succession.purpose {
            Purpose::InPlace => "This restore REPLACES the cluster of this machine, which is its only server.".into(),
            Purpose::Replacement | Purpose::Promotion => {
                format!("This restore REPLACES {replaced}.{}", self.describe_former_servers())
            }
            Purpose::Trial => format!(
                "This is a TEST RESTORE: it does not stop {}, and only reads its backups.\n\
                 If that cluster is lost or given up, restore with --replace instead: its servers then cannot come back \
                 as a second cluster, and its backups are continued and expire.",
                name(&self.backup.lineage)
            ),
        }
    }

    fn describe_former_servers(&self) -> String {
        let told = if !self.replacement.places.is_empty() {
            self.replacement.describe_places()
        } else if self.replacement.succession.is_own {
            String::new()
        } else if !self.original_target.is_empty() {
            " Its servers are not told, since a test restore writes nothing to its original's target.".into()
        } else {
            " Without --backup-s3 or --backup-dir its servers are not told.".into()
        };
        if !self.replacement.succession.is_own {
            told
        } else if self.spared.is_empty() {
            format!("{told} Its other servers stop for good when they reach this one.")
        } else {
            format!(
                "{told}\nThese servers still run or cannot be reached: {}. If they keep a majority, they may go on as a \
                 second cluster. With --replace and --force they stop for good when they reach this one.",
                self.spared.join(", ")
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;
    use clap::{Args as _, Command, FromArgMatches as _};
    use lifecycle::{
        disk::{Record, Role},
        plan::Stated,
    };
    use target::place::Place;

    use super::*;

    /// Plans a restore at the time 100, on a server with one peer or on a new machine.
    fn plan(flags: &str, is_server: bool, stated: anyhow::Result<Vec<Stated>>) -> anyhow::Result<Plan> {
        let arguments = std::iter::once("restore").chain(flags.split_whitespace());
        let options = Options::from_arg_matches(&Options::augment_args(Command::new("")).get_matches_from(arguments))?;
        let places = vec![(Place::Directory("/backups".into()), stated)];
        let mut facts = Facts { now_ms: 100, places, ..Facts::default() };
        facts.backup.cluster = Some("ours".into());
        if is_server {
            facts.disk.role =
                Role::Server(Record { cluster: Some("ours".into()), has_others: true, ..Record::default() });
            facts.others = vec!["peer".into()];
        }
        make(facts, &options)
    }

    #[test]
    fn the_machine_and_the_flags_decide_between_a_trial_and_a_replacement() {
        for (flags, is_server, said) in [
            ("", false, "is a TEST RESTORE"),
            ("--force", true, "is a TEST RESTORE"),
            ("--replace", false, "where that is recorded: /backups."),
            ("", true, "still run or cannot be reached: peer."),
            ("--replace --force", true, "Its other servers stop for good"),
        ] {
            let text = plan(flags, is_server, Ok(Vec::new())).unwrap().describe();
            assert!(text.contains(said), "{flags}: {text}");
        }
    }

    #[test]
    fn a_replacement_stores_an_epoch_above_the_clock_and_the_earlier_statements() {
        for (earlier, epoch) in [(5, 100), (500, 501)] {
            let stated = vec![Stated { branch: None, epoch: earlier, trial: None }];
            let writes = plan("--replace", false, Ok(stated)).unwrap().writes;
            let Some(Op::Put(put)) = writes.last() else { panic!("the lineage is not stored") };
            assert_eq!(serde_json::from_slice::<Lineage>(&put.value).unwrap().epoch, epoch);
        }
    }

    #[test]
    fn only_a_server_of_the_cluster_replaces_it_without_a_place() {
        assert!(plan("--replace", false, Err(anyhow!("away"))).is_err());
        let replacement = plan("--replace", true, Err(anyhow!("away"))).unwrap().replacement;
        assert!(replacement.places.is_empty());
        assert!(replacement.warnings.contains("WARNING: away"));
    }
}
