//! Static pods: those that stand in files of this node. Nobody but the kubelet knows them first.

pub mod decode;

use std::{
    collections::HashMap,
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::StreamExt;
use inotify::{Inotify, WatchMask};
use schema::{Object, ObjectExt};
use tokio::sync::watch;
use tracing::warn;

pub const SOURCE: &str = "kubernetes.io/config.source";
pub const HASH: &str = "kubernetes.io/config.hash";

/// How often the files are read again though nothing told of a change.
const AGAIN: Duration = Duration::from_secs(20);
/// An editor may write a file in steps.
const SETTLED: Duration = Duration::from_millis(20);
/// Bytes.
const MAX_SIZE: u64 = 10 << 20;

pub fn is_static(pod: &Object) -> bool {
    pod.annotation(SOURCE).is_some_and(|source| source != "api")
}

/// Tells of all pods in the folder or file, now and whenever they change. Runs until the caller drops it.
pub async fn follow(path: PathBuf, node: String, pods: watch::Sender<Option<Vec<Arc<Object>>>>) {
    let (mut manifests, mut reported) = (Manifests::default(), Vec::new());
    loop {
        // It is watched before it is read, so that nothing is missed.
        let news = watched(&path);
        match manifests.read(&path, &node, Instant::now()) {
            Ok((found, faults)) => {
                for fault in faults.iter().filter(|fault| !reported.contains(*fault)) {
                    warn!("static pod manifest {fault}");
                }
                reported = faults;
                pods.send_if_modified(|pods| {
                    let new = pods.as_ref() != Some(&found);
                    *pods = Some(found);
                    new
                });
            }
            // What was there goes on.
            Err(error) => warn!(path = %path.display(), %error, "static pods cannot be read"),
        }
        match news {
            Ok(mut news) => drop(tokio::time::timeout(AGAIN, news.next()).await),
            Err(_) => tokio::time::sleep(AGAIN).await,
        }
        tokio::time::sleep(SETTLED).await;
    }
}

fn watched(path: &Path) -> io::Result<inotify::EventStream<[u8; 1024]>> {
    let inotify = Inotify::init()?;
    let mask = WatchMask::CREATE | WatchMask::CLOSE_WRITE | WatchMask::DELETE | WatchMask::MOVE | WatchMask::ATTRIB;
    inotify.watches().add(path, mask)?;
    inotify.into_event_stream([0; 1024])
}

/// By file: its last valid pod, and since when the file has been invalid.
#[derive(Default)]
struct Manifests(HashMap<PathBuf, (Arc<Object>, Option<Instant>)>);

impl Manifests {
    /// The pods, and errors and warnings that each begin with a file's path. A directory that is not there has no pods.
    fn read(&mut self, path: &Path, node: &str, now: Instant) -> io::Result<(Vec<Arc<Object>>, Vec<String>)> {
        let files = files(path)?;
        self.0.retain(|file, _| files.contains(file));
        let (mut pods, mut faults): (Vec<(&Path, Arc<Object>)>, _) = Default::default();
        for file in &files {
            let mut fault = |text: String| Vec::push(&mut faults, format!("{}: {text}", file.display()));
            match contents(file).and_then(|bytes| decode::pod(&bytes, file, node)) {
                Ok((pod, warnings)) => {
                    warnings.into_iter().for_each(&mut fault);
                    self.0.insert(file.clone(), (Arc::new(pod), None));
                }
                Err(error) => {
                    fault(error.to_string());
                    // As upstream, the pod survives a file that is being written, but not one that stays invalid, unless
                    // that file is the whole path.
                    let since = self.0.get_mut(file).map(|(_, since)| *since.get_or_insert(now));
                    if file != path && since.is_some_and(|since| now >= since + AGAIN) {
                        self.0.remove(file);
                    }
                }
            }
            let Some((pod, _)) = self.0.get(file) else { continue };
            let same = |other: &Object| {
                (other.namespace(), other.name()) == (pod.namespace(), pod.name()) || other.uid() == pod.uid()
            };
            match pods.iter().find(|(_, other)| same(other)) {
                Some((first, _)) => {
                    fault(format!("ignored, because {} has a pod of the same name or uid", first.display()))
                }
                None => pods.push((file, pod.clone())),
            }
        }
        Ok((pods.into_iter().map(|(_, pod)| pod).collect(), faults))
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

    fn read(path: &Path, node: &str) -> io::Result<(Vec<Arc<Object>>, Vec<String>)> {
        Manifests::default().read(path, node, Instant::now())
    }

    #[test]
    fn a_backup_copy_is_named_and_does_not_win() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("a.yaml"), POD.replace("image: i", "image: new")).unwrap();
        fs::write(directory.path().join("a.yaml.bak"), POD).unwrap();
        let (pods, faults) = read(directory.path(), "n").unwrap();
        assert_eq!((pods.len(), pods[0].text("/spec/containers/0/image")), (1, "new"));
        assert!(faults[0].contains("a.yaml.bak: ignored") && faults[0].contains("a.yaml has"), "{faults:?}");
    }

    #[test]
    fn a_pod_outlasts_an_invalid_manifest_for_a_while() {
        let directory = tempfile::tempdir().unwrap();
        let (file, start) = (directory.path().join("a.yaml"), Instant::now());
        for (path, in_the_end) in [(directory.path(), 0), (file.as_path(), 1)] {
            let mut manifests = Manifests::default();
            let mut count =
                |time| manifests.read(path, "n", time).map(|(pods, faults)| (pods.len(), faults.len())).unwrap();
            fs::write(&file, POD).unwrap();
            assert_eq!(count(start), (1, 0));
            fs::write(&file, "").unwrap();
            assert_eq!(
                [count(start), count(start + AGAIN / 2), count(start + AGAIN)],
                [(1, 1), (1, 1), (in_the_end, 1)]
            );
        }
    }

    #[test]
    fn files_become_pods_of_this_node() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(read(&folder.path().join("none"), "n1").unwrap().0.len(), 0);
        fs::write(folder.path().join("a.yaml"), POD).unwrap();
        fs::write(folder.path().join(".a.yaml.swp"), "x").unwrap();
        let (pods, faults) = read(folder.path(), "n1").unwrap();
        assert_eq!(faults, Vec::<String>::new());
        assert_eq!((pods[0].name(), pods[0].namespace(), pods[0].uid().len()), ("web-n1", "default", 32));
        assert!(is_static(&pods[0]));
        assert_eq!(pods, read(folder.path(), "n1").unwrap().0);

        let secret = POD.replace("image: i", "image: i, envFrom: [{secretRef: {name: s}}]");
        fs::write(folder.path().join("b.yaml"), secret).unwrap();
        let (pods, faults) = read(folder.path(), "n1").unwrap();
        assert_eq!(pods.len(), 1);
        assert!(faults[0].ends_with("b.yaml: static pods may not reference secrets"));
    }

    #[tokio::test]
    async fn changes_are_told_at_once() {
        let folder = tempfile::tempdir().unwrap();
        let (sender, mut pods) = watch::channel(None);
        let following = tokio::spawn(follow(folder.path().to_owned(), "n".into(), sender));
        pods.wait_for(|pods| pods.as_ref().is_some_and(Vec::is_empty)).await.unwrap();
        fs::write(folder.path().join("a.yaml"), POD).unwrap();
        let told = pods.wait_for(|pods| pods.as_ref().is_some_and(|pods| pods.len() == 1));
        tokio::time::timeout(Duration::from_secs(5), told).await.unwrap().unwrap();
        following.abort();
    }
}
