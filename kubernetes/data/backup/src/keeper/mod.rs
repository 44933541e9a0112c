//! What a server does for its backups besides the store: it saves the keys, removes ended series, uploads to S3, and
//! reports on all of it. A failure is logged and counted, and never stops or slows the cluster.

mod progress;
mod report;
#[cfg(test)]
mod tests;

use std::{
    path::{Path, PathBuf, absolute},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use client::Get;
use cluster_config::{data_dir::DataDir, options::backup::Options};
use control_plane::membership::{self, state::State};
use host::files;
use node_agent::machine;
use offline::backup::room;
use parking_lot::Mutex;
use target::{
    exposure::{Policy, Refused},
    keys::{self, Keys},
    original_target,
    pause::{PAUSED, PAUSED_CURE, WITHHELD, WITHHELD_FIX},
    place::Place,
    s3::Bucket,
    series::{self, DAY, Info},
    settings_file,
    source::has_target,
};
use tokio::{
    sync::{Notify, watch},
    task::{JoinHandle, spawn_blocking},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use self::{
    progress::Progress,
    report::{LAST_SUCCESS, READ_BACK, Report, SIZE},
};
use crate::{
    destination::Destination,
    read_back,
    s3::{
        Retention,
        mirror::{Mirror, Piece},
    },
    scratch, stored,
};

/// How often the store syncs its archived log. Each sync costs an idle server several blocks of disk writes.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// How often `pki` is compared with its backup.
const KEYS_INTERVAL: Duration = Duration::from_secs(1);
/// How often the store is asked for the cluster's id until it has one.
const CLUSTER_ID_INTERVAL: Duration = Duration::from_millis(100);
/// How long a backup directory that hangs may delay the report that the server is ready.
const FIRST_SAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it may delay the start of the store.
const DISK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a backup directory may hang before that is reported, and be away before the data directory stands in.
const PATIENCE: Duration = Duration::from_secs(60);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
/// The backup counts as failing if the store has not added to it for this long. A cluster writes every few seconds.
pub const STALE: Duration = Duration::from_secs(120);
/// The first read-back leaves the disk to a server that starts.
const READ_BACK_DELAY: Duration = Duration::from_secs(600);
/// A read-back that has failed is repeated before its alert fires.
const READ_BACK_RETRY: Duration = Duration::from_secs(3600);
/// How long the last upload may delay the exit.
const LAST_UPLOAD_TIMEOUT: Duration = Duration::from_secs(3);

/// What a server's backups depend on.
#[derive(Clone)]
pub struct Settings {
    pub backup: Options,
    pub data_dir: DataDir,
    /// The value of `--node-name`.
    pub node_name: Option<String>,
    pub has_embedded_store: bool,
}

impl Settings {
    fn is_on(&self) -> bool {
        self.backup.backup && self.has_embedded_store
    }
}

/// Checks the settings, and warns if they leave the cluster without backups.
pub fn check(flags: &Options, has_embedded_store: bool) -> anyhow::Result<()> {
    let storage = &flags.storage;
    if flags.backup && has_embedded_store {
        keys::read_passphrase(storage.backup_passphrase_file.as_deref())?;
        if let Some(location) = &storage.backup_s3 {
            Bucket::new(location, storage)?;
        }
    } else if flags.backup {
        ensure!(
            storage.backup_dir.is_none() && storage.backup_s3.is_none(),
            "--backup-dir and --backup-s3 cannot be used with --etcd-servers: Rudder backs up only its embedded store"
        );
        tracing::warn!("no backups are made with --etcd-servers: back up that store and the pki directory");
    }
    Ok(())
}

/// Turns the backups of a possible clone off. It would add to the original's, and prune data that those need.
/// `in_use` has the cluster's target, if `flags` name none.
pub fn pause_in_clone(flags: &mut Options, in_use: &Options, data_dir: &DataDir) {
    if !machine::may_be_clone(data_dir) {
        return;
    }
    if has_target(&in_use.storage) {
        tracing::warn!("{PAUSED}; {PAUSED_CURE}");
        // This raises the alert for old backups.
        LAST_SUCCESS.with_label_values(&["directory"]).set(0);
        (flags.backup, flags.is_paused) = (false, true);
    } else if let Err(error) = machine::adopt(data_dir) {
        tracing::warn!("the record of this machine is not current: {error:#}");
    }
}

/// Call it before the store starts. It turns backups off that cannot be made with an external store.
pub fn prepare(settings: &mut Settings) -> anyhow::Result<()> {
    let data_dir = &settings.data_dir;
    ensure!(!data_dir.restore_marker().exists(), "`rudder restore` was interrupted: run it again");
    settings_file::limit_reads();
    match check(&settings.backup, settings.has_embedded_store) {
        // The files are read again for each save and upload, whose failures raise the alerts.
        Err(error) if data_dir.has_store() && settings.has_embedded_store => {
            tracing::error!("backups fail until this is corrected: {error:#}");
        }
        Err(error) if data_dir.admin_conf().exists() && !settings.has_embedded_store => {
            tracing::error!("no backups are made: {error:#}");
            settings.backup.backup = false;
        }
        checked => checked?,
    }
    if settings.is_on() && target::exposure_check::has_no_cluster(data_dir) {
        // The backups report a place without a verdict.
        target::exposure_check::check(&settings.backup, data_dir, true)?;
    }
    scratch::remove_abandoned(data_dir.path());
    scratch::remove_abandoned(&data_dir.store());
    if !data_dir.has_store() {
        files::remove(&data_dir.backup_series())?;
        files::remove(&data_dir.backup_link())?;
    }
    Ok(())
}

/// None if backups are off, or cannot begin.
fn destination(settings: &Settings, check: fn(&Destination) -> anyhow::Result<()>) -> Option<Destination> {
    let open = || {
        let data_dir = settings.data_dir.clone();
        let server = data_dir.node_name(settings.node_name.as_deref())?;
        let dir = absolute(settings.backup.storage.dir(&data_dir))?;
        let policy = Policy::new(&settings.backup, &data_dir);
        let destination = Destination { data_dir, dir, server, policy, cluster: None };
        check(&destination).map(|()| destination)
    };
    settings.is_on().then(open)?.inspect_err(|error| tracing::error!("no backups are made: {error:#}")).ok()
}

pub async fn store_arguments(settings: &Settings) -> Vec<String> {
    let Some(destination) = destination(settings, Destination::link) else { return Vec::new() };
    // This only spares the store a failed first attempt. The keeper repeats it, and reports what fails or hangs.
    let _ = timeout(DISK_TIMEOUT, spawn_blocking(move || destination.follow())).await;
    vec![
        format!("--backup-dir={}", settings.data_dir.backup_link().display()),
        // The oldest of N daily full backups is only N - 1 days old when the newest is taken.
        format!("--backup-keep={}", u32::from(settings.backup.backup_keep) + 1),
        format!("--backup-log-interval={}s", LOG_INTERVAL.as_secs()),
    ]
}

#[derive(Default)]
pub struct Keeper {
    stop: CancellationToken,
    /// Cancelled after the first attempt to save `series.json` and the keys.
    first_save: CancellationToken,
    task: Option<JoinHandle<()>>,
}

impl Keeper {
    /// The backups begin again with each value of `changes`.
    pub fn start(mut settings: Settings, mut changes: watch::Receiver<Options>) -> Self {
        let Some(mut destination) = destination(&settings, |linked| linked.series().map(drop)) else {
            if settings.is_on() {
                // Backups that cannot begin must raise the alert for old ones.
                LAST_SUCCESS.with_label_values(&["directory"]).set(0);
            }
            return Self::default();
        };
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let first_save = CancellationToken::new();
        let saved = first_save.clone();
        let task = host::task::spawn(async move {
            loop {
                let outdated = stopped.child_token();
                let mut running = pin!(run(settings.clone(), destination.clone(), saved.clone(), outdated.clone()));
                tokio::select! {
                    () = &mut running => return,
                    Ok(()) = changes.changed() => outdated.cancel(),
                }
                // The former target gets the end of the log, unless it hangs.
                let _ = timeout(LAST_UPLOAD_TIMEOUT, running).await;
                settings.backup = original_target::for_store(changes.borrow_and_update().clone(), &settings.data_dir);
                let dir = settings.backup.storage.dir(&settings.data_dir);
                destination.dir = absolute(&dir).unwrap_or(dir);
                destination.policy = Policy::new(&settings.backup, &settings.data_dir);
            }
        });
        Self { stop, first_save, task: Some(task) }
    }

    /// Waits until the series names its cluster and has the keys, or until that has failed. Without them it cannot be
    /// restored, and `rudder restore` takes it for a damaged backup of any cluster in the same directory.
    pub async fn first_save(&self) {
        if self.task.is_some() && timeout(FIRST_SAVE_TIMEOUT, self.first_save.cancelled()).await.is_err() {
            tracing::warn!("the backups have not begun yet; their directory may not answer");
        }
    }

    /// Call it after the store has stopped, so that the last upload has the end of the log.
    pub async fn stop(mut self) {
        self.stop.cancel();
        if let Some(task) = self.task.take()
            && timeout(LAST_UPLOAD_TIMEOUT, task).await.is_err()
        {
            tracing::warn!("the last upload of the backups did not finish in time");
        }
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Keeps the backups with these settings until `stop`.
async fn run(settings: Settings, destination: Destination, first_save: CancellationToken, stop: CancellationToken) {
    if settings.backup.is_withheld {
        tracing::warn!("{WITHHELD}; {WITHHELD_FIX}");
        // This raises the alert for old backups, in case the trial is in service.
        LAST_SUCCESS.with_label_values(&[original_target::METRIC_LABEL]).set(0);
    } else {
        Report::remove(original_target::METRIC_LABEL);
    }
    let data_dir = settings.data_dir.clone();
    let get = Get::key(stored::CLUSTER_KEY);
    let cluster = stop.run_until_cancelled(cluster_id(&data_dir, get.clone().serializable())).await;
    let Some(mut info) = cluster.map(|cluster| Info::new(cluster, destination.server.clone())) else { return };
    info.is_trial = original_target::is_trial(&data_dir);
    let work = Arc::new(Work {
        settings,
        destination: Destination { cluster: Some(info.cluster.clone()), ..destination },
        info,
        progress: Progress::default(),
        changed: Notify::new(),
        is_current: false.into(),
        is_promoted: false.into(),
        started: Instant::now(),
        pieces: Mutex::default(),
    });
    let catch_up = async {
        cluster_id(&data_dir, get).await;
        work.is_current.store(true, Ordering::Relaxed);
        let promoted = async || membership::identity::promotion(&membership::connect(&data_dir)?).await;
        while let Err(error) = promoted().await {
            tracing::debug!("cannot tell whether this cluster is a test restore: {error:#}");
            // Backoff: a store that fails sends no event when it works again.
            sleep(EXPIRY_INTERVAL).await;
        }
        work.is_promoted.store(true, Ordering::Relaxed);
    };
    // The last upload follows the last save.
    let directory_ended = CancellationToken::new();
    let keep_directory = async {
        work.clone().keep_directory(first_save, &stop).await;
        // After a panic in a save, the uploads go on.
        stop.cancelled().await;
        directory_ended.cancel();
    };
    tokio::join!(
        stop.run_until_cancelled(catch_up),
        stop.run_until_cancelled(work.keep_reading_back(&stop)),
        keep_directory,
        work.keep_bucket(&directory_ended)
    );
}

/// Waits until the store has the namespace `kube-system`, and returns its uid.
async fn cluster_id(data_dir: &DataDir, get: Get) -> String {
    loop {
        let read = async {
            let found = membership::connect(data_dir).ok()?.get(get.clone()).await;
            stored::uid(&found.ok()?.kvs.first()?.value)
        };
        match read.await {
            Some(uid) => return uid,
            // A watch is not possible while this member is a learner.
            None => sleep(CLUSTER_ID_INTERVAL).await,
        }
    }
}

struct Work {
    settings: Settings,
    destination: Destination,
    info: Info,
    progress: Progress,
    /// Something was saved that should not wait for the next regular upload.
    changed: Notify,
    /// Whether the store has reached a majority since the start, and so has all that the other servers' backups have.
    is_current: AtomicBool,
    /// Whether the store has said that the cluster is no trial, or a promoted one.
    is_promoted: AtomicBool,
    started: Instant,
    /// What the last upload has found or put in the bucket.
    pieces: Mutex<Vec<Piece>>,
}

#[derive(Default)]
struct Directory {
    saved: Option<Keys>,
    has_store: bool,
    /// The last write that was seen. A new chain has none until its full backup is complete.
    written: Option<SystemTime>,
    expired: Option<Instant>,
    /// The series that the fields above are about, and since when this process writes to it.
    series: PathBuf,
    began: Option<SystemTime>,
}

impl Work {
    /// The age at which ended series are removed. None while they may be the better backups.
    fn retention(&self, series: &Path) -> Option<Duration> {
        let retention = series::retention(series, self.settings.backup.backup_keep, self.started.elapsed());
        retention.filter(|_| self.is_current.load(Ordering::Relaxed))
    }

    /// Whether other series in a place that clusters can share may be removed. A trial leaves the original's alone.
    fn may_expire_shared(&self) -> bool {
        let lineage = State::read(&self.settings.data_dir).ok().flatten().and_then(|state| state.lineage);
        self.is_promoted.load(Ordering::Relaxed) || lineage.is_some_and(|lineage| lineage.branch().is_none())
    }

    /// Saves once more after `stop`: the end of the store's log may have Secrets that only the newest keys decrypt.
    async fn keep_directory(self: Arc<Self>, first_save: CancellationToken, stop: &CancellationToken) {
        let mut report = Report::new("directory");
        let mut state = Directory::default();
        let mut seen = Instant::now();
        loop {
            let work = self.clone();
            let is_last = stop.is_cancelled();
            let mut saving = spawn_blocking(move || (work.follow_and_save(&mut state, &mut seen), state, seen));
            let saved = loop {
                // A disk that hangs gives no event.
                match timeout(PATIENCE, &mut saving).await {
                    Ok(saved) => break saved,
                    Err(_) => report.note(Err(anyhow!("{} does not answer", self.destination.dir.display()))),
                }
            };
            let Ok((result, kept, last_seen)) = saved else { return };
            (state, seen) = (kept, last_seen);
            report.note(result);
            first_save.cancel();
            if is_last {
                return;
            }
            // The directory is polled, because people change its files too.
            stop.run_until_cancelled(sleep(KEYS_INTERVAL)).await;
        }
    }

    /// `seen` is when the backup directory was last there. It fails while that is away, wherever it has saved.
    fn follow_and_save(&self, state: &mut Directory, seen: &mut Instant) -> anyhow::Result<Option<SystemTime>> {
        let error = match self.destination.follow() {
            Err(error) => error,
            Ok(()) => {
                *seen = Instant::now();
                match self.save(state) {
                    // The passphrase was removed, so that series would lack the keys of the next rotation.
                    Err(error) if error.is::<Refused>() => error,
                    saved => return saved,
                }
            }
        };
        let is_lasting = seen.elapsed() >= PATIENCE || error.is::<Refused>();
        if is_lasting && self.destination.fall_back().with_context(|| format!("{error:#}"))? {
            self.save(state).with_context(|| format!("{error:#}"))?;
        }
        Err(error)
    }

    /// Returns up to when the series is complete.
    fn save(&self, state: &mut Directory) -> anyhow::Result<Option<SystemTime>> {
        let backup = &self.settings.backup;
        let series = &self.destination.series()?;
        if state.series != *series {
            *state = Directory { series: series.clone(), began: Some(SystemTime::now()), ..Directory::default() };
        }
        if state.saved.is_none() || keys::versions(series)?.is_empty() {
            state.saved = None;
            room::set_limit(series, backup.backup_max_size)?;
            self.info.write(series)?;
        }
        let keys = Keys::read_pki(&self.settings.data_dir.pki())?;
        if state.saved.as_ref() != Some(&keys) {
            Report::note_verdict("directory", self.destination.check(series.parent().unwrap_or(series))?);
            keys.save(series, keys::read_passphrase(backup.storage.backup_passphrase_file.as_deref())?.as_deref())?;
            state.saved = Some(keys);
            self.changed.notify_one();
        }
        let written = self.progress.last_write(series);
        if !std::mem::replace(&mut state.has_store, written.is_some()) && written.is_some() {
            self.changed.notify_one();
        }
        state.written = written.or(state.written);
        if state.expired.is_none_or(|time| time.elapsed() > EXPIRY_INTERVAL) {
            state.expired = Some(Instant::now());
            SIZE.set(room::size(series) as i64);
            if backup.storage.backup_dir.is_none() || self.may_expire_shared() {
                series::expire(series, &self.info, self.retention(series), backup.backup_max_size)?;
            }
        }
        let age = state.written.max(state.began).and_then(|time| time.elapsed().ok()).unwrap_or_default();
        ensure!(age < STALE, "the store adds nothing to {}; its own messages say why", series.display());
        Ok(written)
    }

    /// Keys from before there was a passphrase stay in the series until it could be read. They must not be uploaded.
    fn check_is_sealed(&self, series: &Path) -> anyhow::Result<()> {
        if self.settings.backup.storage.backup_passphrase_file.is_some() {
            let is_plain = |path: &PathBuf| keys::is_sealed(path).is_ok_and(|is_sealed| !is_sealed);
            let has_plain = keys::versions(series)?.iter().any(is_plain);
            ensure!(!has_plain, "the keys are not sealed with --backup-passphrase-file yet");
        }
        Ok(())
    }

    async fn keep_bucket(self: &Arc<Self>, stop: &CancellationToken) {
        let backup = &self.settings.backup;
        let Some(location) = &backup.storage.backup_s3 else { return Report::remove("s3") };
        let mut report = Report::new("s3");
        let mut mirror = Mirror::new(PathBuf::new());
        let place = Place::Bucket(location.clone());
        let mut is_allowed = false;
        loop {
            stop.run_until_cancelled(timeout(backup.backup_s3_interval, self.changed.notified())).await;
            let is_last = stop.is_cancelled();
            if is_last && report.failure.is_some() {
                return;
            }
            let upload = async {
                if !is_allowed {
                    Report::note_verdict("s3", self.destination.policy.check(&place, Some(&self.info.cluster)).await?);
                    is_allowed = true;
                }
                let work = self.clone();
                let series = self.destination.series()?;
                if mirror.dir != series {
                    mirror = Mirror::new(series.clone());
                }
                let look = move || work.check_is_sealed(&series).map(|()| work.progress.last_write(&series));
                let written = spawn_blocking(look).await??;
                // The credentials are read each time, so they can be replaced without a restart.
                let bucket = Bucket::new(location, &backup.storage)?;
                let may_expire = self.is_current.load(Ordering::Relaxed) && self.may_expire_shared();
                let cluster = may_expire.then_some(&*self.info.cluster);
                let retention = Retention { age: DAY * u32::from(backup.backup_keep), cluster };
                let complete = mirror.update(&bucket, &retention).await.with_context(|| location.to_string())?;
                Ok(complete.and(written))
            };
            if is_last {
                return report.note(upload.await);
            }
            if let Some(result) = stop.run_until_cancelled(upload).await {
                report.note(result);
                self.pieces.lock().clone_from(&mirror.pieces);
            }
        }
    }

    async fn keep_reading_back(&self, stop: &CancellationToken) {
        // A schedule: damage gives no event.
        sleep(READ_BACK_DELAY).await;
        loop {
            if let Err(error) = self.read_back(stop).await {
                tracing::error!("the backups cannot be verified: {error:#}");
                sleep(READ_BACK_RETRY).await;
            } else {
                sleep(DAY).await;
            }
        }
    }

    async fn read_back(&self, stop: &CancellationToken) -> anyhow::Result<()> {
        let series = self.destination.series()?;
        let storage = &self.settings.backup.storage;
        let dir = series.clone();
        let stop = stop.clone();
        let damage = spawn_blocking(move || read_back::in_directory(&dir, stop)).await??;
        self.note_read_back("directory", &series, damage).await?;

        let Some(location) = &storage.backup_s3 else { return Ok(()) };
        let pieces = self.pieces.lock().clone();
        let day = SystemTime::UNIX_EPOCH.elapsed()?.as_secs() / DAY.as_secs();
        ensure!(!pieces.is_empty(), "the upload to {location} is not complete yet");
        let damage = read_back::in_bucket(&Bucket::new(location, storage)?, &pieces, day).await?;
        self.note_read_back("s3", &series, damage).await
    }

    /// Full backups share files, so the next one would rest on the damage. A new series shares nothing.
    async fn note_read_back(&self, target: &str, series: &Path, damage: Option<String>) -> anyhow::Result<()> {
        if let Some(damage) = damage {
            let destination = self.destination.clone();
            let series = series.to_owned();
            spawn_blocking(move || destination.replace(&series)).await?.context(damage.clone())?;
            bail!("{damage}; a new series of backups begins");
        }
        READ_BACK.with_label_values(&[target]).set(schema::time::now().unix_timestamp());
        Ok(())
    }
}
