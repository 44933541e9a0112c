//! The data directory that is made: a member of a new cluster, whose store comes from elsewhere.
//!
//! ```text
//! <data-dir>/member.partial/       while it is made; a later import begins anew
//! <data-dir>/member/               once it is whole and on the disk: a rename
//! <wal-dir>/                       the log, where it is to stand elsewhere; made right before the rename
//! ```

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::{fd::AsRawFd as _, unix::fs::DirBuilderExt as _},
    path::{Path, PathBuf},
};

use proto::command::MemberAttributes;
use raft::restored::{Beginning, begin_log};
use storage::Settled;

use super::ImportError;
use crate::{etcd_guard, identity::Identity, members};

/// Who the member is to be: etcd's flags of the same names, with the same defaults where they are not given.
#[derive(Debug, Clone, Default)]
pub struct Membership {
    pub name: Option<String>,
    pub data_dir: Option<PathBuf>,
    pub wal_dir: Option<PathBuf>,
    pub initial_cluster: Option<String>,
    pub initial_cluster_token: Option<String>,
    pub initial_advertise_peer_urls: Option<String>,
}

/// A data directory to be made.
#[derive(Debug)]
pub struct Target {
    pub data_dir: PathBuf,
    pub identity: Identity,
    members: Vec<raft::Member>,
    /// Where it is not to stand in the data directory.
    wal_dir: Option<PathBuf>,
}

impl Target {
    /// # Errors
    /// When the flags do not make a member, or there is something in the directories already.
    pub fn new(membership: &Membership) -> Result<Target, ImportError> {
        let Membership { name, data_dir, wal_dir, initial_cluster, initial_cluster_token, initial_advertise_peer_urls } =
            membership.clone();
        let name = name.unwrap_or_else(|| "default".into());
        let token = initial_cluster_token.unwrap_or_else(|| "etcd-cluster".into());
        let peer_urls = initial_advertise_peer_urls.as_deref().unwrap_or("http://localhost:2380");
        let peer_urls = members::advertised("initial-advertise-peer-urls", peer_urls)?;
        let cluster = members::initial(initial_cluster.as_deref().unwrap_or_default(), &name, &peer_urls, false)?;
        let target = Target {
            data_dir: data_dir.unwrap_or_else(|| format!("{name}.pintle").into()),
            identity: Identity { has_log: true, ..Identity::new(&name, &cluster, &token) },
            members: members::described(&cluster, &token)?,
            wal_dir,
        };
        target.check_empty()?;
        Ok(target)
    }

    /// One that has been a member before, of a cluster that goes on. A log that is in `wal_dir` already is discarded if
    /// its making was interrupted. Any other is renamed: it may belong to a data directory that was moved away.
    pub fn of(identity: Identity, data_dir: PathBuf, wal_dir: Option<PathBuf>) -> Result<Target, ImportError> {
        if let Some(dir) = wal_dir.as_ref().filter(|dir| !is_empty(dir, etcd_guard::is_no_data)) {
            let _unused = lock_wal_dir(dir)?;
            if data_dir.join(PARTIAL).exists() {
                remove_all(dir, |_| false)?;
            } else {
                let aside = unused_name(dir);
                fs::rename(dir, &aside).map_err(|error| ImportError::io(dir, error))?;
                sync(dir.parent().unwrap_or(dir))?;
                tracing::warn!(from = %dir.display(), to = %aside.display(), "moved the log of an earlier take-over aside");
            }
        }
        let target = Target { data_dir, identity, members: Vec::new(), wal_dir };
        target.check_empty()?;
        Ok(target)
    }

    fn check_empty(&self) -> Result<(), ImportError> {
        // What a file system puts into its root, and what an import that was killed has left.
        let may_be = |name: &std::ffi::OsStr| name == "lost+found" || name == PARTIAL;
        if !is_empty(&self.data_dir, may_be) {
            return Err(ImportError::DataDir(self.data_dir.clone()));
        }
        match self.wal_dir.as_ref().filter(|dir| !is_empty(dir, etcd_guard::is_no_data)) {
            Some(dir) => Err(ImportError::TargetWalDir(dir.clone())),
            None => Ok(()),
        }
    }

