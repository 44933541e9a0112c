//! What the embedding program needs to back up, restore and discard the directories of local-path volumes.
//!
//! | file | job |
//! |---|---|
//! | `pause` | keeps the files still for a moment |
//! | `policy` | a pod's annotations for that |
//! | `hooks` | runs the commands in them |
//! | `inventory` | lists what the node's disks hold |

mod hooks;
pub mod inventory;
mod pause;
mod policy;

use std::{
    fs::Metadata,
    io,
    os::unix::fs::MetadataExt,
    path::{Component, Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use api_types::{ApiObject as _, core::NodeConditionType};
use tokio::{sync::watch, time::sleep};
use tracing::{debug, warn};

use crate::{
    Options,
    blocking::{self, Work},
    disk::disk,
    host::Host,
    time::duration_text,
    tree::at,
    volume::{
        gate, in_use,
        origin::{self, Mark},
        own_disk, set_aside, trash,
        workspace::{self, Place, Scratch},
    },
};
pub(crate) use hooks::finish_interrupted;
pub use pause::Protection;

const USERS_PERIOD: Duration = Duration::from_millis(500);
const SPACE_PERIOD: Duration = Duration::from_millis(200);
/// The bytes that a fast disk takes in one [`SPACE_PERIOD`].
const SPACE_MARGIN: i64 = 256 << 20;
/// The bytes that may be taken even from a disk that is short of space. Its volumes need their backups most.
const SPACE_ALLOWANCE: i64 = 64 << 20;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VolumeError {
    #[error("{} is not the directory of a volume named {volume}", .directory.display())]
    NotAVolume { volume: String, directory: PathBuf },
    #[error("the directory {} is missing; its disk may not be mounted", .0.display())]
    Missing(PathBuf),
    #[error("the disk of {} is short of space; free some, as in its .trash or what `rudder volume list` names, or make it larger", .0.display())]
    NoSpace(PathBuf),
    #[error("the volume's pods were still starting or stopping after {}", duration_text(*.0))]
    Busy(Duration),
    #[error("one of the volume's pods had to stop during the copy")]
    Interrupted,
    #[error("pod {pod}: the annotation {annotation} must be {expected}")]
    Annotation { pod: String, annotation: String, expected: &'static str },
    #[error("pod {pod}: the {phase} hook failed: {cause}")]
    Hook { pod: String, phase: &'static str, cause: String },
    #[error("cannot freeze the volume's pods: {0}; the pod annotation {key}: \"0\" turns the freeze off", key = policy::FREEZE)]
    Freeze(#[source] io::Error),
    #[error(
        "the copy needed a longer freeze than {}; allow one with the pod annotation {key}",
        duration_text(*.0),
        key = policy::FREEZE
    )]
    FreezeExceeded(Duration),
    #[error("the files that changed during the backup could not be copied in {}", duration_text(*.0))]
    TooSlow(Duration),
    #[error("cannot list the containers: {}", .0.message())]
    Runtime(#[source] Box<tonic::Status>),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The link to the kubelet that [`crate::run_with_volumes`] runs. It stays valid when that is restarted.
#[derive(Clone, Default)]
pub struct LocalVolumes(watch::Sender<Weak<Host>>);

impl LocalVolumes {
    pub(crate) fn attach(&self, host: &Arc<Host>) {
        self.0.send_replace(Arc::downgrade(host));
    }

    /// Waits until a kubelet runs.
    async fn host(&self) -> Arc<Host> {
        let mut hosts = self.0.subscribe();
        loop {
            let host = hosts.borrow_and_update().upgrade();
            match host {
                Some(host) => return host,
                None => drop(hosts.changed().await),
            }
        }
    }

    /// Refuses any path but `…/pvc-UID` for the PersistentVolume `pvc-UID`. It waits until the kubelet runs.
    pub async fn volume(&self, name: &str, directory: &Path) -> Result<LocalVolume, VolumeError> {
        let refusal = || VolumeError::NotAVolume { volume: name.to_owned(), directory: directory.to_owned() };
        let root = root_of(name, directory).ok_or_else(refusal)?;
        let options = Arc::new(self.host().await.options.clone());
        trash::learn(root);
        let place = Place { root: root.to_owned(), volume: name.to_owned(), node: options.node_name.clone() };
        Ok(LocalVolume { kubelet: self.clone(), options, place })
    }

    /// Makes the pods that wait for a volume try again now.
    pub fn wake_pods(&self) {
        gate::announce_arrival();
    }
}

fn root_of<'a>(name: &str, directory: &'a Path) -> Option<&'a Path> {
    let uid = name.strip_prefix("pvc-").filter(|uid| !uid.is_empty())?;
    let is_volume = uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        && directory.is_absolute()
        && directory.components().all(|part| part != Component::ParentDir)
        && directory.file_name()? == name;
    directory.parent().filter(|root| is_volume && root.parent().is_some())
}

/// Proof that no pod has the volume. No container starts with it until this is dropped.
#[derive(Clone)]
#[must_use]
pub struct Unused {
    _hold: Arc<gate::Guard>,
}

/// The directory of one volume, which need not exist. No method blocks, even if its disk hangs.
pub struct LocalVolume {
    kubelet: LocalVolumes,
    options: Arc<Options>,
    place: Place,
}

impl LocalVolume {
    pub fn directory(&self) -> PathBuf {
        self.place.directory()
    }

    pub fn node(&self) -> &str {
        &self.place.node
    }

    /// The parent of the directory.
    pub fn root(&self) -> &Path {
        &self.place.root
    }

    async fn on_disk<T: Send + 'static>(&self, work: impl Work<T, io::Error>) -> Result<T, VolumeError> {
        Ok(blocking::on_path(&self.place.root.join(workspace::NAME).join(&self.place.volume), work).await?)
    }

    /// Fails if the directory is missing, or the disk that belongs on it.
    pub async fn check_exists(&self) -> Result<(), VolumeError> {
        let directory = self.directory();
        let node = self.place.node.clone();
        #[allow(clippy::disallowed_methods, reason = "runs through `blocking`")]
        let check = move || {
            let exists = directory.try_exists().map_err(at(&directory))?;
            if exists { own_disk::check_and_record(&directory, &node).map(|()| true) } else { Ok(false) }
        };
        if self.on_disk(check).await? { Ok(()) } else { Err(VolumeError::Missing(self.directory())) }
    }

    pub async fn scratch(&self) -> Result<Scratch, VolumeError> {
        let scratch = self.place.reserve();
        let place = self.place.clone();
        let path = scratch.path();
        self.on_disk(move || place.create(&path)).await?;
        Ok(scratch)
    }

    /// The uids of the pods for which the volume is set up.
    async fn users(&self) -> Result<Vec<String>, VolumeError> {
        let options = self.options.clone();
        let volume = self.place.volume.clone();
        Ok(blocking::on_path(&self.options.root_dir, move || in_use::registered(&options, &volume)).await?)
    }

    /// The directory in the volume that one of its pods wants copied in its place (`rudder.io/backup-from`). Invalid
    /// annotations are left for [`Self::paused`] to report.
    pub async fn dump_name(&self) -> Result<Option<String>, VolumeError> {
        let host = self.kubelet.host().await;
        let users = self.users().await?;
        host.pods.synced().await;
        let pods = host.pods.list("");
        let mut own = pods.iter().filter(|pod| users.iter().any(|uid| uid == pod.uid()));
        Ok(own.find_map(|pod| policy::Policy::of(pod).ok()?.dump))
    }

    /// `None` if the volume has no directory of this [`Self::dump_name`]. A link is none.
    pub async fn dump_metadata(&self, name: &str) -> Result<Option<Metadata>, VolumeError> {
        let path = self.directory().join(name);
        #[allow(clippy::disallowed_methods, reason = "runs through `blocking`")]
        let read = move || match path.symlink_metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            found => found.map(|found| found.is_dir().then_some(found)).map_err(at(&path)),
        };
        self.on_disk(read).await
    }

    /// Waits until no pod has the volume. One without a running container counts, because its next container would get
    /// the old mount.
    pub async fn unused(&self) -> Result<Unused, VolumeError> {
        loop {
            // A pod that is not evicted yet can restart its containers meanwhile.
            if self.users().await?.is_empty() {
                let hold = gate::hold(&self.place.volume).await;
                if self.users().await?.is_empty() {
                    return Ok(Unused { _hold: Arc::new(hold) });
                }
            }
            // Poll, because the pods are known from their directories, which an earlier kubelet may have made.
            sleep(USERS_PERIOD).await;
        }
    }

    /// Call it before the final copy of a move. It does not fail, so that a volume can leave a full or read-only disk.
    pub async fn mark_as_source(&self) {
        let place = self.place.clone();
        if let Err(error) = self.on_disk(move || place.mark_as_source()).await {
            debug!(%error, "cannot mark the source of a move");
        }
    }

    /// Whether [`Self::install`] has put the directory in place for this request.
    pub async fn is_restored(&self, request: &str) -> Result<bool, VolumeError> {
        let place = self.place.clone();
        let request = request.to_owned();
        self.on_disk(move || place.is_restored(&request)).await
    }

    /// Takes a deleted claim's directory from the trash. Returns whether the directory exists then.
    pub async fn recover(&self) -> Result<bool, VolumeError> {
        let place = self.place.clone();
        self.on_disk(move || place.recover()).await
    }

    /// `None` if the directory is missing, or does not say where it comes from.
    pub async fn mark(&self) -> Result<Option<Mark>, VolumeError> {
        let directory = self.directory();
        self.on_disk(move || origin::read(&directory)).await
    }

    /// Gives `scratch` its mark. Call it before [`Self::install`].
    pub async fn mark_restored(&self, scratch: &Scratch, mark: Mark) -> Result<(), VolumeError> {
        self.write_mark(scratch.path(), mark).await
    }

    /// Gives the volume's directory a mark.
    pub async fn set_mark(&self, mark: Mark) -> Result<(), VolumeError> {
        self.write_mark(self.directory(), mark).await
    }

    async fn write_mark(&self, path: PathBuf, mark: Mark) -> Result<(), VolumeError> {
        let volume = self.place.volume.clone();
        let write = move || {
            origin::write(&path, &volume, mark);
            Ok(())
        };
        self.on_disk(write).await
    }

    /// Syncs `scratch`, and makes it the volume's directory. With `unused`, one that is in the way is set aside. Without
    /// that it stays, and the result is false.
    pub async fn install(&self, scratch: Scratch, request: &str, unused: Option<Unused>) -> Result<bool, VolumeError> {
        let place = self.place.clone();
        let request = request.to_owned();
        // The call continues if this future is dropped, so it owns the scratch directory and the hold.
        self.on_disk(move || place.install(&scratch, &request, unused.is_some())).await
    }

    /// The volume's former directories that are set aside, oldest first.
    pub async fn set_aside(&self) -> Result<Vec<PathBuf>, VolumeError> {
        let place = self.place.clone();
        self.on_disk(move || set_aside::list(&place.root, &place.volume)).await
    }

    /// Once no pod has the directory, moves it to the trash for `retention`, or without that sets it aside.
    pub async fn discard(&self, retention: Option<Duration>) -> Result<(), VolumeError> {
        let place = self.place.clone();
        let _unused = self.unused().await?;
        if !self.on_disk(move || place.discard(retention)).await? {
            warn!(directory = %self.directory().display(), "the directory stays, because another node shares its disk");
        }
        Ok(())
    }

    /// Runs `work`, which writes to the volume's disk, and cancels it before pods would be evicted for the space.
    pub async fn within_space<T>(&self, work: impl Future<Output = T>) -> Result<T, VolumeError> {
        let least = self.least_space().await?;
        self.while_space_lasts(least, work).await
    }

    /// The available bytes below which a backup or a restore must not take the disk.
    async fn least_space(&self) -> Result<i64, VolumeError> {
        let root = self.place.root.clone();
        let options = self.options.clone();
        #[allow(clippy::disallowed_methods, reason = "runs through `blocking`")]
        let measure = move || {
            let device = |path: &Path| path.metadata().map(|found| found.dev()).map_err(at(path));
            let found = disk(&root)?;
            let is_nodes_disk = device(&root)? == device(&options.root_dir)?;
            let thresholds = options.pressure.list.iter().filter(|threshold| {
                let signal = threshold.signal;
                is_nodes_disk && signal.condition() == NodeConditionType::DiskPressure && signal.resource() != "inodes"
            });
            let threshold = thresholds.map(|threshold| threshold.least.of(found.capacity)).max();
            Ok(least_space(found.available, threshold.unwrap_or(0)))
        };
        self.on_disk(measure).await
    }

    async fn while_space_lasts<T>(&self, least: i64, work: impl Future<Output = T>) -> Result<T, VolumeError> {
        let exhausted = async {
            loop {
                // Poll, because there is no event for a disk that fills up.
                sleep(SPACE_PERIOD).await;
                let root = self.place.root.clone();
                if self.on_disk(move || disk(&root)).await?.available < least {
                    return Err(VolumeError::NoSpace(self.place.root.clone()));
                }
            }
        };
        tokio::select! {
            done = work => Ok(done),
            failed = exhausted => failed,
        }
    }
}

fn least_space(available: i64, eviction_threshold: i64) -> i64 {
    eviction_threshold.saturating_add(SPACE_MARGIN).min(available - SPACE_ALLOWANCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_directory_of_a_volume_is_accepted() {
        let root = |name, directory: &'static str| root_of(name, Path::new(directory));
        assert_eq!(root("pvc-1-a", "/srv/volumes/pvc-1-a"), Some(Path::new("/srv/volumes")));
        for directory in ["/etc", "/", "/pvc-1", "srv/pvc-1", "/srv/pvc-2", "/srv/../pvc-1", "/srv/pvc-1/..", ""] {
            assert_eq!(root("pvc-1", directory), None, "{directory}");
        }
        for (name, directory) in [("pki", "/srv/pki"), ("pvc-", "/srv/pvc-"), ("pvc-1.2.3", "/srv/.trash/pvc-1.2.3")] {
            assert_eq!(root(name, directory), None, "{directory}");
        }
    }

    #[test]
    fn usable_space_ends_above_the_eviction_threshold_and_a_short_disk_still_has_a_little() {
        let mebibytes = |available: i64, threshold: i64| least_space(available << 20, threshold << 20) >> 20;
        assert_eq!([mebibytes(9000, 1000), mebibytes(9000, 0), mebibytes(500, 1000)], [1256, 256, 436]);
    }
}
