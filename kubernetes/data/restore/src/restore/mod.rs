//! `rudder restore`: builds a store and a `pki` directory from the backups, checks them, and only then puts them in place
//! of the present ones, which are set aside. [`state`] is what it checks and changes in the restored state.

mod recovery;
mod rotation;
mod state;
mod succession;
mod volumes;

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use backup::{
    cluster_target,
    collection::{Collection, Coverage, Series},
    scratch::{self, Scratch},
};
use clap::Args;
use cluster_config::data_dir::DataDir;
use control_plane::membership::{self, state::State, survey};
use credentials::{certificates, encryption::Decryptor, key_files};
use host::files;
use lifecycle::plan::{self, Intent, Purpose};
use local_volume::state::Grace;
use offline::{
    backup::{
        BackupError, Time,
        catalog::Goal,
        restore::{Restored, restore_into},
    },
    import::{Membership, Progress, Target},
};
use target::{
    keys::{self, Keys},
    moment, original_target, series,
    source::SourceOptions,
};
use terminal::{confirm, progress};
use tokio::task::block_in_place;
use tokio_util::sync::CancellationToken;
use volume_backup::copies::Copies;

pub(crate) use self::state::protect_volumes;
use self::{
    recovery::{Finding, Recovery},
    state::Summary,
    succession::{Request, Succession},
};
use crate::activity;

/// The name prefix of a directory with the store and the keys that a restore has replaced.
const SET_ASIDE: &str = "before-restore-";

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct Options {
    /// The moment to go back to: '10 minutes ago', 2026-11-21T18:00:00Z, or a revision.
    #[arg(long, value_name = "MOMENT", default_value = "newest", value_parser = moment::parse)]
    to: Goal,

    /// The cluster's id or the beginning of it, if there are backups of several.
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,

    /// The name or the path of a keys-TIME.json of the backups, to use instead of the newest.
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,

    /// How long after the start a node may stay silent before its volumes get their copies on another, or 'forever'.
    /// [default: until its Node is deleted]
    #[arg(long, value_name = "DURATION", value_parser = recovery::parse_grace)]
    wait_for_nodes: Option<Grace>,

    /// Does all the checks, and changes nothing.
    #[arg(long)]
    dry_run: bool,

    /// Replaces the original cluster: its servers stop for good, and its backups are continued. Without it, a restore
    /// anywhere but on one of the cluster's servers is a trial, which leaves the original and its backups alone.
    #[arg(long)]
    replace: bool,

    /// Restores although the cluster still runs on other servers. Without --replace, the restore is a trial.
    #[arg(long)]
    force: bool,

    /// Does not ask for confirmation.
    #[arg(long, short)]
    yes: bool,

    #[command(flatten)]
    source: SourceOptions,

    #[command(flatten)]
    activity: activity::Options,
}

pub(crate) fn set_aside(data_dir: &DataDir) -> Vec<PathBuf> {
    let entries = [data_dir.path(), &data_dir.store()].map(|dir| series::entries(dir).unwrap_or_default());
    let is_time = |rest: &str| rest.get(8..9) == Some("T") && rest.ends_with('Z');
    let is_set_aside = |path: &PathBuf| series::name(path).strip_prefix(SET_ASIDE).is_some_and(is_time);
    entries.into_iter().flatten().filter(is_set_aside).collect()
}

