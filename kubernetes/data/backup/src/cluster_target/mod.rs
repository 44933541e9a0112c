//! The cluster's backup target. A server that names a target records it, and the servers that name none use that one.
//!
//! ```text
//! a server with --backup-s3 or --backup-dir ── version ──> the store ── watch ──> a server without them
//!                                           ── settings, passphrase, credentials ──>  its data directory
//! ```
//!
//! The store says only which version is current. The settings and their secrets go from server to server, as the
//! cluster's keys do at a join. So no API request yields them and no backup contains them, and a cluster that is
//! restored on another machine cannot use the original's target unless its flags name that.
//!
//! | module | job |
//! |---|---|
//! | [`plan`] | what a server does about the entry in the store |
//! | [`follower`] | does that while the server runs |
//! | [`handover`] | what one server sends to another |

mod follower;
mod handover;
mod plan;

use cluster_config::{data_dir::DataDir, options::backup::Options};
use host::files;

pub use self::follower::Follower;
use target::{original_target, recorded_target::Record, source::has_target};

use self::handover::Handover;

/// Records which settings this start uses. Call it before the store starts.
pub async fn prepare(own: &Options, data_dir: &DataDir) {
    let names_target = has_target(&own.storage);
    // A data directory without a store may have the record of another cluster.
    if !names_target && data_dir.has_store() && inherited(data_dir).is_some() {
        return;
    }
    if let Err(error) = use_own(own, data_dir) {
        tracing::warn!("commands need the backup flags, which cannot be recorded: {error:#}");
    }
    if !data_dir.has_store()
        && let Err(error) = prepare_join(names_target, data_dir).await
    {
        tracing::warn!("{error:#}");
    }
}

/// A server that joins backs up to the cluster's target from its first write on, unless it joins a trial.
async fn prepare_join(names_target: bool, data_dir: &DataDir) -> anyhow::Result<()> {
    let newest = handover::fetch(data_dir).await.into_iter().flatten().max_by_key(Handover::version);
    let Some(handover) = newest else { return original_target::save(data_dir, &[]) };
    original_target::save(data_dir, &handover.original_target)?;
    if !names_target {
        handover.install(data_dir).await?;
    }
    Ok(())
}

/// The server's own settings, with the cluster's target if they name none.
pub fn in_use(own: &Options, data_dir: &DataDir) -> Options {
    let record = inherited(data_dir).filter(|_| !has_target(&own.storage));
    record.and_then(|record| record.complete(own).ok()).unwrap_or_else(|| own.clone())
}

/// The answer to another server that asks for the cluster's target. It blocks.
pub fn hand_over(data_dir: &DataDir) -> anyhow::Result<serde_json::Value> {
    let record = Record::load(data_dir)?.filter(|record| record.version.is_some());
    Ok(serde_json::to_value(record.map(|record| Handover::read(record, data_dir)).transpose()?)?)
}

/// For a restore that gives this machine another cluster, such as a trial: its server no longer uses the former
/// cluster's target. Commands still find that until the next start.
pub fn disown(data_dir: &DataDir) -> anyhow::Result<()> {
    let Some(record) = inherited(data_dir) else { return Ok(()) };
    Record { version: None, is_inherited: false, ..record }.save(data_dir)
}

/// A record that cannot be read is fetched again, since the store's entry then differs from it.
fn inherited(data_dir: &DataDir) -> Option<Record> {
    Record::load(data_dir).ok()?.filter(|record| record.is_inherited)
}

/// The inherited passphrase stays, since earlier backups need it.
fn use_own(own: &Options, data_dir: &DataDir) -> anyhow::Result<()> {
    let record = Record::of(own)?;
    record.save(data_dir)?;
    let [_, credentials, _] = data_dir.backup_target_files();
    if record.s3_credentials_file.as_ref() != Some(&credentials) {
        files::remove(&credentials)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
