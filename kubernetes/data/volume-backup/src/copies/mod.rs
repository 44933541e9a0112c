//! The copies of volumes, as the commands read them: from the target itself, without a server.

pub mod choice;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use anyhow::{Context as _, anyhow, ensure};
use control_plane::membership::state::State;
use lifecycle::lineage::Lineage;
use local_volume::{
    generation::{Generation, Id},
    state::Volume,
    task::Failure,
};
use node_agent::volumes::protocol::{GENERATION_TAG, INCONSISTENT_TAG, MOMENT_TAG, failure_of};
use parking_lot::Mutex;
use restic::{FileKind, Repository};
use schema::time::{Time, format};
use target::{Target, keys, series, source::SourceOptions};
use terminal::{output::print, progress};

use self::choice::Chosen;
use crate::{repositories, storage::RepositoryFiles, worker};

/// The places that a command reads: `--from`, or else the target.
pub struct Copies {
    /// Whether a copy that may be inconsistent counts like any other.
    pub allows_inconsistent: bool,
    /// The generations of the volumes whose [candidates](Self::candidates) are only those [of their line](choice::of_line).
    lines: Mutex<BTreeMap<String, Generation>>,
    /// Newest branch first, with the second up to which its copies count.
    /// What an original copies after a trial began is not the trial's.
    targets: Vec<(Target, i64)>,
    passphrase_file: Option<PathBuf>,
    /// What [`Self::of`] has found. Each volume of a set asks for all the others.
    known: Mutex<BTreeMap<String, Vec<VolumeCopy>>>,
    /// The repository of each of these copies, by its snapshot.
    repositories: Mutex<BTreeMap<String, Repository>>,
}

/// One snapshot of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeCopy {
    /// The snapshot's id, in hexadecimal.
    pub snapshot: String,
    /// The repository's id, in hexadecimal.
    pub repository: String,
    /// The repository's path or URL. A server restores only from its own target, which `--from` need not be.
    pub place: String,
    /// The moment that the copy shows, by the node's clock, but no later than the target has stored it.
    pub time: Time,
    /// The size of all files.
    pub bytes: u64,
    /// The node that made it.
    pub node: Option<String>,
    /// `None` from release 0.4 and earlier.
    pub generation: Option<Id>,
    /// What it has in common with the copies of other volumes that show the same moment.
    pub moment: Option<String>,
    pub may_be_inconsistent: bool,
}

/// A repository that has failed an inspection.
#[derive(Debug)]
pub struct Problem {
    pub volume: String,
    /// `None` if the cause may be the command's own, as a wrong passphrase is.
    pub damage: Option<String>,
}

/// The id of a trial that begins now.
pub fn new_trial() -> String {
    format!("{}-{:08x}", schema::time::now().unix_timestamp(), rand::random::<u32>())
}

fn trial_began(id: &str) -> i64 {
    id.split('-').next().and_then(|seconds| seconds.parse().ok()).unwrap_or(i64::MAX)
}

/// A branch in `--backup-s3` and in `--backup-dir`. The first is the servers' target.
pub(crate) fn configured(options: &SourceOptions, branch: Option<&str>) -> Vec<Target> {
    let flags = &options.storage;
    let bucket = flags.backup_s3.iter().map(|location| Target::in_bucket(location, flags, branch));
    bucket.chain(flags.backup_dir.iter().map(|dir| Target::in_directory(dir, branch))).collect()
}

/// A branch in each place of `--from`.
pub fn named(options: &SourceOptions, branch: Option<&str>) -> anyhow::Result<Vec<Target>> {
    let target = |place: &String| {
        // The repositories lie beside a series that is named by itself.
        let (parent, last) = place.trim_end_matches('/').rsplit_once('/').unwrap_or((".", place.as_str()));
        let place = if series::is_name(last) { parent } else { place.as_str() };
        if place.starts_with("s3://") {
            let location = place.parse().map_err(|why| anyhow!("--from: {why}"))?;
            return Ok(Target::in_bucket(&location, &options.storage, branch));
        }
        ensure!(Path::new(place).is_dir(), "--from {place}: no such directory");
        Ok(Target::in_directory(&std::path::absolute(place)?, branch))
    };
    options.from.iter().map(target).collect()
}

impl Copies {
    /// Those of this machine's cluster, or else an original's. It checks the flags, and reads no repository.
    pub fn open(options: &SourceOptions) -> anyhow::Result<Self> {
        let state = State::read(&options.data_dir()).ok().flatten();
        Self::of_lineage(options, &state.and_then(|state| state.lineage).unwrap_or_default())
    }