pub async fn run(options: &Options, stop: &CancellationToken) -> anyhow::Result<()> {
    let data_dir = options.source.data_dir();
    ensure!(!data_dir.is_worker(), "this machine is a worker: take it out with `rudder reset` first");
    data_dir.check_is_free()?;
    let options = &Options { source: options.source.or_recorded()?, ..options.clone() };
    let mut backups = Collection::open(&options.source, true).await?;
    backups.select_cluster(options.cluster.as_deref().unwrap_or_default())?;
    let is_rollback_of_trial = original_target::is_trial(&data_dir) && !options.replace && !options.force;
    if options.source.from_server.is_none() && !is_rollback_of_trial {
        leave_out_trials(&mut backups);
    }
    let cluster = backups.series.iter().find_map(|series| Some(series.info.as_ref()?.cluster.clone()));
    let intent = Intent { replaces: options.replace, is_forced: options.force };
    let series_cluster = cluster.unwrap_or_default();
    let request = Request::new(&options.source, intent, series_cluster.clone()).await;
    // A dry run may go on beside the server.
    let _lock = (!options.dry_run).then(|| data_dir.lock()).transpose()?;
    // Each is built on the file system that it will be on.
    let new_keys = Scratch::new(data_dir.path())?;
    let new_store = Scratch::new(&data_dir.store())?;
    let pki = new_keys.join("pki");
    let store = new_store.join("store");
    let built = build(options, &backups, &request, &pki, &store, stop).await;
    let (restored, Prepared { summary, recovery, mut succession }) =
        built.map_err(|error| anyhow!("{error:#}\nNothing was changed."))?;
    println!(
        "The backup holds the cluster as of {} (revision {}): {} objects, {} nodes.",
        restored.time, summary.revision, summary.objects, summary.nodes
    );
    summary.volumes.print();
    recovery.print(&summary.volumes.copies, restored.time);
    println!("{}", succession.describe());
    if options.dry_run {
        // A rollback on one of the cluster's own servers keeps the volumes, so it needs no copies.
        let needs_copies = !succession.plan.is_own;
        // A server's own backup directory has no backups of volumes.
        let checks_copies = needs_copies || options.source.from.is_empty();
        let is_at_risk =
            |finding: &Finding| (checks_copies && finding.has_problem) || (needs_copies && finding.is_uncopied);
        ensure!(
            !summary.volumes.copies.iter().any(is_at_risk),
            "the objects can be restored, but not the data of every claim: see the warnings above\nNothing was changed."
        );
        println!("It can be restored. Nothing was changed.");
        return Ok(());
    }
    // Servers that joined after that moment are not in the restored state.
    let others = State::read(&data_dir).ok().flatten().unwrap_or_default().others;
    let servers: BTreeSet<String> = summary.servers.into_iter().chain(others).collect();
    let checked = survey::check_restore(&data_dir, servers, fs::read(pki.join("ca.crt"))?, options.force).await;
    checked.map_err(|error| anyhow!("{error:#}\nNothing was changed."))?;
    let checked = request.check_activity(&mut succession, &options.activity, stop).await;
    checked.map_err(|error| anyhow!("{error:#}\nNothing was changed."))?;
    if !options.yes {
        let consequences = "The cluster goes back to that moment: pods that were created later are stopped.\n\
                            Volumes that still have their data keep it as it is.";
        confirm::ask(consequences, stop).await?;
    }
    let original_target = match succession.plan.purpose {
        Purpose::Trial => original_target::find(&options.source, &series_cluster).await?,
        Purpose::Replacement | Purpose::InPlace => succession.original_target.clone(),
    };
    for dir in install(&data_dir, &pki, &store, &succession, &original_target)? {
        println!("What was here before is in {}.", dir.display());
    }
    request.record(&succession).await?;
    if succession.plan.purpose == Purpose::Trial || original_target::is_trial(&data_dir) {
        println!(
            "The trial is restored, with this machine as its only server.\n\
             Start it: `systemctl enable --now rudder`, or `rudder` with your flags. Its pods can reach what the\n\
             original's reach, so keep it on a separate network while the original is in use.\n\
             It writes no backups to the original's target, and does not call the original's workers. If it is to stay\n\
             in the original's place, run `rudder backup promote` after the start."
        );
        return Ok(());
    }
    println!(
        "The cluster is restored, with this machine as its only server.\n\
         1. Start it: `systemctl enable --now rudder`, or `rudder` with your flags. Running workers follow.\n\
         2. Keep rudder off on the former servers: they could go on as a second cluster. On each run `rudder reset`, then\n   \
         the command that `rudder token --control-plane` prints here.\n\
         3. Delete the Nodes of machines that are gone for good, and no others: `kubectl delete node NAME`."
    );
    Ok(())
}

/// A drill's backups are newer than those of a cluster that was lost before it. They count only if there are no others.
fn leave_out_trials(backups: &mut Collection) {
    let is_of_trial = |series: &Series| series.info.as_ref().is_some_and(|info| info.is_trial);
    if backups.series.iter().all(is_of_trial) {
        return;
    }
    for series in backups.series.extract_if(.., |series| is_of_trial(series)) {
        let name = series::name(&series.dir);
        println!("The backups of a trial are left out. `--from-server {name}` would restore them.");
    }
}

