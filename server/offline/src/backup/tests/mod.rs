//! A store with real backups, for the tests of this module.

mod damage;
mod history;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use prost::Message as _;
use proto::{
    command::{Command, command::Op},
    etcdserverpb::{PutRequest, RangeRequest},
};
use storage::{Applier, LogEntry, Options, Payload, Store};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;
use walkdir::{DirEntry, WalkDir};

use super::{
    BackupError, Owner, Time,
    archive::Archive,
    base::{self, MANIFEST, Place, SHARED, shared_path},
    catalog::Goal,
    manifest::{BaseManifest, ChainManifest, FORMAT, read_json, write_json},
    restore::{Nobody, Request, Restored, restore},
    segment::{ChainId, Entry},
};
use crate::import::{Membership, Progress};

fn open(dir: &Path) -> Store {
    Store::open(dir, Options { observer: Arc::new(Nobody), cache_bytes: 1 << 20 }).unwrap()
}

/// A member with its backups. Entry N puts N under the one key, and is revision N + 1.
pub struct Member {
    dir: TempDir,
    store: Store,
    applier: Applier,
    archive: Option<Archive>,
    /// The time from one entry to the next.
    pub entry_ms: i64,
}

impl Member {
    pub fn new() -> Member {
        let dir = TempDir::new().unwrap();
        let store = open(&dir.path().join("store"));
        fs::create_dir_all(dir.path().join("backups/1/2")).unwrap();
        Member { applier: store.applier(), archive: None, entry_ms: 1, store, dir }
    }

    pub fn backups(&self) -> PathBuf {
        self.dir.path().join("backups")
    }

    /// Archives `count` more entries, as a segment that is complete.
    pub fn segment(&mut self, count: u64) {
        let mut entries = Vec::new();
        for _ in 0..count {
            let value = (self.store.applied().index + 1).to_string().into();
            entries.push(self.apply(Op::Put(PutRequest { key: "k".into(), value, ..Default::default() })));
        }
        self.archive(&entries);
    }

    fn apply(&mut self, op: Op) -> Entry {
        let index = self.store.applied().index + 1;
        let payload = Payload::Command(Command { op: Some(op), auth: None }.encode_to_vec().into());
        let entry = LogEntry { index, term: 1, payload };
        self.applier.apply(std::slice::from_ref(&entry)).unwrap();
        Entry::new(&entry, self.store.revision(), Time { unix_ms: index.cast_signed() * self.entry_ms })
    }

    fn archive(&mut self, entries: &[Entry]) {
        let archive = self.archive.as_mut().unwrap();
        archive.append(entries).unwrap().unwrap();
        archive.complete().unwrap();
    }

    pub fn chain(&mut self) {
        self.chain_for("a test");
    }

    pub(crate) fn chain_for(&mut self, reason: &str) {
        let manifest = ChainManifest {
            format: FORMAT,
            chain: ChainId(rand::random()),
            cluster: 1,
            member: 2,
            name: "m".into(),
            after_index: self.store.applied().index,
            began: Time { unix_ms: self.store.applied().index.cast_signed() * self.entry_ms },
            reason: reason.into(),
        };
        self.archive = Some(Archive::begin(&self.backups().join("1/2"), manifest).unwrap());
    }

    pub fn base(&self) -> PathBuf {
        self.try_base().unwrap()
    }

    fn try_base(&self) -> Result<PathBuf, BackupError> {
        let archive = self.archive.as_ref().unwrap();
        let owner = Owner { cluster: 1, member: 2, name: "m".into() };
        let member_dir = self.member_dir();
        let stop = CancellationToken::new();
        let place = Place { member_dir: &member_dir, chain_dir: archive.dir(), chain: archive.chain(), stop: &stop };
        base::take(&self.store, &owner, &place, &self.dir.path().join("checkpoint"))?;
        Ok(archive.dir().join(base::base_name(self.store.applied().index)))
    }

    /// A full backup as 0.4.0 took it: its tables are shared, and are hard links to the store's.
    pub(crate) fn linked_base(&self) -> PathBuf {
        let dir = self.base();
        let mut manifest: BaseManifest = read_json(&dir.join(MANIFEST)).unwrap().unwrap();
        fs::create_dir_all(self.member_dir().join(SHARED)).unwrap();
        for file in manifest.files.iter_mut().filter(|file| is_table(Path::new(&file.name))) {
            file.is_shared = true;
            let own = dir.join(&file.name);
            let shared = shared_path(&self.member_dir(), &file.sha256);
            // The store may have merged the table since.
            if !shared.exists() && fs::hard_link(self.store_dir().join(&file.name), &shared).is_err() {
                fs::copy(&own, &shared).unwrap();
            }
            fs::remove_file(own).unwrap();
        }
        write_json(&dir.join(MANIFEST), &manifest).unwrap();
        dir
    }

    fn member_dir(&self) -> PathBuf {
        self.backups().join("1/2")
    }

    fn store_dir(&self) -> PathBuf {
        let dir = self.dir.path().join("store");
        dir.join(fs::read_to_string(dir.join("generation")).unwrap().trim())
    }
}

fn is_table(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "sst")
}

/// Restores, and checks that the key has the value of the restored revision.
pub fn restore_to(backups: &Path, goal: Goal) -> Result<Restored, BackupError> {
    let to = TempDir::new().unwrap();
    let membership = Membership { data_dir: Some(to.path().into()), ..Membership::default() };
    let request =
        Request { dir: backups.into(), goal, cluster: None, member: None, chain: None, bump: None, membership };
    let restored = restore(&request, &Progress::hidden())?;
    let store = open(&to.path().join("member/store"));
    assert_eq!(store.revision(), restored.revision);
    let kvs = store.range(&RangeRequest { key: "k".into(), ..Default::default() }).unwrap().kvs;
    let value = kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap());
    assert_eq!(value, (restored.revision > 1).then(|| (restored.revision - 1).to_string()));
    Ok(restored)
}

pub fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = WalkDir::new(dir).sort_by_file_name().into_iter().map(Result::unwrap);
    entries.filter(|entry| entry.file_type().is_file()).map(DirEntry::into_path).collect()
}
