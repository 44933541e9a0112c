//! The first step of a restore: reads the backups, this machine, the former servers and the backup target.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context as _, anyhow, ensure};
use backup::{
    collection::{Collection, Coverage, Series, each_key},
    stored,
};
use control_plane::membership::{
    identity,
    servers::{self, Server},
    state::State,
    survey,
};
use credentials::encryption::{self, Decryptor};
use lifecycle::{
    disk::Disk,
    lineage::Lineage,
    machine::Owner,
    plan::{Purpose, Succession},
};
use node_agent::machine;
use offline::{
    backup::{BackupError, Time, restore::restore_into},
    import::{Membership, Progress, Target},
};
use proto::etcdserverpb::AlarmMember;
use storage::Store;
use target::{original_target, place::Place, series, source::SourceOptions};
use terminal::progress;
use tokio::{runtime::Handle, task::block_in_place};
use tokio_util::sync::CancellationToken;
use volume_backup::copies::{self, Copies};

use super::{
    Options,
    apply::Staging,
    keys, plan,
    recovery::Recovery,
    volumes::{self, Volumes},
};
use crate::replacement::{self, Reading};

#[derive(Default)]
pub struct Facts {
    pub now_ms: i64,
    /// The id that a trial would get.
    pub new_trial: String,
    /// The id that the cluster's series have.
    pub series_cluster: String,
    pub disk: Disk,
    /// Whether this machine is a server of an unpromoted trial.
    pub is_on_trial: bool,
    /// The URLs of the other servers in this machine's record.
    pub others: Vec<String>,
    /// The URLs of the former servers that are stopped.
    pub stopped: Vec<String>,
    pub backup: Backup,
    pub volumes: Volumes,
    /// For a trial, the places that belong to its original.
    pub original_target: Vec<String>,
    /// For a replacement, all other places.
    pub places: Vec<Reading>,
}

/// What the rebuilt store holds.
#[derive(Default)]
pub struct Backup {
    pub cluster: Option<String>,
    pub lineage: Lineage,
    pub revision: i64,
    pub objects: usize,
    pub nodes: usize,
    /// The URLs of the servers that the cluster had.
    pub servers: Vec<String>,
    pub alarms: Vec<AlarmMember>,
}

#[derive(Debug, thiserror::Error)]
#[error("the keys in the backup are incomplete")]
struct IncompleteKeys;

pub async fn open_backups(options: &Options) -> anyhow::Result<Collection> {
    let mut backups = Collection::open(&options.source, true).await?;
    backups.select_cluster(options.cluster.as_deref().unwrap_or_default())?;
    let is_on_trial = original_target::is_trial(&options.source.data_dir());
    let is_rollback_of_trial = is_on_trial && !options.replace && !options.force;
    // A drill's backups are newer than those of a cluster that was lost before it. They count only if there are no others.
    if options.source.from_server.is_none() && !is_rollback_of_trial && !backups.series.iter().all(is_of_trial) {
        for series in backups.series.extract_if(.., |series| is_of_trial(series)) {
            let name = series::name(&series.dir);
            println!("The backups of a test restore are left out. `--from-server {name}` would restore them.");
        }
    }
    Ok(backups)
}

fn is_of_trial(series: &Series) -> bool {
    series.info.as_ref().is_some_and(|info| info.is_trial)
}

/// Rebuilds the keys and the store in `staging`, and calls `decide` while that store is open. Returns its result, and
/// the time of the restored state.
pub async fn read<T>(
    options: &Options,
    backups: &Collection,
    staging: &Staging,
    stop: &CancellationToken,
    decide: impl FnOnce(Facts, &Store) -> anyhow::Result<T>,
) -> anyhow::Result<(T, Time)> {
    let (series, choice) = backups.choose(options.to).await?;
    // The newest keys read all older Secrets, and running workers have certificates that only they accept.
    let Coverage { series: newest, member, .. } = backups.newest().expect("a backup was chosen");
    backups.check_ran_alone(choice.member.cluster)?;
    backups.check_ran_alone(member.cluster)?;
    let (decryptor, earlier_keys) = keys::unpack(options, backups, newest, &staging.pki()).await?;

    println!("Reading {}", series.place);
    let peer = format!("unix://{}", options.source.data_dir().store_peer_socket().display());
    let target = Target::new(&Membership {
        name: Some("rudder".into()),
        data_dir: Some(staging.store()),
        initial_cluster: Some(format!("rudder={peer}")),
        initial_advertise_peer_urls: Some(peer),
        // It gives the store a new id, so the former members cannot replicate with it.
        initial_cluster_token: Some(format!("{:032x}", rand::random::<u128>())),
        ..Membership::default()
    })?;
    let highest = backups.coverage().map(|covered| covered.span.last.revision).max().unwrap_or_default();
    let bump = first_revision(highest, Time::now()) - choice.base.manifest.revision;
    let progress = Progress::on_terminal(stop.clone());
    let mut decided = None;
    progress::line(&format!("Rebuilding the store from the full backup of revision {}", choice.base.manifest.revision));
    let restored = block_in_place(|| {
        restore_into(&target, &choice, series, options.to, Some(bump), &progress, |store| {
            progress::line("Checking the restored objects");
            progress.wait("checking the restored objects");
            decided = Some(decide(gather(options, backups, series, store, &decryptor)?, store)?);
            Ok(())
        })
    });
    progress.end();
    let restored = restored.map_err(|error: anyhow::Error| {
        let advice = match error.downcast_ref::<BackupError>() {
            Some(BackupError::Damaged { .. }) => backups.other_series(choice.member.cluster, options.to, Some(series)),
            _ if error.is::<IncompleteKeys>() => earlier_keys,
            _ => String::new(),
        };
        anyhow!("{}{advice}", series.explain(&error))
    })?;
    Ok((decided.context("the restored state was not checked")?, restored.time))
}

