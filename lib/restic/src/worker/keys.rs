//! Creates and opens a repository, and changes its password.

use std::sync::Arc;

use rustic_core::{
    ConfigOptions, Credentials, KeyOptions, OpenStatus, Repository, RepositoryBackends, RepositoryOptions,
    repofile::Chunker,
};

use super::{
    backend::{Backend, damaged},
    parent,
};
use crate::{
    error::Error,
    protocol::Request,
    storage::{FileKind, Id},
    types::MasterKey,
};

/// Files are cut at multiples of this, so that a capture can tell the changed blocks by their hashes.
pub const BLOCK_BYTES: usize = 512 << 10;

pub type Open = Repository<OpenStatus>;

fn config() -> ConfigOptions {
    let mut config = ConfigOptions::default();
    config.set_chunker = Some(Chunker::FixedSize);
    config.set_chunk_size = format!("{BLOCK_BYTES} B").parse().ok();
    config.set_compression = Some(1);
    // Several packs are in memory at a time, so they do not grow with the repository.
    config.set_datapack_size = "8 MiB".parse().ok();
    config.set_datapack_growfactor = Some(0);
    config.set_treepack_size = "1 MiB".parse().ok();
    config.set_treepack_growfactor = Some(0);
    config.set_extra_verify = Some(false);
    config
}

fn closed(backend: &Arc<Backend>) -> Result<Repository<()>, Error> {
    let options = RepositoryOptions::default().no_cache(true);
    Repository::new(&options, &RepositoryBackends::new(backend.clone(), None)).map_err(damaged)
}

fn exists() -> bool {
    !parent::list(FileKind::Config).is_empty()
}

fn identity(repository: &Open) -> (Id, MasterKey) {
    (Id(*repository.config().id), MasterKey(repository.key()))
}

pub fn create(backend: &Arc<Backend>, password: String) -> Result<(Id, MasterKey), Error> {
    if exists() {
        return Err(Error::Exists);
    }
    if [FileKind::Snapshot, FileKind::Index, FileKind::Pack].into_iter().any(|kind| !parent::list(kind).is_empty()) {
        return Err(Error::Damaged("it has data, but no config".to_owned()));
    }
    let init =
        || closed(backend)?.init(&Credentials::Password(password), &KeyOptions::default(), &config()).map_err(damaged);
    // If another creation overtakes this one, the storage refuses the config.
    let repository = backend.with_listing(FileKind::Config, Vec::new(), init)?;
    // An interrupted creation leaves a key that fits the password but not the config, and restic tries only one.
    let own = repository.key_id().map(|id| Id(*id));
    remove_keys(parent::list(FileKind::Key).into_iter().filter(|key| Some(key.0) != own));
    Ok(identity(&repository))
}

pub fn unlock(backend: &Arc<Backend>, password: String) -> Result<(Id, MasterKey), Error> {
    if !exists() {
        return Err(Error::NoRepository);
    }
    let credentials = Credentials::Password(password);
    let mut failure = Error::WrongPassword;
    // rustic stops at a key that is damaged, or left over from an interrupted creation.
    for key in parent::list(FileKind::Key) {
        let repository = closed(backend)?;
        match backend.with_listing(FileKind::Key, vec![key], || repository.open(&credentials)) {
            Ok(repository) => return Ok(identity(&repository)),
            Err(error) if error.is_incorrect_password() => {}
            Err(error) => failure = damaged(error),
        }
    }
    Err(failure)
}

pub fn open(backend: &Arc<Backend>, key: &MasterKey) -> Result<Open, Error> {
    closed(backend)?.open(&Credentials::Masterkey(key.0.clone())).map_err(|error| {
        // The config is all that is read, and a wrong key cannot be told from a damaged config.
        match (exists(), error.display_log().contains("MAC check failed")) {
            (false, _) => Error::NoRepository,
            (true, true) => Error::WrongKey,
            (true, false) => damaged(error),
        }
    })
}

pub fn set_password(repository: &Open, password: &str) -> Result<(), Error> {
    // Listed first, so that two calls at the same time do not remove each other's new key.
    let old = parent::list(FileKind::Key);
    add_password(repository, password)?;
    remove_keys(old);
    Ok(())
}

pub fn add_password(repository: &Open, password: &str) -> Result<(), Error> {
    repository.add_key(password, &KeyOptions::default()).map(drop).map_err(damaged)
}

fn remove_keys(keys: impl IntoIterator<Item = (Id, u64)>) {
    for (id, _) in keys {
        parent::request(Request::Remove(FileKind::Key, id), &[]);
    }
}
