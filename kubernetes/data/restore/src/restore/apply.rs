//! The third step of a restore: carries out the plan. The present store and keys are set aside.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow, bail};
use backup::{
    cluster_target,
    scratch::{self, Scratch},
};
use cluster_config::data_dir::DataDir;
use control_plane::membership::{self, survey};
use credentials::encryption::Decryptor;
use host::files;
use lifecycle::plan::Purpose;
use offline::backup::Time;
use prost::Message as _;
use proto::command::{Command, command::Op};
use storage::{LogEntry, Payload, Store};
use target::{original_target, series};
use terminal::confirm;
use tokio_util::sync::CancellationToken;

use super::{Options, plan::Plan, unchanged, volumes};
use crate::activity::Watch;

/// The name prefix of a directory with the store and the keys that a restore has replaced.
const SET_ASIDE: &str = "before-restore-";

/// Where the new keys and store are built, each on the file system that it will be on.
pub struct Staging {
    store: Scratch,
    /// It is dropped last, because it removes a data directory that it has created.
    keys: Scratch,
}

impl Staging {
    pub fn new(data_dir: &DataDir) -> anyhow::Result<Self> {
        Ok(Self { keys: Scratch::new(data_dir.path())?, store: Scratch::new(&data_dir.store())? })
    }

    pub fn pki(&self) -> PathBuf {
        self.keys.join("pki")
    }

    pub fn store(&self) -> PathBuf {
        self.store.join("store")
    }
}

pub async fn run(mut plan: Plan, options: &Options, staging: &Staging, stop: &CancellationToken) -> anyhow::Result<()> {
    let data_dir = options.source.data_dir();
    // Whether the cluster has stopped is no part of the plan, since a dry run may go on beside it.
    let authority = fs::read(staging.pki().join("ca.crt"))?;
    survey::check_restore(&data_dir, plan.former_servers.clone(), authority, options.force).await.map_err(unchanged)?;
    let cluster = &plan.series_cluster;
    let watch = Watch { options: &options.activity, flags: &options.source.storage, cluster, own_store: None };
    plan.replacement.check_activity(watch, stop).await.map_err(unchanged)?;
    if !options.yes {
        let consequences = "The cluster goes back to that moment: pods that were created later are stopped.\n\
                            Volumes that still have their data keep it as it is.";
        confirm::ask(consequences, stop).await?;
    }
    for dir in install(&plan, &data_dir, staging)? {
        println!("What was here before is in {}.", dir.display());
    }
    let recorded = plan.replacement.record(&options.source, cluster).await;
    recorded.map_err(|error| anyhow!("the cluster is restored and can be started, but {error:#}"))?;
    if plan.replacement.succession.purpose == Purpose::Trial || original_target::is_trial(&data_dir) {
        println!(
            "The test restore is complete, with this machine as its only server.\n\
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

/// Puts the new keys and store in place, and returns where the old ones are.
fn install(plan: &Plan, data_dir: &DataDir, staging: &Staging) -> anyhow::Result<Vec<PathBuf>> {
    let succession = &plan.replacement.succession;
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
    move_into(&staging.pki(), data_dir.path())?;
    series::entries(&staging.store())?.iter().try_for_each(|entry| move_into(entry, &data_dir.store()))?;
    if !succession.is_own {
        cluster_target::disown(data_dir)?;
        original_target::save(data_dir, &plan.original_target)?;
    }
    membership::begin_alone(data_dir, Some((plan.backup.cluster.clone(), succession.lineage.clone())))?;
    files::remove(&data_dir.restore_marker())?;
    Ok([aside, on_store_disk].into_iter().filter(|dir| dir.exists()).collect())
}

fn move_into(path: &Path, dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    fs::rename(path, dir.join(path.file_name().unwrap_or_default()))?;
    atomic_file::sync_directory(dir)
}

pub(crate) fn set_aside(data_dir: &DataDir) -> Vec<PathBuf> {
    let entries = [data_dir.path(), &data_dir.store()].map(|dir| series::entries(dir).unwrap_or_default());
    let is_time = |rest: &str| rest.get(8..9) == Some("T") && rest.ends_with('Z');
    let is_set_aside = |path: &PathBuf| series::name(path).strip_prefix(SET_ASIDE).is_some_and(is_time);
    entries.into_iter().flatten().filter(is_set_aside).collect()
}

/// For `rudder member recover`, whose survivor may lack the latest writes just as a backup does. It blocks.
pub fn protect_volumes(store: &Store, decryptor: &Decryptor) -> anyhow::Result<()> {
    let (writes, report) = volumes::read(store, decryptor, None)?.protect(None)?;
    report.print();
    write(store, &writes)
}

pub fn write(store: &Store, writes: &[Op]) -> anyhow::Result<()> {
    let applied = store.applied();
    let entries = writes.iter().cloned().zip(applied.index + 1..).map(|(op, index)| {
        let payload = Payload::Command(Command { op: Some(op), auth: None }.encode_to_vec().into());
        LogEntry { index, term: applied.term, payload }
    });
    store.applier().apply(&entries.collect::<Vec<_>>())?;
    Ok(())
}