/// See [`plan::restore_ids`]. The directories of an unpromoted trial count only for its own rollback.
fn restore_ids(options: &Options, succession: &Succession) -> Vec<i64> {
    let data_dir = options.source.data_dir();
    let is_rollback = options.to != Goal::Newest && (succession.plan.is_own || !original_target::is_trial(&data_dir));
    let own = State::read(&data_dir).ok().flatten().and_then(|state| state.lineage).filter(|_| is_rollback);
    let rolled_back = own.as_ref().map(|lineage| lineage.restores.as_slice());
    plan::restore_ids(&succession.former.restores, rolled_back, Time::now().unix_ms)
}

/// What is decided from the restored state.
struct Prepared {
    summary: Summary,
    recovery: Recovery,
    succession: Succession,
}

fn prepare(
    options: &Options,
    request: &Request<'_>,
    series: &Series,
    store: &storage::Store,
    decryptor: &Decryptor,
) -> anyhow::Result<Prepared> {
    let mut succession = request.decide(store, series)?;
    let restores = restore_ids(options, &succession);
    succession.plan.lineage.restores.clone_from(&restores);
    let copies = Copies::of_lineage(request.source, &succession.former)?;
    let grace = options.wait_for_nodes.unwrap_or(Grace::UntilDeleted);
    let recovery =
        Recovery { copies, goal: options.to, grace, restores, is_trial: succession.plan.lineage.branch().is_some() };
    let summary = state::prepare(store, decryptor, &recovery, &succession.plan)?;
    Ok(Prepared { summary, recovery, succession })
}

