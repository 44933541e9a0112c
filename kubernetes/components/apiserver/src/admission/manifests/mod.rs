//! Webhooks and policies from a plugin's `staticManifestsDir` (`ManifestBasedAdmissionControlConfig`).
//!
//! They are in force before the first request, run before those in the API, and cannot be changed through the API. So
//! they also apply to the admission objects themselves. Invalid files stop the start. Later they leave the last valid
//! ones in force.

pub(crate) mod files;
mod objects;
#[cfg(test)]
mod tests;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::RwLock;
use tracing::{info, warn};

pub use self::objects::Loaded;
use crate::metrics::manifests::Reloads;

pub const GATE: &str = "ManifestBasedAdmissionControlConfig";
/// The end of all names in manifests. The API refuses new objects with such a name.
pub const STATIC_SUFFIX: &str = ".static.k8s.io";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Why a directory of manifests cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error("staticManifestsDir requires the {GATE} feature gate to be enabled")]
    Disabled,
    #[error("staticManifestsDir: Invalid value: {0:?}: must be an absolute file path")]
    Relative(PathBuf),
    #[error("{}: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{}: {source}", path.display())]
    InFile { path: PathBuf, source: Box<ManifestError> },
    #[error("{kind} {name:?}: {source}")]
    InObject { kind: String, name: String, source: Box<ManifestError> },
    #[error("the file is not text in UTF-8, or in UTF-16 with a byte order mark")]
    Encoding,
    #[error(transparent)]
    Syntax(#[from] schema::DecodeError),
    #[error("a list may have only apiVersion, kind, metadata and items, and its items must be objects")]
    List,
    #[error("this directory may contain only {0} of admissionregistration.k8s.io/v1")]
    Kind(String),
    #[error("{0}")]
    Invalid(String),
    #[error("the name must end with {STATIC_SUFFIX:?}")]
    Suffix,
    #[error("duplicate name")]
    Duplicate,
    #[error("{0} is not supported for static manifests")]
    Reference(&'static str),
    #[error("binding {binding:?} references policy {policy:?} which does not exist in the manifest directory")]
    NoPolicy { binding: String, policy: String },
}

/// The manifests of all plugins.
#[derive(Default)]
pub struct Manifests {
    pub mutating_webhooks: Source,
    pub validating_webhooks: Source,
    pub mutating_policies: Source,
    pub validating_policies: Source,
}

impl Manifests {
    /// Loads a plugin's directory. `is_allowed` is the value of the feature gate.
    pub fn open(&mut self, plugin: &str, path: &Path, is_allowed: bool) -> Result<(), ManifestError> {
        if path.as_os_str().is_empty() {
            return Ok(());
        }
        if !is_allowed {
            return Err(ManifestError::Disabled);
        }
        if !path.is_absolute() {
            return Err(ManifestError::Relative(path.to_owned()));
        }
        let (source, kinds): (_, &'static [&str]) = match plugin {
            "MutatingAdmissionWebhook" => (&mut self.mutating_webhooks, &["MutatingWebhookConfiguration"]),
            "ValidatingAdmissionWebhook" => (&mut self.validating_webhooks, &["ValidatingWebhookConfiguration"]),
            "MutatingAdmissionPolicy" => {
                (&mut self.mutating_policies, &["MutatingAdmissionPolicy", "MutatingAdmissionPolicyBinding"])
            }
            _ => (&mut self.validating_policies, &["ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding"]),
        };
        let files = files::read(path)?;
        let current = Current { loaded: Arc::new(objects::load(&files, kinds)?), hash: files::hash(&files) };
        let directory = Directory { plugin: plugin.to_owned(), path: path.to_owned(), kinds, current: current.into() };
        source.0 = Some(Arc::new(directory));
        Ok(())
    }

    /// Reloads the directories whenever they change. `server_id` identifies this API server in metrics.
    pub async fn follow(&self, server_id: &str) {
        let server_hash = files::sha256(server_id.as_bytes());
        let sources =
            [&self.mutating_webhooks, &self.validating_webhooks, &self.mutating_policies, &self.validating_policies];
        let directories = sources.into_iter().filter_map(|source| source.0.as_ref());
        futures::future::join_all(directories.map(|directory| directory.follow(&server_hash))).await;
    }
}

/// The manifests of one plugin, if it has any.
#[derive(Default)]
pub struct Source(Option<Arc<Directory>>);

impl Source {
    pub fn loaded(&self) -> Option<Arc<Loaded>> {
        self.0.as_ref().map(|directory| directory.current.read().loaded.clone())
    }
}

struct Directory {
    plugin: String,
    path: PathBuf,
    kinds: &'static [&'static str],
    current: RwLock<Current>,
}

struct Current {
    loaded: Arc<Loaded>,
    hash: String,
}

impl Directory {
    /// Returns whether the files have changed. On an error, the previous ones stay in force.
    fn reload(&self) -> Result<bool, ManifestError> {
        let files = files::read(&self.path)?;
        let hash = files::hash(&files);
        if hash == self.current.read().hash {
            return Ok(false);
        }
        let loaded = Arc::new(objects::load(&files, self.kinds)?);
        *self.current.write() = Current { loaded, hash };
        Ok(true)
    }

    async fn follow(self: &Arc<Self>, server_hash: &str) {
        let plugin = self.plugin.as_str();
        let mut metrics = Reloads::new(plugin, server_hash);
        metrics.succeeded(&self.current.read().hash);
        let mut last_error = None;
        loop {
            // Poll, because a watch on the directory would miss a change of a link's target, or a new mount.
            tokio::time::sleep(POLL_INTERVAL).await;
            let directory = self.clone();
            let reloaded = match tokio::task::spawn_blocking(move || directory.reload()).await {
                Ok(reloaded) => reloaded.map_err(|error| error.to_string()),
                Err(panic) => Err(panic.to_string()),
            };
            match &reloaded {
                Ok(false) if last_error.is_none() => {}
                Ok(_) => {
                    info!(plugin, path = %self.path.display(), "reloaded the static admission manifests");
                    metrics.succeeded(&self.current.read().hash);
                }
                Err(error) if last_error.as_ref() == Some(error) => {}
                Err(error) => {
                    warn!(plugin, error, "reload failed; keeping the previous static admission manifests");
                    metrics.failed();
                }
            }
            last_error = reloaded.err();
        }
    }
}