    /// Like [`Self::open`], but without a named place it reads the server's target, if it can. The credentials may be
    /// only in the server's environment, and the command can do with the copy that the volume records.
    pub async fn for_volume(options: &SourceOptions, volume: &str) -> anyhow::Result<Self> {
        let named = Self::open(options)?;
        let own = Self::open(&options.or_recorded()?)?;
        if !named.has_target()
            && let Err(error) = own.of(volume).await
        {
            eprintln!("Only the last backup is known, since the server's target cannot be read: {error:#}");
            return Ok(named);
        }
        Ok(own)
    }

    pub fn of_lineage(options: &SourceOptions, lineage: &Lineage) -> anyhow::Result<Self> {
        let mut targets = Vec::new();
        let ends = lineage.trials.iter().rev().map(|trial| trial_began(trial));
        for (branch, until) in [(lineage.branch(), i64::MAX)].into_iter().chain(lineage.inherited().zip(ends)) {
            let places = if options.from.is_empty() { configured(options, branch) } else { named(options, branch)? };
            targets.extend(places.into_iter().take(options.from.len().max(1)).map(|target| (target, until)));
        }
        let passphrase_file = options.storage.backup_passphrase_file.clone();
        Ok(Self {
            allows_inconsistent: false,
            lines: Mutex::default(),
            targets,
            passphrase_file,
            known: Mutex::default(),
            repositories: Mutex::default(),
        })
    }

    /// Whether there is any place to read.
    pub fn has_target(&self) -> bool {
        !self.targets.is_empty()
    }

    /// The copies of a PersistentVolume, oldest first. Empty only if it has none: what cannot be read is an error,
    /// unless a trial has later copies. The first call derives a key, which takes about half a second.
    pub async fn of(&self, volume: &str) -> anyhow::Result<Vec<VolumeCopy>> {
        if let Some(known) = self.known.lock().get(volume) {
            return Ok(known.clone());
        }
        let mut all = Vec::new();
        for (target, until) in &self.targets {
            match self.read(target, volume).await.with_context(|| format!("{}/{volume}", target.place)) {
                Ok(None) => {}
                Ok(Some((repository, copies))) => {
                    let opened = copies.iter().map(|copy| (copy.snapshot.clone(), repository.clone()));
                    self.repositories.lock().extend(opened);
                    all.extend(copies.into_iter().filter(|copy| copy.time.unix_timestamp() <= *until));
                }
                // An original's repositories do not follow a trial's passphrase, and their copies are the older ones.
                Err(error) if *until < i64::MAX && !all.is_empty() => {
                    eprintln!("WARNING: the backups from before the test restore are left out: {error:#}");
                }
                Err(error) => return Err(error),
            }
        }
        all.sort_by_key(|copy| copy.time);
        self.known.lock().insert(volume.to_owned(), all.clone());
        Ok(all)
    }

    /// Leaves the data that this volume has given up out of its [candidates](Self::candidates).
    pub fn keep_to_line(&self, volume: &Volume) {
        self.lines.lock().insert(volume.name.clone(), volume.pointer().to.generation);
    }

    /// Those of [`Self::of`] from which a restore to `moment` chooses.
    pub async fn candidates(&self, volume: &str, moment: i64) -> anyhow::Result<Vec<VolumeCopy>> {
        let all = self.of(volume).await?;
        let all = self.lines.lock().get(volume).map(|generation| choice::of_line(&all, generation)).unwrap_or(all);
        Ok(if self.allows_inconsistent { all } else { choice::preferred(&all, moment).to_vec() })
    }

    /// What a command must say about consistency before it restores this copy for `moment`.
    pub fn warning(&self, volume: &str, copy: &Chosen, moment: i64) -> Option<String> {
        choice::warning(self.known.lock().get(volume).map_or(&[], Vec::as_slice), copy, moment)
    }

