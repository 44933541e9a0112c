//! The backup settings and their secrets, as one server sends them to another.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use cluster_config::{data_dir::DataDir, options::backup::StorageOptions};
use control_plane::membership::{protocol, state::State};
use host::files;
use serde::{Deserialize, Serialize};
use target::{
    keys, original_target,
    recorded_target::Record,
    s3::{self, Bucket},
    series,
    settings_file::read_text,
};
use tokio::{sync::Semaphore, task::spawn_blocking, time::timeout};

const DISK_TIMEOUT: Duration = Duration::from_secs(10);

/// A directory that hangs holds only one thread, however often it is tried.
static LOOKING: Semaphore = Semaphore::const_new(1);

#[derive(Serialize, Deserialize)]
pub struct Handover {
    record: Record,
    secrets: Secrets,
    /// The sender's series, by which the receiver knows that it sees the same directory.
    series: Option<String>,
    /// The places that the cluster only reads, because it is a trial.
    pub original_target: Vec<String>,
}

/// The contents of the files that the settings name. It has no `Debug`, so that it cannot be logged.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub struct Secrets {
    passphrase: Option<String>,
    credentials: Option<String>,
    ca: Option<String>,
}

impl Secrets {
    /// Fails for settings that cannot be used, so that a mistake on one server does not reach the others. It blocks.
    pub fn read(flags: &StorageOptions) -> anyhow::Result<Self> {
        let passphrase = keys::read_passphrase(flags.backup_passphrase_file.as_deref())?;
        let Some(location) = &flags.backup_s3 else { return Ok(Self { passphrase, credentials: None, ca: None }) };
        Bucket::new(location, flags)?;
        let ca = flags.backup_s3_ca_file.as_deref().map(read_text).transpose()?;
        Ok(Self { passphrase, credentials: s3::access_key_text(flags)?, ca })
    }
}

/// Asks the other servers for their settings. Those that have none to hand over are left out.
pub async fn fetch(data_dir: &DataDir) -> Vec<anyhow::Result<Handover>> {
    let state = match State::read(data_dir) {
        Ok(state) => state.unwrap_or_default(),
        Err(error) => return vec![Err(error)],
    };
    let answers = protocol::ask_peers::<Option<Handover>>(&state, data_dir, protocol::BACKUP_TARGET).await;
    answers.into_iter().filter_map(Result::transpose).collect()
}

impl Handover {
    /// It blocks.
    pub fn read(record: Record, data_dir: &DataDir) -> anyhow::Result<Self> {
        let secrets = Secrets::read(&record.storage()?)?;
        let series = files::read_if_exists(&data_dir.backup_series())?;
        Ok(Self { record, secrets, series, original_target: original_target::load(data_dir)? })
    }

    pub fn version(&self) -> Option<i64> {
        self.record.version
    }

    /// Makes these the settings of this server. Returns whether they differ from its former ones in more than the
    /// credentials and the CA, which running backups read again by themselves.
    pub async fn install(self, data_dir: &DataDir) -> anyhow::Result<bool> {
        let Self { mut record, secrets, series, original_target } = self;
        // Servers that share a bucket need not share a directory.
        if record.s3.is_some() {
            record.dir = None;
        }
        // A trial has no series in its original's directory.
        if let Some(dir) = record.dir.as_ref().filter(|_| original_target.is_empty()) {
            check_is_shared(dir, series).await?;
        }
        let [passphrase, credentials, ca] = data_dir.backup_target_files();
        let has_new_passphrase = secrets.passphrase.is_some() && !has_text(&passphrase, secrets.passphrase.as_deref());
        record.passphrase_file = save(passphrase, secrets.passphrase)?;
        record.s3_credentials_file = save(credentials, secrets.credentials)?;
        record.s3_ca_file = save(ca, secrets.ca)?;
        record.is_inherited = true;
        let former = Record::load(data_dir).ok().flatten().map(|former| Record { version: record.version, ..former });
        record.save(data_dir)?;
        let is_changed = has_new_passphrase || former.as_ref() != Some(&record);
        if is_changed {
            tracing::info!("backups go to the cluster's target, {}", record.target().unwrap_or_default());
        }
        Ok(is_changed)
    }
}

fn has_text(path: &Path, text: Option<&str>) -> bool {
    files::read_if_exists(path).is_ok_and(|found| found.as_deref() == text)
}

/// Returns the path if there is a text.
fn save(path: PathBuf, text: Option<String>) -> anyhow::Result<Option<PathBuf>> {
    let Some(text) = text else { return Ok(None) };
    if !has_text(&path, Some(&text)) {
        files::write(&path, &text, 0o600)?;
    }
    Ok(Some(path))
}

/// Below an empty mount point, copies of volumes would look safe and be lost with this server.
async fn check_is_shared(dir: &Path, series: Option<String>) -> anyhow::Result<()> {
    let series = series.filter(|name| series::is_name(name)).map(|name| dir.join(name));
    let look = async {
        let thread = LOOKING.acquire().await?;
        let found = spawn_blocking(move || {
            let _thread = thread;
            series.is_some_and(|series| series.is_dir())
        });
        anyhow::Ok(found.await?)
    };
    let dir = dir.display();
    // A disk that hangs gives no event.
    let found = timeout(DISK_TIMEOUT, look).await;
    ensure!(
        found.with_context(|| format!("the cluster's backup directory {dir} does not answer"))??,
        "the cluster's backup directory {dir} does not have the other servers' backups on this server: mount it here, \
         or give the cluster a bucket with --backup-s3"
    );
    Ok(())
}