    /// Makes the directory, whose store `fill` makes in an empty folder. When this fails, all that was made is removed
    /// again. `bump` is [`storage::settle`]'s.
    pub fn build<E: From<ImportError>>(
        &self,
        bump: Option<i64>,
        fill: impl FnOnce(&Path) -> Result<(), E>,
    ) -> Result<Settled, E> {
        self.build_from(bump, |store| {
            fill(store)?;
            Ok(Beginning::anew(self.identity.member, &self.members).map_err(ImportError::from)?)
        })
    }

    /// The same; `fill` also says what the member's log begins with. It may put files beside the store.
    pub(crate) fn build_from<E: From<ImportError>>(
        &self,
        bump: Option<i64>,
        fill: impl FnOnce(&Path) -> Result<Beginning, E>,
    ) -> Result<Settled, E> {
        self.build_with_members(bump, |store| Ok((fill(store)?, Vec::new())))
    }

    /// The same; `fill` also gives the attributes that members have published.
    pub(super) fn build_with_members<E: From<ImportError>>(
        &self,
        bump: Option<i64>,
        fill: impl FnOnce(&Path) -> Result<(Beginning, Vec<MemberAttributes>), E>,
    ) -> Result<Settled, E> {
        let mut unfinished = Unfinished::default();
        let (partial, _lock) = self.begin(&mut unfinished)?;
        let store = partial.join("store");
        create(&store)?;
        let (beginning, published) = fill(&store)?;
        Ok(self.finish(&partial, &store, bump, &beginning, &published, unfinished)?)
    }

    fn begin(&self, unfinished: &mut Unfinished) -> Result<(PathBuf, File), ImportError> {
        unfinished.create(&self.data_dir)?;
        let partial = self.data_dir.join(PARTIAL);
        create(&partial)?;
        let lock = lock(&partial)?;
        unfinished.made.push(partial.clone());
        remove_all(&partial, |name| name == LOCK)?;
        Ok((partial, lock))
    }

    fn finish(
        &self,
        partial: &Path,
        store: &Path,
        bump: Option<i64>,
        beginning: &Beginning,
        published: &[MemberAttributes],
        mut unfinished: Unfinished,
    ) -> Result<Settled, ImportError> {
        let settled = storage::settle(store, bump, &beginning.applied, published)?;
        if bump.is_some() {
            check_bumped(settled.revision)?;
        }
        etcd_guard::guard_member(partial).map_err(|error| ImportError::io(partial, error))?;
        let wal = match &self.wal_dir {
            Some(dir) => {
                unfinished.create(dir)?;
                dir.clone()
            }
            None => partial.join("wal"),
        };
        unfinished.filled.push(wal.clone());
        if self.wal_dir.is_some() {
            etcd_guard::guard_wal_dir(&wal).map_err(|error| ImportError::io(&wal, error))?;
        }
        // Within a tokio task, the log's channels would stay pending for ever once the task's budget is used up.
        futures::executor::block_on(tokio::task::unconstrained(begin_log(&wal, beginning)))?;
        self.identity.write(&partial.join("identity"))?;

        for dir in [store, &wal, partial] {
            sync(dir)?;
        }
        let member = self.data_dir.join("member");
        fs::rename(partial, &member).map_err(|error| ImportError::io(&member, error))?;
        unfinished.keep();
        sync(&self.data_dir)?;
        Ok(settled)
    }
}

const PARTIAL: &str = "member.partial";
const LOCK: &str = "lock";
/// Leaves half of all revisions for the writes that follow.
const BUMPED_MAX: i64 = 1 << 62;

pub(super) fn check_bumped(revision: i64) -> Result<i64, ImportError> {
    let too_large =
        || ImportError::Flags(format!("--bump-revision is too large: the revision may reach {BUMPED_MAX} at most"));
    (revision <= BUMPED_MAX).then_some(revision).ok_or_else(too_large)
}

