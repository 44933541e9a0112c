//! The master keys of the repositories that a server has opened, in a file for each volume.
//!
//! They spare a key derivation for each task, and let the server replace a password that it no longer knows. Backups
//! work without them, so a failure is only logged.

use std::path::PathBuf;

use host::files;
use restic::{Id, MasterKey};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Opened {
    pub id: Id,
    pub key: MasterKey,
    /// The hash of the repository's `config`, by which it is recognized.
    pub config: Id,
    /// The target in which it was last seen.
    pub target: String,
    /// The [`fingerprint`] of the password that this server last used for it.
    pub password: Id,
    /// The key files, sorted, as they were when this server last looked after its password.
    #[serde(default)]
    pub keys: Vec<Id>,
}

pub fn fingerprint(repository: Id, password: &str) -> Id {
    Id::of(format!("{repository}{password}").as_bytes())
}

pub struct KeyCache(pub PathBuf);

impl KeyCache {
    /// A volume has had several repositories if one was lost.
    pub async fn read(&self, volume: &str) -> Vec<Opened> {
        let read = self.with_file(volume, |path| {
            let json = files::read_if_exists(&path)?.unwrap_or_else(|| "[]".into());
            // The parser's message might quote a key.
            serde_json::from_str::<Vec<Opened>>(&json).map_err(|_| anyhow::anyhow!("{} is damaged", path.display()))
        });
        read.await.unwrap_or_default()
    }

    pub async fn save(&self, volume: &str, opened: &Opened) {
        let mut all = self.read(volume).await;
        all.retain(|other| other.id != opened.id);
        all.push(opened.clone());
        self.with_file(volume, move |path| Ok(files::write(&path, &serde_json::to_string(&all)?, 0o600)?)).await;
    }

    pub async fn remove(&self, volume: &str) {
        self.with_file(volume, |path| Ok(files::remove(&path)?)).await;
    }

    pub async fn volumes(&self) -> Vec<String> {
        let dir = self.0.clone();
        let listed = spawn_blocking(move || target::series::entries(&dir)).await;
        let paths = listed.ok().and_then(Result::ok).unwrap_or_default();
        paths.iter().filter_map(|path| target::series::name(path).strip_suffix(".json")).map(str::to_owned).collect()
    }

    async fn with_file<T: Send + 'static>(
        &self,
        volume: &str,
        work: impl FnOnce(PathBuf) -> anyhow::Result<T> + Send + 'static,
    ) -> Option<T> {
        let path = self.0.join(format!("{volume}.json"));
        let done = spawn_blocking(move || work(path)).await.ok()?;
        done.inspect_err(|error| tracing::warn!(volume, "the cache of master keys: {error:#}")).ok()
    }
}