/// A revision above any that a client has seen. Clients may have seen more than the backups have, and also the revisions
/// of an earlier restore whose backups are lost. The clock covers those: no cluster makes 100 revisions a millisecond.
fn first_revision(highest_backed_up: i64, now: Time) -> i64 {
    (highest_backed_up + 1_000_000_000).max(now.unix_ms * 100)
}

/// `store` is rebuilt from `series`. It blocks.
fn gather(
    options: &Options,
    backups: &Collection,
    series: &Series,
    store: &Store,
    decryptor: &Decryptor,
) -> anyhow::Result<Facts> {
    let runtime = Handle::current();
    let source = &options.source;
    let data_dir = source.data_dir();
    let cluster = backups.series.iter().find_map(|series| Some(series.info.as_ref()?.cluster.clone()));
    let mut facts = Facts {
        now_ms: Time::now().unix_ms,
        new_trial: copies::new_trial(),
        series_cluster: cluster.unwrap_or_default(),
        // A machine whose record is damaged is not known to be the original.
        disk: runtime.block_on(identity::observe(&data_dir)).unwrap_or_default(),
        is_on_trial: original_target::is_trial(&data_dir),
        others: State::read(&data_dir).ok().flatten().unwrap_or_default().others,
        backup: read_store(store, decryptor)?,
        ..Facts::default()
    };
    // A restore in place would end the pause of a clone's backups, and give it the original's.
    if machine::may_be_clone(&data_dir) {
        facts.disk.owner = Owner::Another(vec!["hardware id", "MAC address"]);
    }
    if !options.force {
        let replaced = facts.disk.record().and_then(|record| record.lineage.found_stopped.as_ref());
        let known = facts.backup.servers.iter().chain(&facts.others).chain(replaced.into_iter().flatten());
        facts.stopped = runtime.block_on(survey::find_stopped(known.cloned().collect::<BTreeSet<_>>()));
    }
    // A place may hang, so none is read that this kind of restore does not need.
    let succession = plan::succession(&facts, options)?;
    let cluster = &facts.series_cluster;
    facts.original_target = runtime.block_on(find_original_target(source, cluster, series, &succession))?;
    if succession.purpose == Purpose::Replacement {
        let mut places = Place::all(source)?;
        places.retain(|place| !facts.original_target.contains(&original_target::name(place)));
        facts.places = runtime.block_on(replacement::read(places, &source.storage, cluster, &succession));
    }
    let recovery = Recovery { copies: Copies::of_lineage(source, &facts.backup.lineage)?, goal: options.to };
    facts.volumes = volumes::read(store, decryptor, Some(&recovery))?;
    Ok(facts)
}

fn read_store(store: &Store, decryptor: &Decryptor) -> anyhow::Result<Backup> {
    let mut backup = Backup { revision: store.revision(), alarms: store.alarms(), ..Backup::default() };
    let mut has_cluster = false;
    each_key(store, "/registry/", |key, value| {
        backup.objects += 1;
        backup.nodes += usize::from(key.starts_with(b"/registry/minions/"));
        has_cluster |= key == stored::CLUSTER_KEY.as_bytes();
        // The keys of an administrator's own encryption configuration are not in the backup.
        if value.starts_with(encryption::OWN_PREFIX.as_bytes()) {
            Handle::current().block_on(decryptor.decrypt(key, value)).context(IncompleteKeys)?;
        }
        Ok(())
    })?;
    ensure!(has_cluster, "at that moment this server did not have the cluster yet");
    each_key(store, servers::PREFIX, |_, value| {
        backup.servers.extend(serde_json::from_slice::<Server>(value).map(|server| server.url));
        Ok(())
    })?;
    each_key(store, identity::CLUSTER_KEY, |_, value| {
        backup.cluster = Some(String::from_utf8_lossy(value).into_owned());
        Ok(())
    })?;
    each_key(store, identity::LINEAGE_KEY, |_, value| {
        backup.lineage = serde_json::from_slice(value).context(identity::LINEAGE_KEY)?;
        Ok(())
    })?;
    Ok(backup)
}

/// The places that the restored cluster only reads, because it is a trial.
async fn find_original_target(
    source: &SourceOptions,
    cluster: &str,
    series: &Series,
    succession: &Succession,
) -> anyhow::Result<Vec<String>> {
    match succession.purpose {
        Purpose::Trial => original_target::find(source, cluster).await,
        Purpose::Replacement if succession.is_trial(is_of_trial(series)) => {
            if succession.is_own {
                return original_target::load(&source.data_dir());
            }
            // The place with the replaced trial's series is that trial's own.
            let mut names = original_target::find(source, cluster).await?;
            names.retain(|name| !Path::new(&series.place).starts_with(name));
            Ok(names)
        }
        _ => Ok(Vec::new()),
    }
}
