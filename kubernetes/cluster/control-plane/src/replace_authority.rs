//! `rudder replace-authority`: new keys for a cluster whose credentials may have leaked. Objects and volumes stay.

use std::{fs, os::unix::fs::DirBuilderExt as _, path::Path};

use anyhow::{Context as _, ensure};
use cluster_config::data_dir::{DataDir, REPLACED_PKI};
use credentials::{
    certificates::Keys,
    key_files::{self, ENCRYPTION_FILE, State},
};
use host::files;
use terminal::confirm;
use time::OffsetDateTime;
use tokio_util::sync::CancellationToken;

use crate::membership;

const CONSEQUENCES: &str = "Every certificate, kubeconfig, join token and service account token of this cluster stops \
                            working.\nWorkers must join again, and pods that use the API must be restarted.";

pub async fn run(data_dir: &DataDir, is_confirmed: bool, stop: &CancellationToken) -> anyhow::Result<()> {
    let path = data_dir.path();
    ensure!(
        data_dir.is_rudders() && !data_dir.is_worker(),
        "--data-dir {} holds no cluster: run this on the cluster's server",
        path.display()
    );
    let _lock = data_dir.lock()?;
    ensure!(
        !membership::has_other_servers(data_dir)?,
        "the cluster has several servers: use `rudder rotate authority` and `rudder rotate service-account-key`, or \
         remove the other servers first"
    );
    if !is_confirmed {
        confirm::ask(CONSEQUENCES, stop).await?;
    }
    // The marker comes first, so that the join tokens are revoked wherever this is interrupted.
    files::write(&data_dir.replacement_marker(), "", 0o600)?;
    data_dir.secure()?;
    key_files::recover(&data_dir.pki())?;
    let old = path.join(format!("{REPLACED_PKI}{}", OffsetDateTime::now_utc().unix_timestamp()));
    set_aside(&data_dir.pki(), &old)?;
    Keys::open(&data_dir.pki())?;
    println!(
        "The keys are replaced; the old ones are in {}.\n\
         1. Start the cluster. It writes a new admin.conf.\n\
         2. Run the command that `rudder token` prints on each worker, and approve its request (kubectl get csr).\n\
         3. Restart the pods that use the API.",
        old.display()
    );
    Ok(())
}

/// Moves the keys to `old`. The encryption keys stay, because the stored Secrets need them.
fn set_aside(pki: &Path, old: &Path) -> anyhow::Result<()> {
    // The new directory is complete before it gets its name, and a repeated run finishes the exchange.
    let new = pki.with_extension("next");
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&new).with_context(|| new.display().to_string())?;
    if let Some(keys) = files::read_if_exists(&pki.join(ENCRYPTION_FILE))? {
        files::write(&new.join(ENCRYPTION_FILE), &keys, 0o600)?;
    }
    // The new keys are newer than any that the store holds from a rotation.
    let generation = State::read(pki)?.next_generation();
    State { generation, ..State::default() }.write(&new)?;
    fs::rename(pki, old).with_context(|| old.display().to_string())?;
    fs::rename(&new, pki).with_context(|| pki.display().to_string())
}
