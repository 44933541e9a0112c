//! `rudder member recover`: rebuilds the store from one survivor, as a new cluster with one member.
//!
//! ```text
//! member ─> recovery/old ─> started alone, applies its whole log ─> snapshot ─> recovery/new ─> member
//! ```
//!
//! The new store has another cluster id, so it ignores former members. Its revision is raised and marked as compacted,
//! so clients that saw writes which this survivor lacks list again.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::Path,
};

use anyhow::{Context as _, ensure};
use cluster_config::{data_dir::DataDir, unit};
use offline::import::{self, Progress};
use terminal::confirm;
use tokio_util::sync::CancellationToken;

use crate::{
    halt::Halt,
    membership::{
        self, identity, peer,
        servers::{Roster, Server},
        state::{Stage, State},
        survey, token,
    },
    store::{Store, embedded},
};

/// More than the revisions that any survivor can lack.
const REVISION_BUMP: u64 = 1_000_000_000;

const CONSEQUENCES: &str = "This makes this machine the cluster's only server. Writes that had not reached it are lost.\n\
                            Make sure that the other servers are off, also any that were added or restored while this\n\
                            one was away: it cannot ask those. They must join again.";

/// Changes the store in this directory of the data directory. It blocks.
pub type Adjust = fn(&DataDir, &Path) -> anyhow::Result<()>;

/// `adjust` deals with what the writes that the survivor lacks have done outside the store.
pub async fn run(
    data_dir: &DataDir,
    is_confirmed: bool,
    is_forced: bool,
    adjust: Adjust,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    survey::check_recovery(data_dir, is_forced).await?;
    // `member` is then etcd's, and as old as the takeover.
    let is_taken_over = data_dir.store().join("pintle").exists();
    ensure!(!is_taken_over, "this store was taken over from etcd in place: recover another, or use `rudder restore`");
    let state = State::read(data_dir)?.context("this machine is not one of several servers")?;
    if !is_confirmed {
        confirm::require(CONSEQUENCES, stop).await?;
    }
    let was_running = unit::is_available() && data_dir.lock().is_err();
    if was_running {
        unit::stop().await?;
    }
    let lock = data_dir.lock()?;
    let work = data_dir.store().join("recovery");
    let member = data_dir.store().join("member");
    let old = work.join("old");
    let new = work.join("new");
    if state.stage != Stage::Recovering {
        identity::clear_recovery(data_dir)?;
        // A start refuses this stage: it would find no store, or one without the raised revision.
        State { stage: Stage::Recovering, ..state }.write(data_dir)?;
    }
    // The old store is opened under another path, because its background threads outlive its stop and delete the
    // files that they do not know.
    if !old.join("member").exists() {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&old).with_context(|| old.display().to_string())?;
        rename(&member, &old.join("member"))?;
    }
    if !member.exists() {
        host::tree::remove_tree(&new)?;
        let snapshot = work.join("snapshot.db");
        let saved = stop.run_until_cancelled(save_snapshot(data_dir, &old, &snapshot)).await;
        let records = saved.context("interrupted: run this again")??;
        survey::check_unsaved_servers(data_dir, records, is_forced).await?;
        rebuild(data_dir, &snapshot, &new, adjust).await?;
        rename(&new.join("member"), &member)?;
    }
    membership::begin_alone(data_dir, None)?;
    identity::clear_recovery(data_dir)?;
    drop(lock);
    if was_running {
        unit::start().await?;
    }
    let start = if was_running { "" } else { " Start it." };
    println!("This machine is now the cluster's only server.{start} Add others with `rudder token --control-plane`.");
    Ok(())
}

/// Durable when it returns.
fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    fs::rename(from, to).with_context(|| from.display().to_string())?;
    Ok([from, to].into_iter().try_for_each(atomic_file::sync_parent)?)
}

/// The peer port stays closed, so no other member takes part. Returns the servers' records.
async fn save_snapshot(data_dir: &DataDir, directory: &Path, path: &Path) -> anyhow::Result<Vec<Server>> {
    peer::write_identity(data_dir, &peer::authority(data_dir)?)?;
    let mut arguments = embedded::base_arguments(data_dir);
    arguments.push(format!("--data-dir={}", directory.display()));
    arguments.extend(["--initial-cluster-state=existing", "--force-new-cluster"].map(str::to_owned));
    let store = Store::embedded(arguments, &CancellationToken::new()).await.map_err(Halt::into_error)?;
    let client = State::default().connect(data_dir)?.with_request_timeout(std::time::Duration::from_secs(600));
    // A linearizable read returns once the whole log is applied.
    let records = Roster::read(&client).await.context("store")?.records;
    let mut parts = client.snapshot(&data_dir.store_endpoint()).await?;
    let mut file = fs::File::create(path).with_context(|| path.display().to_string())?;
    while let Some(part) = parts.message().await? {
        file.write_all(&part.blob).with_context(|| path.display().to_string())?;
    }
    drop((parts, client));
    store.stop().await;
    Ok(records)
}

async fn rebuild(data_dir: &DataDir, snapshot: &Path, target: &Path, adjust: Adjust) -> anyhow::Result<()> {
    let options = import::Options {
        source: snapshot.to_owned(),
        membership: import::Membership {
            name: Some(embedded::MEMBER_NAME.into()),
            data_dir: Some(target.to_owned()),
            initial_advertise_peer_urls: Some(embedded::lone_peer_url(data_dir)),
            initial_cluster_token: Some(token::random(32)),
            ..import::Membership::default()
        },
        bump_revision: REVISION_BUMP,
        mark_compacted: true,
        ..import::Options::default()
    };
    let data_dir = data_dir.clone();
    let adjust = move |store: &Path| adjust(&data_dir, store).map_err(|error| io::Error::other(format!("{error:#}")));
    tokio::task::spawn_blocking(move || import::import(&options, &Progress::hidden(), adjust)).await??;
    Ok(())
}
