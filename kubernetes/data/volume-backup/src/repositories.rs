//! Creates and opens the repositories in a server's target, and keeps their password current.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
    path::PathBuf,
    sync::OnceLock,
};

use anyhow::{Context as _, bail, ensure};
use cluster_config::{data_dir::DataDir, options::backup::Options};
use lifecycle::lineage::Lineage;
use restic::{FileKind, Id, MasterKey, Repository};
use target::{
    Target,
    directory::{CLUSTER, PASSWORD},
    exposure::Policy,
    keys,
    source::has_target,
};
use tokio::sync::{Mutex, MutexGuard};

use crate::{
    key_cache::{KeyCache, Opened, fingerprint},
    storage::RepositoryFiles,
    worker,
};

/// The file in a repository with the number of days for which its volume has been gone.
pub const DELETED: &str = "deleted";

pub struct Repositories {
    pub target: Target,
    /// In a trial, those of the clusters that it descends from. They are only read.
    inherited: Vec<Self>,
    cache: KeyCache,
    policy: Policy,
    passphrase_file: Option<PathBuf>,
    /// As it was first read. A file that cannot be read is not taken for none, and is tried again at the next use.
    passphrase: OnceLock<Option<String>>,
    /// A key derivation takes 128 MiB, so one runs at a time.
    deriving: Mutex<()>,
    /// The hash of a volume's name selects the lock for changes to its repository and its cached keys.
    locks: ([Mutex<()>; 64], RandomState),
    /// The repository that each volume had when it was last looked for.
    found: parking_lot::Mutex<HashMap<String, Id>>,
}

/// What a task needs of a repository.
pub struct Wanted<'a> {
    pub cluster: &'a str,
    /// The repository that the PersistentVolume names.
    pub recorded: Option<&'a str>,
    pub is_backup: bool,
    pub is_only_server: bool,
}

/// The repository of one volume, locked.
pub struct Locked<'a> {
    all: &'a Repositories,
    volume: &'a str,
    files: RepositoryFiles,
    _lock: MutexGuard<'a, ()>,
}

/// Opens a repository with the passphrase, or else with the target's password, and returns the one that fits too.
pub async fn unlock(
    target: &Target,
    volume: &str,
    passphrase: Option<&str>,
) -> anyhow::Result<(Id, MasterKey, String)> {
    let files = RepositoryFiles::new(target, volume);
    let passwords: Vec<String> =
        passphrase.map(str::to_owned).into_iter().chain(target.read_text(PASSWORD).await?).collect();
    for password in passwords {
        match restic::unlock(&worker(), files.storage(), &password).await {
            Err(restic::Error::WrongPassword) => {}
            unlocked => return unlocked.map(|(id, key)| (id, key, password)).map_err(Into::into),
        }
    }
    let cause = if passphrase.is_some() { "wrong passphrase" } else { "it is sealed" };
    bail!("{cause}: give --backup-passphrase-file with the passphrase that it was last used with")
}

/// The refusal of a server whose target lacks the repository that another server has recorded.
pub fn not_shared(target: &Target, volume: &str) -> String {
    format!(
        "{} on this server does not have the volume's repository; give all servers the same --backup-s3, or a shared \
         --backup-dir. If the backups are lost, begin anew with `kubectl annotate pv {volume} rudder.io/backups-`",
        target.place
    )
}

impl Repositories {
    pub fn new(flags: &Options, data_dir: &DataDir, lineage: &Lineage) -> Self {
        let inherited = lineage.inherited().filter(|_| has_target(&flags.storage));
        let inherited = inherited.map(|branch| Self::of_branch(flags, data_dir, branch)).collect();
        Self { inherited, ..Self::of_branch(flags, data_dir, lineage.branch()) }
    }

    fn of_branch(options: &Options, data_dir: &DataDir, branch: Option<&str>) -> Self {
        let flags = &options.storage;
        let passphrase = keys::read_passphrase(flags.backup_passphrase_file.as_deref());
        Self {
            target: Target::of_server(flags, data_dir, branch),
            inherited: Vec::new(),
            cache: KeyCache(data_dir.volume_keys()),
            policy: Policy::new(options, data_dir),
            passphrase_file: flags.backup_passphrase_file.clone(),
            passphrase: passphrase.map(OnceLock::from).unwrap_or_default(),
            deriving: Mutex::default(),
            locks: (std::array::from_fn(|_| Mutex::default()), RandomState::new()),
            found: parking_lot::Mutex::default(),
        }
    }

