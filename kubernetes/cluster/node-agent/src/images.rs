//! Imports the archives in `--images-dir` into containerd, and tells the kubelet which images to keep.

use std::{
    collections::{BTreeMap, HashMap},
    fs::File,
    io::{self, Read, Seek as _, Write},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use host::{
    directory::{self, Listing, POLL_INTERVAL, Version},
    failures::Tracker,
    files,
};
use schema::ObjectExt as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use terminal::progress::Step;
use tokio::sync::watch;

use crate::compressed::Compressed;

const EXTENSIONS: [&str; 10] = ["tar", "gz", "tgz", "zst", "tzst", "xz", "txz", "bz2", "tbz", "lz4"];
const MAX_INDEX_SIZE: u64 = 16 << 20;
const PART: &str = "images";
/// How long the runtime may take to list the images of an import.
const LISTED_WITHIN: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(3600);

#[derive(Clone)]
pub struct Importer {
    pub directory: PathBuf,
    /// Remembers what is imported, so that a restart does not read all archives again.
    pub state_file: PathBuf,
    /// containerd's socket.
    pub socket: String,
    /// The names of all imported images, or `None` during an import.
    pub names: watch::Sender<Option<Vec<String>>>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Imported {
    version: Version,
    names: Vec<String>,
    /// Why the last attempt has failed. The names are then those of an earlier version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

type State = BTreeMap<String, Imported>;

/// Without a readable file, all archives are imported again.
fn saved_state(state_file: &Path) -> State {
    let saved = files::read_if_exists(state_file).ok().flatten();
    saved.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
}

impl Importer {
    /// Returns only on an error that concerns all archives. The kubelet does not wait for the next attempt.
    pub async fn run(self) -> anyhow::Result<()> {
        let mut state = saved_state(&self.state_file);
        let result = self.follow(&mut state).await;
        self.publish(&state);
        result
    }

    async fn follow(&self, state: &mut State) -> anyhow::Result<()> {
        let mut list = directory::poller(PART, &self.directory, &EXTENSIONS);
        let mut previous = list()?;
        if !previous.is_empty() {
            self.forget_removed(state).await?;
        }
        let mut failures = HashMap::new();
        let tracker = Tracker::new(PART);
        loop {
            let listing = list()?;
            let before = state.clone();
            state.retain(|path, _| listing.keys().any(|listed| listed.to_string_lossy() == *path));
            // A file that is still being copied changes between two polls.
            let settled = listing.iter().filter(|(path, version)| previous.get(*path) == Some(version));
            let settled = settled.map(|(path, version)| (path.clone(), *version)).collect();
            self.import_new(&settled, state, &mut failures).await?;
            self.publish(state);
            let failed = state.iter().filter_map(|(file, imported)| Some((file, imported.error.as_ref()?)));
            tracker.set(failed.map(|(file, error)| format!("the archive {file} is not imported: {error}")).collect());
            if *state != before {
                files::write(&self.state_file, &serde_json::to_string(state)?, 0o600)?;
            }
            previous = listing;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn import_new(
        &self,
        listing: &Listing,
        state: &mut State,
        failures: &mut HashMap<PathBuf, (Version, Instant, Duration)>,
    ) -> anyhow::Result<()> {
        failures.retain(|path, (version, ..)| listing.get(path) == Some(version));
        for (path, &version) in listing {
            let file = path.to_string_lossy().into_owned();
            let is_waiting = failures.get(path).is_some_and(|(_, failed, backoff)| failed.elapsed() < *backoff);
            if is_waiting
                || state.get(&file).is_some_and(|imported| imported.version == version && imported.error.is_none())
            {
                continue;
            }
            self.check_runtime().await?;
            self.names.send_replace(None);
            match import_file(&self.socket, path).await {
                Ok(names) => {
                    tracing::info!(file, images = names.join(" "), "imported");
                    failures.remove(path);
                    state.insert(file, Imported { version, names, error: None });
                }
                Err(error) => {
                    tracing::error!(file, "the image archive is not imported: {error:#}");
                    let entry = state.entry(file).or_insert(Imported { version, names: Vec::new(), error: None });
                    entry.error = Some(format!("{error:#}"));
                    let backoff = failures.get(path).map_or(BACKOFF_MIN, |(.., last)| BACKOFF_MAX.min(*last * 4));
                    failures.insert(path.clone(), (version, Instant::now(), backoff));
                }
            }
        }
        Ok(())
    }

    fn publish(&self, state: &State) {
        self.names.send_replace(Some(state.values().flat_map(|imported| imported.names.clone()).collect()));
    }

    /// CRI has no call that imports an image. A runtime that does not answer is left for `ctr` to report.
    async fn check_runtime(&self) -> anyhow::Result<()> {
        let Ok(runtime) = kubelet::inspect::runtime(&self.socket).await else { return Ok(()) };
        ensure!(
            runtime.name == "containerd",
            "the archives in {} are not imported: that needs containerd, and the runtime is {}. Load them with that \
             runtime's tools, such as `podman load` for CRI-O, and remove them from the directory",
            self.directory.display(),
            runtime.name
        );
        Ok(())
    }

    /// Forgets the archives of which an image is gone. It waits for containerd, without which no pod starts either.
    async fn forget_removed(&self, state: &mut State) -> anyhow::Result<()> {
        kubelet::runtime_settings(&self.socket).await?;
        self.check_runtime().await?;
        for (file, imported) in state.clone() {
            if !missing(&self.socket, &imported.names).await?.is_empty() {
                state.remove(&file);
            }
        }
        Ok(())
    }
}

fn ctr(socket: &str) -> Command {
    let mut ctr = Command::new("ctr");
    ctr.args(["--address", socket, "--namespace", "k8s.io", "images"]);
    ctr
}

async fn import_file(socket: &str, path: &Path) -> anyhow::Result<Vec<String>> {
    let file = tokio::fs::File::open(path).await?;
    let mut step = Step::with_bytes(&format!("Importing the images in {path:?}"), file.metadata().await?.len());
    let file = file.into_std().await;
    // The two descriptors share their offset.
    let mut shared = file.try_clone()?;
    import(socket, file, move || step.set_bytes(shared.stream_position().unwrap_or_default())).await
}

/// Imports an archive, which may be a pipe, into the containerd at `socket`. Returns the names of its images, and fails
/// unless pods would find each of them.
pub async fn import(
    socket: &str,
    archive: File,
    on_read: impl FnMut() + Send + 'static,
) -> anyhow::Result<Vec<String>> {
    let address = socket.to_owned();
    let load = move || -> anyhow::Result<Vec<String>> {
        stream(&address, archive, on_read)?.iter().map(|name| qualify(&address, name)).collect()
    };
    let names = tokio::task::spawn_blocking(load).await??;
    // The CRI plugin learns of new images through events, and sends none itself.
    let deadline = Instant::now() + LISTED_WITHIN;
    let mut unlisted = missing(socket, &names).await?;
    while !unlisted.is_empty() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL / 10).await;
        unlisted = missing(socket, &unlisted).await?;
    }
    ensure!(
        unlisted.is_empty(),
        "the runtime has no usable image {}. An image needs a tag, and must be built for this machine's CPU ({}), as \
         with `docker build --platform`",
        unlisted.join(", "),
        std::env::consts::ARCH
    );
    Ok(names)
}

/// The names under which pods would find no image.
async fn missing(socket: &str, names: &[String]) -> anyhow::Result<Vec<String>> {
    let mut missing = Vec::new();
    for name in names {
        if !kubelet::inspect::has_image(socket, name).await? {
            missing.push(name.clone());
        }
    }
    Ok(missing)
}

/// containerd keeps a short name of an OCI archive as it is, but CRI looks only for full ones. Returns the full name.
fn qualify(socket: &str, name: &str) -> anyhow::Result<String> {
    let full = qualified(name);
    if full != name {
        let output = ctr(socket).args(["tag", "--force", "--", name, &full]).output().context("ctr")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(full)
}

/// Streams an archive into `ctr`. Returns the names that it gives to its images.
fn stream(socket: &str, archive: File, on_read: impl FnMut()) -> anyhow::Result<Vec<String>> {
    let archive = Compressed::detect(archive)?;
    let (from, to) = io::pipe()?;
    let decompressor = std::thread::spawn(move || archive.decompress(to));
    let importer =
        ctr(socket).args(["import", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let importer = importer.context("ctr");
    let result = importer.and_then(|mut importer| {
        let to = importer.stdin.take().context("no pipe")?;
        let names = image_names(Tee { from, to, on_read });
        let output = importer.wait_with_output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        names.context("not a complete tar archive")
    });
    // A damaged archive is the cause of what `ctr` reports.
    decompressor.join().expect("the decompressor does not panic")?;
    let names = result?;
    ensure!(!names.is_empty(), "its images have no names: save them by name, not by ID");
    Ok(names)
}

/// Passes on what is read. `ctr` may stop reading before the end, and reports its own errors.
struct Tee<R, W, F> {
    from: R,
    to: W,
    on_read: F,
}

impl<R: Read, W: Write, F: FnMut()> Read for Tee<R, W, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.from.read(buffer)?;
        let _ = self.to.write_all(&buffer[..length]);
        (self.on_read)();
        Ok(length)
    }
}

/// The names under which containerd imports the images: from an OCI layout's index, or else from Docker's manifest.
fn image_names(archive: impl Read) -> anyhow::Result<Vec<String>> {
    let mut archive = tar::Archive::new(io::BufReader::with_capacity(1 << 16, archive));
    let mut index = Value::Null;
    let mut manifest = Value::Null;
    for entry in archive.entries()? {
        let entry = entry?;
        let target = match entry.path_bytes().strip_prefix(b"./").unwrap_or(&entry.path_bytes()) {
            b"index.json" => &mut index,
            b"manifest.json" => &mut manifest,
            _ => continue,
        };
        *target = serde_json::from_reader(entry.take(MAX_INDEX_SIZE))?;
    }
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    if index.is_null() {
        let tags = manifest.items("").iter().flat_map(|image| image.items("/RepoTags"));
        return Ok(tags.filter_map(Value::as_str).map(qualified).collect());
    }
    let name = |image: &Value| {
        let annotation = |key: &str| image["annotations"][key].as_str();
        // The standard annotation may be a tag alone.
        let standard = annotation("org.opencontainers.image.ref.name").filter(|name| name.contains(['/', ':', '@']));
        annotation("io.containerd.image.name").or(standard).map(str::to_owned)
    };
    Ok(index.items("/manifests").iter().filter_map(name).collect())
}

/// `nginx:1` is `docker.io/library/nginx:1`.
fn qualified(name: &str) -> String {
    let (host, path) = match name.split_once('/') {
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (host, path),
        _ => ("docker.io", name),
    };
    if host == "docker.io" && !path.contains('/') { format!("{host}/library/{path}") } else { format!("{host}/{path}") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn names(path: &str, content: &Value) -> Vec<String> {
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        let content = content.to_string();
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, path, content.as_bytes()).unwrap();
        image_names(&archive.into_inner().unwrap()[..]).unwrap()
    }

    #[test]
    fn names_are_those_that_containerd_gives() {
        let docker = json!([{"RepoTags": ["nginx:1", "me/app:2", "r.example:5000/a:3"]}, {"RepoTags": null}]);
        assert_eq!(
            names("manifest.json", &docker),
            ["docker.io/library/nginx:1", "docker.io/me/app:2", "r.example:5000/a:3"]
        );
        let oci = json!({"manifests": [
            {"annotations": {"io.containerd.image.name": "r.example/a:1", "org.opencontainers.image.ref.name": "1"}},
            {"annotations": {"org.opencontainers.image.ref.name": "r.example/b:2"}},
            {"annotations": {"org.opencontainers.image.ref.name": "latest"}},
        ]});
        assert_eq!(names("./index.json", &oci), ["r.example/a:1", "r.example/b:2"]);
    }
}
