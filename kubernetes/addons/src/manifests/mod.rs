//! Applies the files in `--manifests-dir`, and applies them again when a file or one of its objects changes.
//!
//! Every server does so with its own directory. No object is ever deleted.

mod apply;
mod files;

use std::{
    collections::{BTreeMap, HashMap},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use api_client::Client;
use cluster_config::yaml::Place;
use host::{
    directory::{self, POLL_INTERVAL, Version},
    supervisor::Supervisor,
};
use schema::ObjectExt as _;

use self::{
    apply::{Applied, Applier},
    files::{EXTENSIONS, Manifest},
};

const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// One object of a file, and how its last apply went.
struct Entry {
    manifest: Manifest,
    /// The file's modification time.
    modified: i64,
    /// An earlier manifest for the same object.
    duplicate_of: Option<Place>,
    /// Known after the first apply. Such an object may still have a namespace in its manifest.
    is_cluster_scoped: bool,
    applied: Option<Applied>,
    failures: u32,
    retry_at: Instant,
    logged: String,
}

/// `server` is this machine's node name.
pub fn start(supervisor: &mut Supervisor, client: &Client, directory: &Path, server: &str) {
    let (client, directory, server) = (client.clone(), directory.to_owned(), server.to_owned());
    supervisor.spawn("manifests", move |stop| {
        let run = run(Applier::new(client.clone(), server.clone()), directory.clone());
        async move { stop.run_until_cancelled(run).await.unwrap_or(Ok(())).map_err(|error| format!("{error:#}")) }
    });
}

/// The errors that can be found without a cluster.
pub fn check(directory: &Path) -> Vec<String> {
    match directory::list(directory, &EXTENSIONS) {
        Ok((listing, refused)) => {
            let errors = listing.keys().filter_map(|path| files::read(path).err());
            errors.map(|error| format!("{error:#}")).chain(refused).collect()
        }
        Err(error) => vec![format!("--manifests-dir {error:#}")],
    }
}

async fn run(mut applier: Applier, directory: PathBuf) -> anyhow::Result<()> {
    let mut files: BTreeMap<PathBuf, (Version, Vec<Entry>)> = BTreeMap::new();
    let mut list = directory::poller(&directory, &EXTENSIONS);
    let mut previous = list()?;
    loop {
        let listing = list()?;
        let count = files.len();
        files.retain(|path, _| listing.contains_key(path));
        let mut has_changed = files.len() < count;
        // A file that is still being written changes between two polls. Applying half of it would remove fields.
        for (path, version) in listing.iter().filter(|(path, version)| previous.get(*path) == Some(version)) {
            if files.get(path).is_none_or(|(known, _)| known != version) {
                files.insert(path.clone(), (*version, load(path, version)));
                has_changed = true;
            }
        }
        previous = listing;
        if has_changed {
            applier.retain(files.values().flat_map(|(_, entries)| entries).map(|entry| &entry.manifest));
        }
        let mut entries: Vec<&mut Entry> = files.values_mut().flat_map(|(_, entries)| entries).collect();
        if has_changed {
            // New files may supply what failed objects have lacked.
            entries.iter_mut().for_each(|entry| entry.retry_at = Instant::now());
        }
        if has_changed || entries.iter().any(|entry| entry.is_due()) {
            mark_duplicates(&mut entries);
        }
        entries.retain(|entry| entry.is_due());
        entries.sort_by_key(|entry| !["Namespace", "CustomResourceDefinition"].contains(&entry.manifest.kind()));
        for entry in entries {
            entry.apply(&mut applier).await;
        }
        // Poll, because failed manifests become due again with time, without a change of any file.
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn load(path: &Path, version: &Version) -> Vec<Entry> {
    let manifests = files::read(path).inspect_err(|error| tracing::error!("{error:#}; the file is not applied"));
    let entry = |manifest| Entry {
        manifest,
        modified: version.modified,
        duplicate_of: None,
        is_cluster_scoped: false,
        applied: None,
        failures: 0,
        retry_at: Instant::now(),
        logged: String::new(),
    };
    manifests.unwrap_or_default().into_iter().map(entry).collect()
}

/// Two manifests for one object would undo each other for ever, so only the first counts.
fn mark_duplicates(entries: &mut [&mut Entry]) {
    let mut seen = HashMap::new();
    for entry in entries {
        let Manifest { object, place } = &entry.manifest;
        let namespace =
            if entry.is_cluster_scoped || object.namespace().is_empty() { "default" } else { object.namespace() };
        let key = [entry.manifest.group(), entry.manifest.kind(), namespace, object.name()].map(str::to_owned);
        entry.duplicate_of = seen.get(&key).cloned();
        seen.entry(key).or_insert_with(|| place.clone());
        if let Some(first) = &entry.duplicate_of {
            entry.applied = None;
            entry.warn(format!("{first} has the same object"));
        }
    }
}

impl Entry {
    fn is_due(&self) -> bool {
        self.duplicate_of.is_none()
            && self.retry_at <= Instant::now()
            && self.applied.as_ref().is_none_or(Applied::is_outdated)
    }

    async fn apply(&mut self, applier: &mut Applier) {
        match applier.apply(&self.manifest, self.modified).await {
            Ok(applied) => {
                if let Some(other) = &applied.overridden_by {
                    self.warn(format!("{other} differs and is newer"));
                } else if self.applied.is_none() || !self.logged.is_empty() {
                    tracing::info!("{}: {} is applied", self.manifest.place, self.name());
                    self.logged.clear();
                }
                self.is_cluster_scoped = applied.namespace.is_empty();
                (self.applied, self.failures) = (Some(applied), 0);
            }
            Err(error) => {
                // The first attempt often comes a moment before the object's CRD is established.
                if self.failures > 0 {
                    self.warn(format!("{error:#}"));
                }
                self.retry_at = Instant::now() + BACKOFF_MAX.min(POLL_INTERVAL * ((1 << self.failures.min(8)) - 1));
                (self.applied, self.failures) = (None, self.failures.saturating_add(1));
            }
        }
    }

    fn name(&self) -> String {
        format!("{} {:?}", self.manifest.kind(), self.manifest.object.name())
    }

    /// A reason that repeats is logged once.
    fn warn(&mut self, reason: String) {
        if reason != self.logged {
            tracing::warn!("{}: {} is not applied: {reason}", self.manifest.place, self.name());
            self.logged = reason;
        }
    }
}