    pub async fn lock<'a>(&'a self, volume: &'a str) -> Locked<'a> {
        let (locks, hasher) = &self.locks;
        let lock = locks[hasher.hash_one(volume) as usize % locks.len()].lock().await;
        Locked { all: self, volume, files: RepositoryFiles::new(&self.target, volume), _lock: lock }
    }

    /// Whether the volume's repository in this target is that one. An earlier answer serves unless `is_fresh`.
    pub async fn has(&self, volume: &str, id: Id, is_fresh: bool) -> anyhow::Result<bool> {
        if !is_fresh && self.found.lock().get(volume) == Some(&id) {
            return Ok(true);
        }
        Ok(self.lock(volume).await.find().await?.is_some_and(|found| found.id == id))
    }

    /// The inherited target that has this repository of the volume.
    pub(crate) async fn inherited(&self, volume: &str, id: Id) -> anyhow::Result<Option<&Self>> {
        for other in &self.inherited {
            if other.has(volume, id, false).await.with_context(|| other.target.place.to_string())? {
                return Ok(Some(other));
            }
        }
        Ok(None)
    }

    /// Gives the cluster's repositories this server's password, as far as they had its former one, and removes the
    /// target's password once none needs it. It also caches their keys for the next change. Returns the failures.
    pub(crate) async fn follow_password(&self, cluster: &str) -> anyhow::Result<Vec<anyhow::Error>> {
        let (volumes, files) = self.target.children("").await?;
        let mut failures = Vec::new();
        let mut are_all_ours = true;
        for volume in &volumes {
            let locked = self.lock(volume).await;
            match locked.follow_password(cluster, false).await {
                Ok(is_ours) => are_all_ours &= is_ours,
                Err(error) => failures.push(error.context(locked.files.place())),
            }
        }
        let has_password = files.iter().any(|file| file.name == PASSWORD);
        if has_password && are_all_ours && failures.is_empty() && self.passphrase()?.is_some() {
            // A server without the passphrase may have given them this password since they had the passphrase.
            for volume in &volumes {
                self.lock(volume).await.follow_password(cluster, true).await?;
            }
            self.target.remove(PASSWORD).await?;
        }
        Ok(failures)
    }

    /// The volumes whose keys this server has.
    pub async fn cached(&self) -> Vec<String> {
        self.cache.volumes().await
    }

    fn passphrase(&self) -> anyhow::Result<Option<&str>> {
        if let Some(passphrase) = self.passphrase.get() {
            return Ok(passphrase.as_deref());
        }
        let read = keys::read_passphrase(self.passphrase_file.as_deref())?;
        Ok(self.passphrase.get_or_init(|| read).as_deref())
    }

    /// The password that repositories should have. Without a passphrase the target gets one, if it has none.
    async fn password(&self, cluster: &str) -> anyhow::Result<String> {
        if let Some(passphrase) = self.passphrase()? {
            return Ok(passphrase.to_owned());
        }
        // The first place is the one that has the volumes.
        if let Some(place) = self.policy.places().next() {
            self.policy.check(&place, Some(cluster)).await?;
        }
        if self.target.read_text(PASSWORD).await?.is_none() {
            self.target.add(PASSWORD, format!("{}\n", Id::of(&rand::random::<[u8; 32]>())).into()).await?;
        }
        self.target.read_text(PASSWORD).await?.filter(|text| !text.is_empty()).context("the target's password is empty")
    }
}

