//! The file source: it reads static pods from the manifest directory, and watches it with inotify.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

use std::{
    collections::HashMap,
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use ::host::failures::Tracker;
use api_types::{ApiObject, core::Pod};
use futures::StreamExt;
use inotify::{Inotify, WatchMask};
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::warn;

use super::decode;

const PART: &str = "static pods";
/// How often the files are read again without an inotify event (upstream's `fileCheckFrequency`).
const CHECK_PERIOD: Duration = Duration::from_secs(20);
/// An editor may write a file in several steps.
const DEBOUNCE: Duration = Duration::from_millis(20);
/// Bytes.
const MAX_SIZE: u64 = 10 << 20;

/// Sends all pods in the directory or file, at the start and after each change. Runs until the caller drops the future.
pub async fn watch(path: PathBuf, node: String, pods: watch::Sender<Option<Vec<Arc<Pod>>>>) {
    let manifests = Arc::<Mutex<Manifests>>::default();
    let mut reported = Vec::new();
    let directory = Tracker::new(PART);
    loop {
        let manifests = manifests.clone();
        let own = path.clone();
        let node = node.clone();
        // The watch starts before the read, so that no change is missed. The manifests may be on a share that hangs.
        let read = move || Ok((inotify_events(&own), manifests.lock().read(&own, &node, Instant::now())));
        let (events, found) = match crate::blocking::with_descriptors(&path, read).await {
            Ok(results) => results,
            Err(error) => (Err(io::ErrorKind::Interrupted.into()), Err(error)),
        };
        match found {
            Ok((found, problems)) => {
                directory.succeeded();
                for problem in problems.iter().filter(|problem| !reported.contains(*problem)) {
                    warn!("static pod manifest {problem}");
                }
                reported = problems;
                pods.send_if_modified(|pods| {
                    let new = pods.as_ref() != Some(&found);
                    *pods = Some(found);
                    new
                });
            }
            // The pods of the last successful read keep running.
            Err(error) => {
                warn!(path = %path.display(), %error, "static pods cannot be read");
                directory.failed(format!("{} cannot be read: {error}", path.display()));
            }
        }
        match events {
            Ok(mut events) => drop(tokio::time::timeout(CHECK_PERIOD, events.next()).await),
            Err(_) => tokio::time::sleep(CHECK_PERIOD).await,
        }
        tokio::time::sleep(DEBOUNCE).await;
    }
}

fn inotify_events(path: &Path) -> io::Result<inotify::EventStream<[u8; 1024]>> {
    let inotify = Inotify::init()?;
    let mask = WatchMask::CREATE | WatchMask::CLOSE_WRITE | WatchMask::DELETE | WatchMask::MOVE | WatchMask::ATTRIB;
    inotify.watches().add(path, mask)?;
    inotify.into_event_stream([0; 1024])
}

struct Manifests {
    /// By file: its last valid pod, and since when the file has been invalid.
    by_file: HashMap<PathBuf, (Arc<Pod>, Option<Instant>)>,
    invalid: Tracker,
}

impl Default for Manifests {
    fn default() -> Self {
        Self { by_file: HashMap::new(), invalid: Tracker::new(PART) }
    }
}

impl Manifests {
    /// The pods, and errors and warnings that each begin with a file's path. A missing directory has no pods.
    fn read(&mut self, path: &Path, node: &str, now: Instant) -> io::Result<(Vec<Arc<Pod>>, Vec<String>)> {
        let files = files(path)?;
        self.by_file.retain(|file, _| files.contains(file));
        let (mut pods, mut problems): (Vec<(&Path, Arc<Pod>)>, _) = Default::default();
        let mut invalid = Vec::new();
        for file in &files {
            let mut report = |text: String| Vec::push(&mut problems, format!("{}: {text}", file.display()));
            match contents(file).and_then(|bytes| decode::pod(&bytes, file, node)) {
                Ok((pod, warnings)) => {
                    warnings.into_iter().for_each(&mut report);
                    self.by_file.insert(file.clone(), (Arc::new(pod), None));
                }
                Err(error) => {
                    report(error.to_string());
                    invalid.push(format!("{} is not a valid manifest: {error}", file.display()));
                    // As upstream, the pod survives a file that is being written, but not one that stays invalid,
                    // unless that file is the whole path.
                    let since = self.by_file.get_mut(file).map(|(_, since)| *since.get_or_insert(now));
                    if file != path && since.is_some_and(|since| now >= since + CHECK_PERIOD) {
                        self.by_file.remove(file);
                    }
                }
            }
            let Some((pod, _)) = self.by_file.get(file) else { continue };
            let same = |other: &Pod| {
                (other.namespace(), other.name()) == (pod.namespace(), pod.name()) || other.uid() == pod.uid()
            };
            match pods.iter().find(|(_, other)| same(other)) {
                Some((first, _)) => {
                    report(format!("ignored, because {} has a pod of the same name or uid", first.display()))
                }
                None => pods.push((file, pod.clone())),
            }
        }
        self.invalid.set(invalid);
        Ok((pods.into_iter().map(|(_, pod)| pod).collect(), problems))
    }
}

/// Sorted by name, without hidden files.
fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => {
            let mut files = fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
            files.retain(|file| file.file_name().is_some_and(|name| !name.as_encoded_bytes().starts_with(b".")));
            files.sort();
            Ok(files)
        }
        Ok(_) => Ok(vec![path.to_owned()]),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn contents(file: &Path) -> Result<Vec<u8>, decode::Error> {
    if !fs::metadata(file)?.is_file() {
        return Err(decode::Error::NotFile);
    }
    let mut bytes = Vec::new();
    let length = fs::File::open(file)?.take(MAX_SIZE + 1).read_to_end(&mut bytes)?;
    if length as u64 > MAX_SIZE { Err(decode::Error::TooLarge) } else { Ok(bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POD: &str = "kind: Pod\napiVersion: v1\nmetadata: {name: web}\nspec: {containers: [{name: c, image: i}]}\n";

    fn read(path: &Path, node: &str) -> io::Result<(Vec<Arc<Pod>>, Vec<String>)> {
        Manifests::default().read(path, node, Instant::now())
    }

    #[test]
    fn a_backup_copy_is_named_and_does_not_win() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("a.yaml"), POD.replace("image: i", "image: new")).unwrap();
        fs::write(directory.path().join("a.yaml.bak"), POD).unwrap();
        let (pods, problems) = read(directory.path(), "n").unwrap();
        assert_eq!((pods.len(), pods[0].spec.containers[0].image.as_str()), (1, "new"));
        assert!(problems[0].contains("a.yaml.bak: ignored") && problems[0].contains("a.yaml has"), "{problems:?}");
    }

    #[test]
    fn a_pod_outlasts_an_invalid_manifest_for_a_while() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a.yaml");
        let start = Instant::now();
        for (path, in_the_end) in [(directory.path(), 0), (file.as_path(), 1)] {
            let mut manifests = Manifests::default();
            let mut count =
                |time| manifests.read(path, "n", time).map(|(pods, problems)| (pods.len(), problems.len())).unwrap();
            fs::write(&file, POD).unwrap();
            assert_eq!(count(start), (1, 0));
            fs::write(&file, "").unwrap();
            assert_eq!(
                [count(start), count(start + CHECK_PERIOD / 2), count(start + CHECK_PERIOD)],
                [(1, 1), (1, 1), (in_the_end, 1)]
            );
        }
    }

    #[test]
    fn files_become_pods_of_this_node() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(read(&directory.path().join("none"), "n1").unwrap().0.len(), 0);
        fs::write(directory.path().join("a.yaml"), POD).unwrap();
        fs::write(directory.path().join(".a.yaml.swp"), "x").unwrap();
        let (pods, problems) = read(directory.path(), "n1").unwrap();
        assert_eq!(problems, Vec::<String>::new());
        assert_eq!((pods[0].name(), pods[0].namespace(), pods[0].uid().len()), ("web-n1", "default", 32));
        assert!(crate::spec::is_static(&pods[0]));
        assert_eq!(pods, read(directory.path(), "n1").unwrap().0);

        let secret = POD.replace("image: i", "image: i, envFrom: [{secretRef: {name: s}}]");
        fs::write(directory.path().join("b.yaml"), secret).unwrap();
        let (pods, problems) = read(directory.path(), "n1").unwrap();
        assert_eq!(pods.len(), 1);
        assert!(problems[0].ends_with("b.yaml: static pods may not reference secrets"));
    }

    #[tokio::test]
    async fn changes_are_sent_without_waiting_for_the_period() {
        let directory = tempfile::tempdir().unwrap();
        let (sender, mut pods) = watch::channel(None);
        let watching = tokio::spawn(watch(directory.path().to_owned(), "n".into(), sender));
        pods.wait_for(|pods| pods.as_ref().is_some_and(Vec::is_empty)).await.unwrap();
        fs::write(directory.path().join("a.yaml"), POD).unwrap();
        let sent = pods.wait_for(|pods| pods.as_ref().is_some_and(|pods| pods.len() == 1));
        tokio::time::timeout(Duration::from_secs(5), sent).await.unwrap().unwrap();
        watching.abort();
    }
}