/// Refuses a data directory that holds only an unfinished import or restore, where a member would start empty.
pub fn refuse_interrupted(data_dir: &Path) -> Result<(), ImportError> {
    let partial = data_dir.join(PARTIAL);
    let detail = "an import or a restore into this data directory was interrupted, or is still running; \
                  repeat it, or remove this unfinished directory to start an empty member";
    if partial.exists() { Err(ImportError::refused(&partial, detail)) } else { Ok(()) }
}

/// Locks a log's directory until the result is dropped. The data directory's lock does not cover a `--wal-dir`, which
/// a copy of the data directory may be given too.
pub fn lock_wal_dir(dir: &Path) -> Result<File, ImportError> {
    let file = File::open(dir).map_err(|error| ImportError::io(dir, error))?;
    // SAFETY: the descriptor belongs to `file`, which outlives the call.
    let is_locked = unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) } == 0;
    // Any other error means that the file system cannot lock a directory.
    if !is_locked && io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock {
        let detail = "another process uses this directory for its log; stop it, or give this one its own --wal-dir";
        return Err(ImportError::refused(dir, detail));
    }
    Ok(file)
}

/// `<path>.old-N`, with the lowest N that is free.
pub(super) fn unused_name(path: &Path) -> PathBuf {
    let mut names = (1..u32::MAX).map(|number| path.with_extension(format!("old-{number}")));
    names.find(|name| !name.exists()).expect("a directory has fewer entries")
}

/// What is removed unless all goes well.
#[derive(Default)]
struct Unfinished {
    /// Directories; the last one goes first.
    made: Vec<PathBuf>,
    /// Directories that stay, without what is in them: they were there, and empty.
    filled: Vec<PathBuf>,
}

impl Unfinished {
    /// Makes a directory; one that was there, but was empty, stays.
    fn create(&mut self, dir: &Path) -> Result<(), ImportError> {
        let is_new = !dir.exists();
        create(dir)?;
        if is_new {
            self.made.push(dir.into());
        }
        Ok(())
    }

    fn keep(&mut self) {
        self.made.clear();
        self.filled.clear();
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        // What cannot be removed is in the way of the next one, which says so.
        for dir in &self.filled {
            let _ = remove_all(dir, |name| name == "lost+found");
        }
        for dir in self.made.iter().rev() {
            let _ = fs::remove_dir_all(dir);
        }
    }
}

pub(super) fn create(dir: &Path) -> Result<(), ImportError> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.map_err(|error| ImportError::io(dir, error))
}

fn is_empty(dir: &Path, may_be: impl Fn(&std::ffi::OsStr) -> bool) -> bool {
    match fs::read_dir(dir) {
        Ok(mut entries) => entries.all(|entry| entry.is_ok_and(|entry| may_be(&entry.file_name()))),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

fn remove_all(dir: &Path, may_stay: impl Fn(&std::ffi::OsStr) -> bool) -> Result<(), ImportError> {
    let remove = || {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            match entry.file_type()?.is_dir() {
                _ if may_stay(&entry.file_name()) => {}
                true => fs::remove_dir_all(entry.path())?,
                false => fs::remove_file(entry.path())?,
            }
        }
        Ok(())
    };
    remove().map_err(|error| ImportError::io(dir, error))
}

/// Held while the directory is made; the member that is made of it uses the same file.
fn lock(partial: &Path) -> Result<File, ImportError> {
    let path = partial.join(LOCK);
    let io = |error| ImportError::io(&path, error);
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path).map_err(io)?;
    // SAFETY: the descriptor belongs to `file`, which outlives the call.
    if unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) } == 0 {
        return Ok(file);
    }
    match io::Error::last_os_error() {
        taken if taken.kind() == io::ErrorKind::WouldBlock => Err(ImportError::Busy(partial.into())),
        error => Err(io(error)),
    }
}

pub(super) fn sync(dir: &Path) -> Result<(), ImportError> {
    atomic_file::sync_directory(dir).map_err(|error| ImportError::io(dir, error))
}