impl Locked<'_> {
    /// Opens the repository for a task, and creates it for a backup.
    ///
    /// It may be another than the recorded one only if that has vanished from this target, or if no other server can
    /// have it. Otherwise servers with different targets would scatter a volume's copies.
    pub async fn open(&self, wanted: &Wanted<'_>) -> anyhow::Result<Opened> {
        let target = &self.all.target;
        let place = self.files.place();
        let found = self.find().await.context(place.clone())?;
        let is_recorded = |opened: &Opened| wanted.recorded == Some(opened.id.to_string().as_str());
        if wanted.recorded.is_some() && !wanted.is_only_server && !found.as_ref().is_some_and(is_recorded) {
            let seen = self.all.cache.read(self.volume).await;
            let has_vanished = seen.iter().any(|seen| is_recorded(seen) && seen.target == *target.place);
            ensure!(has_vanished, not_shared(target, self.volume));
        }
        if !wanted.is_backup {
            return found.with_context(|| {
                format!("{place} has no repository; start the servers with the backup flags under which it was made")
            });
        }
        let open = async {
            self.claim(wanted.cluster).await?;
            if let Some(found) = found { Ok(found) } else { self.create(wanted.cluster).await }
        };
        open.await.context(place)
    }

    /// `None` if there is no repository.
    pub async fn find(&self) -> anyhow::Result<Option<Opened>> {
        let all = self.all;
        let Some(config) = self.files.config().await?.map(|config| Id::of(&config)) else {
            all.found.lock().remove(self.volume);
            return Ok(None);
        };
        let cached = all.cache.read(self.volume).await.into_iter().find(|cached| cached.config == config);
        let target = all.target.place.to_string();
        let opened = if let Some(cached) = cached.clone() {
            Opened { target, ..cached }
        } else {
            let _deriving = all.deriving.lock().await;
            let (id, key, password) = unlock(&all.target, self.volume, all.passphrase()?).await?;
            Opened { id, key, config, target, password: fingerprint(id, &password), keys: Vec::new() }
        };
        if cached.as_ref() != Some(&opened) {
            all.cache.save(self.volume, &opened).await;
        }
        all.found.lock().insert(self.volume.to_owned(), opened.id);
        Ok(Some(opened))
    }

    pub async fn owner(&self) -> anyhow::Result<Option<String>> {
        self.all.target.read_text(&format!("{}/{CLUSTER}", self.volume)).await
    }

    /// Removes the repository and its cached keys.
    pub async fn remove(&self) -> anyhow::Result<()> {
        self.all.target.remove_repository(self.volume, &[DELETED, CLUSTER]).await?;
        self.forget().await;
        Ok(())
    }

    pub async fn forget(&self) {
        self.all.found.lock().remove(self.volume);
        self.all.cache.remove(self.volume).await;
    }

    async fn claim(&self, cluster: &str) -> anyhow::Result<()> {
        let target = &self.all.target;
        if let Some(owner) = self.owner().await? {
            ensure!(owner == cluster, "it belongs to the cluster {owner}; give this one a target of its own");
        } else {
            target.add_repository(self.volume).await?;
            target.add(&format!("{}/{CLUSTER}", self.volume), format!("{cluster}\n").into()).await?;
        }
        Ok(())
    }

    async fn create(&self, cluster: &str) -> anyhow::Result<Opened> {
        let all = self.all;
        let files = &self.files;
        // A backup that was running while the target was emptied leaves files that no key can read.
        let has_key = !files.listed(FileKind::Key).await?.is_empty();
        for kind in [FileKind::Snapshot, FileKind::Index, FileKind::Pack] {
            for (_, file) in files.listed(kind).await? {
                ensure!(
                    !has_key && files.config().await?.is_none(),
                    "it has lost its file `config`; bring that back, or move the rest away to begin anew"
                );
                all.target.remove(&file.name).await?;
            }
        }
        let password = all.password(cluster).await?;
        let (id, key) = {
            let _deriving = all.deriving.lock().await;
            restic::create(&worker(), files.storage(), &password).await?
        };
        let config = Id::of(&files.config().await?.context("it has vanished")?);
        let target = all.target.place.to_string();
        let opened = Opened { id, key, config, target, password: fingerprint(id, &password), keys: Vec::new() };
        all.cache.save(self.volume, &opened).await;
        all.found.lock().insert(self.volume.to_owned(), id);
        Ok(opened)
    }

    /// Returns whether the repository is the cluster's. A server removes other passwords once for each change of its
    /// own, or if `is_forced`. Otherwise it only adds its passphrase, so that a wrong one elsewhere locks nobody out.
    async fn follow_password(&self, cluster: &str, is_forced: bool) -> anyhow::Result<bool> {
        if self.owner().await?.as_deref() != Some(cluster) {
            return Ok(self.files.config().await?.is_none());
        }
        let Some(opened) = self.find().await? else { return Ok(true) };
        let password = self.all.password(cluster).await?;
        let current = fingerprint(opened.id, &password);
        let mut keys: Vec<Id> = self.files.listed(FileKind::Key).await?.iter().map(|(id, _)| *id).collect();
        keys.sort_unstable();
        let replaces = is_forced || opened.password != current || keys.is_empty();
        if !replaces && (keys == opened.keys || self.all.passphrase()?.is_none()) {
            return Ok(true);
        }
        let _deriving = self.all.deriving.lock().await;
        let repository = Repository::new(&worker(), self.files.storage(), opened.key.clone());
        if replaces {
            repository.set_password(&password).await?;
        } else {
            match restic::unlock(&worker(), self.files.storage(), &password).await {
                Ok(_) => {}
                Err(restic::Error::WrongPassword) => {
                    tracing::warn!(volume = self.volume, "another server has set another password; both now fit");
                    repository.add_password(&password).await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.all.cache.save(self.volume, &Opened { password: current, keys, ..opened }).await;
        Ok(true)
    }
}