async fn build(
    options: &Options,
    backups: &Collection,
    request: &Request<'_>,
    pki: &Path,
    store: &Path,
    stop: &CancellationToken,
) -> anyhow::Result<(Restored, Prepared)> {
    let (series, choice) = backups.choose(options.to).await?;
    // The newest keys read all older Secrets, and running workers have certificates that only they accept.
    let Coverage { series: newest, member, .. } = backups.newest().expect("a backup was chosen");
    backups.check_ran_alone(choice.member.cluster)?;
    backups.check_ran_alone(member.cluster)?;
    let all = rotation::all_backups(&options.source).await;
    let others = rotation::of_same_cluster(all.as_ref(), newest);
    let mut known: Vec<&Series> = vec![newest];
    known.extend(rotation::of_same_cluster(Some(backups), newest));
    known.extend(others.iter().copied());
    let file = match &options.keys {
        Some(name) if !name.exists() => {
            let mut paths = known.iter().map(|other| other.dir.join(name));
            paths.find(|path| path.exists()).unwrap_or_else(|| name.clone())
        }
        Some(path) => path.clone(),
        None => newest.keys().map_err(|error| anyhow!("{error:#}{}", other_keys(&known)))?,
    };
    let passphrase = keys::read_passphrase(options.source.storage.backup_passphrase_file.as_deref())?;
    let earlier_keys = earlier_keys(&newest.dir, &file)?;
    let opened = open_keys(&file, passphrase.as_deref(), pki).await;
    let decryptor = opened.map_err(|error| anyhow!("{}{earlier_keys}", newest.explain(&error)))?;
    if options.keys.is_none() && !others.is_empty() {
        rotation::check_is_kept(&file, pki, &others, passphrase.as_deref())?;
    }

    println!("Reading {}", series.place);
    let peer = format!("unix://{}", options.source.data_dir().store_peer_socket().display());
    let target = Target::new(&Membership {
        name: Some("rudder".into()),
        data_dir: Some(store.into()),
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
    let mut advice = "";
    let restored = block_in_place(|| {
        restore_into(&target, &choice, series, options.to, Some(bump), &progress, |store| {
            progress::line("Checking the restored objects");
            progress.wait("checking the restored objects");
            let prepared = prepare(options, request, series, store, &decryptor);
            if prepared.as_ref().is_err_and(anyhow::Error::is::<state::IncompleteKeys>) {
                advice = &earlier_keys;
            }
            prepared.map(|found| decided = Some(found))
        })
    });
    progress.end();
    let restored = restored.map_err(|error: anyhow::Error| {
        let other = match error.downcast_ref::<BackupError>() {
            Some(BackupError::Damaged { .. }) => backups.other_series(choice.member.cluster, options.to, Some(series)),
            _ => String::new(),
        };
        anyhow!("{}{advice}{other}", series.explain(&error))
    })?;
    Ok((restored, decided.context("the restored state was not checked")?))
}

/// Unpacks saved keys into the new directory `pki`, and checks that a server can use them.
async fn open_keys(file: &Path, passphrase: Option<&str>, pki: &Path) -> anyhow::Result<Decryptor> {
    Keys::load(file, passphrase)?.write_pki(pki).with_context(|| pki.display().to_string())?;
    key_files::recover(pki)?;
    certificates::Keys::open(pki).context("the keys in the backup cannot be used")?;
    Decryptor::open(pki).await
}

/// A line that names the version before `file`, if there is one. A server saves its `pki` also when that is damaged.
/// The user decides, since earlier keys may have been revoked.
fn earlier_keys(series: &Path, file: &Path) -> anyhow::Result<String> {
    let earlier = keys::versions(series)?.into_iter().rfind(|other| series::name(other) < series::name(file));
    Ok(earlier
        .map_or_else(String::new, |path| format!("\nTo try the keys before these, add --keys {}", series::name(&path))))
}

/// A line that names the newest keys of any series. One that began without its passphrase file has none of its own.
fn other_keys(all: &[&Series]) -> String {
    let newest = all.iter().filter_map(|other| other.keys().ok()).map(|path| series::name(&path).to_owned()).max();
    newest.map_or_else(String::new, |name| format!("\nTo try the keys of another series, add --keys {name}"))
}

/// A revision above any that a client has seen. Clients may have seen more than the backups have, and also the revisions
/// of an earlier restore whose backups are lost. The clock covers those: no cluster makes 100 revisions a millisecond.
fn first_revision(highest_backed_up: i64, now: Time) -> i64 {
    (highest_backed_up + 1_000_000_000).max(now.unix_ms * 100)
}

/// Puts the new keys and store in place, and returns where the old ones are.
fn install(
    data_dir: &DataDir,
    pki: &Path,
    store: &Path,
    succession: &Succession,
    original_target: &[String],
) -> anyhow::Result<Vec<PathBuf>> {
    let is_repeated = data_dir.restore_marker().exists();
    files::write(&data_dir.restore_marker(), "", 0o600)?;
    data_dir.save_node_name(&data_dir.node_name(None)?)?;
    let name = format!("{SET_ASIDE}{}", Time::now().to_string().replace(['-', ':'], ""));
    let aside = data_dir.path().join(&name);
    let on_store_disk = data_dir.store().join(&name);
    if data_dir.pki().symlink_metadata().is_ok() {
        let moved = move_into(&data_dir.pki(), &aside);
        // A mount point cannot be renamed. The former store and keys are still in place, so the server may start.
        if moved.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy) && !is_repeated {
            files::remove(&data_dir.restore_marker())?;
            let _ = fs::remove_dir(&aside);
            bail!("{} is a mount point: unmount it for the restore\nNothing was changed.", data_dir.pki().display());
        }
        moved.with_context(|| data_dir.pki().display().to_string())?;
    }
    for entry in series::entries(&data_dir.store())? {
        if scratch::is_scratch(&entry) || series::name(&entry).starts_with(SET_ASIDE) || entry.ends_with("lost+found") {
            continue;
        }
        // The store's directory may be a disk of its own.
        let moved = match move_into(&entry, &aside.join("store")) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => move_into(&entry, &on_store_disk),
            moved => moved,
        };
        moved.with_context(|| entry.display().to_string())?;
    }
    move_into(pki, data_dir.path())?;
    series::entries(store)?.iter().try_for_each(|entry| move_into(entry, &data_dir.store()))?;
    if !succession.plan.is_own {
        cluster_target::disown(data_dir)?;
        original_target::save(data_dir, original_target)?;
    }
    membership::begin_alone(data_dir, Some((succession.cluster.clone(), succession.plan.lineage.clone())))?;
    files::remove(&data_dir.restore_marker())?;
    Ok([aside, on_store_disk].into_iter().filter(|dir| dir.exists()).collect())
}

fn move_into(path: &Path, dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    fs::rename(path, dir.join(path.file_name().unwrap_or_default()))?;
    File::open(dir)?.sync_all()
}