    /// Whether the target has the file of the copy's snapshot. That needs no key.
    pub async fn has(&self, volume: &str, copy: &Chosen) -> anyhow::Result<bool> {
        for (target, _) in &self.targets {
            let stored = RepositoryFiles::new(target, volume).listed(FileKind::Snapshot).await?;
            if stored.iter().any(|(id, _)| id.to_string() == copy.snapshot) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Fails unless the target has all files of a copy that [`Self::of`] has found. It does not read their contents.
    pub async fn check(&self, copy: &Chosen) -> anyhow::Result<()> {
        let repository = self.repositories.lock().get(&copy.snapshot).cloned().context("it was not found")?;
        Ok(repository.check_snapshot(copy.snapshot.parse()?).await?)
    }

    /// The volume's copy of the newest moment up to `limit` of which all `partners` have one too.
    pub async fn together(&self, volume: &str, partners: &[String], limit: i64) -> anyhow::Result<Option<Chosen>> {
        let others = self.of_each(partners, limit).await?;
        Ok(choice::together(&self.candidates(volume, limit).await?, &others, limit))
    }

    /// For a command that was not asked for a common moment. The error says why the volume does without one.
    pub async fn recently_together(&self, volume: &str, partners: &[String], limit: i64) -> anyhow::Result<Chosen> {
        let others = self.of_each(partners, limit).await?;
        choice::recently_together(&self.candidates(volume, limit).await?, &others, limit)
    }

    async fn of_each(&self, volumes: &[String], limit: i64) -> anyhow::Result<Vec<Vec<VolumeCopy>>> {
        let mut all = Vec::new();
        for volume in volumes {
            all.push(self.candidates(volume, limit).await?);
        }
        Ok(all)
    }

    /// For `rudder backup list` and `verify`: prints each repository, and returns those that have a problem.
    pub async fn inspect(&self, verifies: bool) -> anyhow::Result<Vec<Problem>> {
        let mut problems = Vec::new();
        for (target, _) in &self.targets {
            let (mut volumes, _) = target.children("").await.with_context(|| target.place.to_string())?;
            volumes.sort();
            for volume in volumes {
                let text = self.describe(target, &volume, verifies).await.unwrap_or_else(|error| {
                    let damage = (failure_of(&error) == Failure::Damage).then(|| format!("{error:#}"));
                    problems.push(Problem { volume: volume.clone(), damage });
                    format!("  PROBLEM: {error:#}\n")
                });
                print(&format!("{}/{volume}\n{text}", target.place))?;
            }
        }
        Ok(problems)
    }

    /// A list needs no key: its times are those at which the target has stored the copies.
    async fn describe(&self, target: &Target, volume: &str, verifies: bool) -> anyhow::Result<String> {
        let files = RepositoryFiles::new(target, volume);
        let stored: Vec<i64> = files.listed(FileKind::Snapshot).await?.iter().map(|(_, file)| file.modified).collect();
        let (Some(first), Some(last)) = (stored.iter().min(), stored.iter().max()) else {
            return Ok("  volume without a backup yet\n".into());
        };
        ensure!(files.config().await?.is_some(), restic::Error::Damaged("the file `config` is missing".into()));
        let mebibytes = files.listed(FileKind::Pack).await?.iter().map(|(_, file)| file.bytes).sum::<u64>() as f64
            / f64::from(1 << 20);
        let first = format(Time::from_unix_timestamp(*first)?);
        let last = format(Time::from_unix_timestamp(*last)?);
        let copies = if stored.len() == 1 { "backup" } else { "backups" };
        let mut text = format!("  volume with {} {copies} from {first} to {last}, {mebibytes:.1} MiB\n", stored.len());
        if verifies {
            progress::line(&format!("Verifying {}", files.place()));
            let (repository, _) = self.read(target, volume).await?.context("it has vanished")?;
            repository.check(true).await?;
            text += "  checked all data\n";
        }
        Ok(text)
    }

    async fn read(&self, target: &Target, volume: &str) -> anyhow::Result<Option<(Repository, Vec<VolumeCopy>)>> {
        let files = RepositoryFiles::new(target, volume);
        let stored: BTreeMap<_, _> = files.listed(FileKind::Snapshot).await?.into_iter().collect();
        if stored.is_empty() {
            return Ok(None);
        }
        let passphrase = keys::read_passphrase(self.passphrase_file.as_deref())?;
        let (id, key, _) = repositories::unlock(target, volume, passphrase.as_deref()).await?;
        let repository = Repository::new(&worker(), files.storage(), key);
        let snapshots = repository.snapshots().await?;
        ensure!(!snapshots.is_empty(), restic::Error::Damaged("all files in snapshots/ are damaged".into()));
        for id in stored.keys().filter(|id| snapshots.iter().all(|snapshot| snapshot.id != **id)) {
            eprintln!("WARNING: the backup {id:.8} in {} cannot be read, and is left out", files.place());
        }
        let copies = snapshots.into_iter().filter_map(|snapshot| {
            let claimed = snapshot.time.duration_since(UNIX_EPOCH).unwrap_or_default();
            // The target's times have whole seconds.
            let latest = i128::from(stored.get(&snapshot.id)?.modified + 1) * 1_000_000_000;
            let tag = |name: &str| snapshot.tags.iter().find_map(|tag| tag.strip_prefix(name)).map(str::to_owned);
            Some(VolumeCopy {
                snapshot: snapshot.id.to_string(),
                repository: id.to_string(),
                place: files.place(),
                time: Time::from_unix_timestamp_nanos(latest.min(claimed.as_nanos() as i128)).ok()?,
                bytes: snapshot.bytes,
                node: tag("node="),
                generation: tag(GENERATION_TAG).and_then(|id| id.parse().ok()),
                moment: tag(MOMENT_TAG),
                may_be_inconsistent: snapshot.tags.iter().any(|tag| tag == INCONSISTENT_TAG),
            })
        });
        let copies = copies.collect();
        Ok(Some((repository, copies)))
    }
}
