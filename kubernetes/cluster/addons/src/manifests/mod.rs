//! Applies the files in `--manifests-dir`, and applies them again when a file or one of its objects changes.
//!
//! Every server does so with its own directory. No object is ever deleted.

mod apply;
mod errors;
mod files;
mod writers;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use api_client::Client;
use cluster_config::yaml::{self, Place};
use host::{
    directory::{self, Listing, POLL_INTERVAL, Version},
    supervisor::Supervisor,
};
use schema::ObjectExt as _;

pub use self::apply::ListServers;
use self::{
    apply::{Applied, Applier},
    errors::Publisher,
    files::{EXTENSIONS, Manifest},
};

const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The size limit of a file. An operator's CustomResourceDefinitions can take over 10 MiB.
const MAX_MEBIBYTES: u64 = 64;
const SKIP: &str = "skip";

/// One version of a file, and its objects.
struct Loaded {
    version: Version,
    /// False if it cannot be read or parsed, which says nothing about the objects that it is meant to have.
    is_valid: bool,
    entries: Vec<Entry>,
}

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
pub fn start(supervisor: &mut Supervisor, client: &Client, directory: &Path, server: &str, servers: ListServers) {
    let client = client.clone();
    let directory = directory.to_owned();
    let server = server.to_owned();
    supervisor.spawn("manifests", move |stop| {
        let applier = Applier::new(client.clone(), server.clone(), servers.clone());
        let run = run(applier, Publisher::new(client.clone(), server.clone()), directory.clone());
        async move { stop.run_until_cancelled(run).await.unwrap_or(Ok(())).map_err(|error| format!("{error:#}")) }
    });
}

/// The errors that can be found without a cluster.
pub fn check(directory: &Path) -> Vec<String> {
    match list(directory) {
        Ok((listing, refused)) => {
            let errors =
                listing.keys().filter_map(|path| parse(path, yaml::read_text_up_to(path, MAX_MEBIBYTES)).err());
            errors.map(|error| format!("{error:#}")).chain(refused).collect()
        }
        Err(error) => vec![format!("--manifests-dir {error:#}")],
    }
}

/// Like [`directory::list`]. As in k3s, a file `NAME.skip` leaves out the manifests called `NAME`, in any subdirectory.
fn list(directory: &Path) -> anyhow::Result<(Listing, Vec<String>)> {
    let (mut listing, refused) = directory::list(directory, &[&EXTENSIONS[..], &[SKIP]].concat())?;
    let is_skip = |path: &Path| path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case(SKIP));
    let skips: Vec<PathBuf> = listing.keys().filter(|path| is_skip(path)).cloned().collect();
    listing.retain(|path, _| !is_skip(path) && skips.iter().all(|skip| skip.file_stem() != path.file_name()));
    Ok((listing, refused))
}

async fn run(mut applier: Applier, mut publisher: Publisher, directory: PathBuf) -> anyhow::Result<()> {
    let mut files: BTreeMap<PathBuf, Loaded> = BTreeMap::new();
    let mut previous = list(&directory)?.0;
    let mut ignored = Vec::new();
    let mut still_open = HashSet::new();
    let mut release_at = None;
    loop {
        let (listing, refused) = list(&directory)?;
        refused.iter().filter(|message| !ignored.contains(*message)).for_each(|message| tracing::error!("{message}"));
        ignored = refused;
        let count = files.len();
        files.retain(|path, _| listing.contains_key(path));
        still_open.retain(|path| listing.contains_key(path));
        let mut has_changed = files.len() < count;
        // A file that changes between two polls is still being written, maybe by appends or from another machine.
        for (path, version) in listing.iter().filter(|(path, version)| previous.get(*path) == Some(version)) {
            if files.get(path).is_some_and(|known| known.version == *version) {
                continue;
            }
            if let Some(text) = writers::unless_written(path, || yaml::read_text_up_to(path, MAX_MEBIBYTES)) {
                files.insert(path.clone(), load(parse(path, text), *version));
                still_open.remove(path);
                has_changed = true;
            } else if still_open.insert(path.clone()) {
                tracing::info!("{} is open for writing, and is applied when it is closed", path.display());
            }
        }
        // Not at once, because a file that was renamed is loaded one poll after its old name is gone.
        if has_changed {
            release_at = Some(Instant::now() + POLL_INTERVAL);
        } else if release_at.is_some_and(|due| due <= Instant::now()) && listing == previous {
            let released = release(&mut applier, &files, &listing).await;
            let released = released.inspect_err(|error| tracing::warn!("releasing a removed manifest: {error:#}"));
            release_at = released.is_err().then(|| Instant::now() + BACKOFF_MAX);
        }
        previous = listing;
        if has_changed {
            applier.retain(files.values().flat_map(|file| &file.entries).map(|entry| &entry.manifest));
        }
        let mut entries: Vec<&mut Entry> = files.values_mut().flat_map(|file| &mut file.entries).collect();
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
        publisher.publish([errors(&files), ignored.clone()].concat()).await;
        // Poll, because failed manifests become due again with time, without a change of any file.
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What is not applied. Messages that may quote a Secret's values stay on this machine.
fn errors(files: &BTreeMap<PathBuf, Loaded>) -> Vec<String> {
    let mut errors = Vec::new();
    for (path, file) in files {
        if !file.is_valid {
            errors.push(format!("{} cannot be read or parsed: `rudder check-config` says why", path.display()));
        }
        for entry in file.entries.iter().filter(|entry| entry.applied.is_none() && !entry.logged.is_empty()) {
            let reason = if entry.manifest.kind() == "Secret" { "the server's log says why" } else { &entry.logged };
            errors.push(format!("{}: {} is not applied: {reason}", entry.manifest.place, entry.name()));
        }
    }
    errors
}

/// Releases the objects that have been removed from the directory.
async fn release(applier: &mut Applier, files: &BTreeMap<PathBuf, Loaded>, listing: &Listing) -> anyhow::Result<()> {
    let wanted: HashSet<_> = files.values().flat_map(|file| &file.entries).map(|entry| entry.manifest.id()).collect();
    let is_known = |path: &Path| files.get(path).map_or(!listing.contains_key(path), |file| file.is_valid);
    applier.release(|id, file| !wanted.contains(id) && is_known(Path::new(file))).await
}

fn parse(path: &Path, text: anyhow::Result<String>) -> anyhow::Result<Vec<Manifest>> {
    files::parse(&path.display().to_string(), &text?)
}

fn load(manifests: anyhow::Result<Vec<Manifest>>, version: Version) -> Loaded {
    let manifests = manifests.inspect_err(|error| tracing::error!("{error:#}; the file is not applied"));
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
    let is_valid = manifests.is_ok();
    Loaded { version, is_valid, entries: manifests.unwrap_or_default().into_iter().map(entry).collect() }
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
                // The wait for the next poll is part of the delay.
                let delay = host::backoff::delay(POLL_INTERVAL, BACKOFF_MAX, self.failures);
                self.retry_at = Instant::now() + (delay - POLL_INTERVAL);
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
