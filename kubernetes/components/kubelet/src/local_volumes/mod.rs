//! What the embedding program needs to back up, restore and move local-path volumes.
//!
//! | file | job |
//! |---|---|
//! | `pause` | keeps the files still for a moment |
//! | `policy` | a pod's annotations for that |
//! | `hooks` | runs the commands in them |
//! | `inventory` | lists what the node's disks hold |
//! | `replicas` | the devices of replicated volumes |

mod hooks;
pub mod inventory;
mod pause;
mod policy;
mod replicas;

use std::{
    fs::Metadata,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use api_types::ApiObject as _;
use host::tree::at;
use local_volume::{
    disk::Disk,
    image::Image,
    layout::{WORKSPACE, root_of},
    replicas::Demand,
};
use tokio::{sync::watch, time::sleep};

use crate::{
    Options,
    blocking::{self, Work},
    disk::disk,
    host::Host,
    time::duration_text,
    volume::{
        gate,
        image_file::{
            self, Lease,
            create::{NewImage, Trash},
            space::eviction_threshold,
        },
        in_use,
        root::Root,
        trash,
        workspace::Scratch,
    },
};
pub(crate) use hooks::finish_interrupted;
pub use pause::Protection;
pub use replicas::Barred;

const USERS_PERIOD: Duration = Duration::from_millis(500);
const SPACE_PERIOD: Duration = Duration::from_millis(200);
/// The bytes that a fast disk takes in one [`SPACE_PERIOD`].
const SPACE_MARGIN: i64 = 256 << 20;
/// The bytes that may be taken even from a disk that is short of space. Its volumes need their backups most.
const SPACE_ALLOWANCE: i64 = 64 << 20;

#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("{} is not the directory of a volume named {volume}", .directory.display())]
    NotAVolume { volume: String, directory: PathBuf },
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
    #[error("cannot freeze the volume or its pods: {0}; the pod annotation {key}: \"0\" turns the freeze off", key = policy::FREEZE)]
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

/// The link to the kubelet that [`crate::run`] runs. It stays valid when that is restarted.
#[derive(Clone, Default)]
pub struct LocalVolumes(watch::Sender<Weak<Host>>);

impl LocalVolumes {
    pub(crate) fn attach(&self, host: &Arc<Host>) {
        self.0.send_replace(Arc::downgrade(host));
    }

    /// Whether the embedding program has kept a link. A kubelet that runs by itself has the only one.
    pub(crate) fn has_agent(&self) -> bool {
        self.0.sender_count() > 1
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
    pub async fn volume(
        &self,
        name: &str,
        directory: &Path,
        image: Option<&Image>,
    ) -> Result<LocalVolume, VolumeError> {
        let refusal = || VolumeError::NotAVolume { volume: name.to_owned(), directory: directory.to_owned() };
        let root = root_of(name, directory).ok_or_else(refusal)?;
        let options = Arc::new(self.host().await.options.clone());
        trash::learn(root);
        let image = image.cloned();
        Ok(LocalVolume {
            kubelet: self.clone(),
            options,
            root: root.to_owned(),
            name: name.to_owned(),
            image,
            lease: None,
        })
    }

    /// Makes the pods that wait for a volume try again now.
    pub fn wake_pods(&self) {
        gate::announce_arrival();
    }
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
    root: PathBuf,
    name: String,
    image: Option<Image>,
    lease: Option<Lease>,
}

/// The place into which a backup is restored.
pub struct Download {
    /// An empty directory.
    pub path: PathBuf,
    content: Staged,
}

enum Staged {
    Directory(Scratch),
    Image(Box<NewImage>),
}

impl Download {
    /// Returns the directory from which a generation can be installed.
    pub async fn finish(self) -> Result<Scratch, VolumeError> {
        match self.content {
            Staged::Directory(scratch) => Ok(scratch),
            Staged::Image(image) => Ok(image.finish(Trash::Keep).await?),
        }
    }
}

impl LocalVolume {
    pub fn directory(&self) -> PathBuf {
        self.root.join(&self.name)
    }

    /// Makes the [`Self::files`] available until this is dropped.
    pub async fn open(&mut self) -> Result<(), VolumeError> {
        let Some(image) = &self.image else { return Ok(()) };
        let lease = Lease::new(&self.name, Demand::Backup);
        image_file::open(&self.options, &lease, &self.directory(), image).await?;
        self.lease = Some(lease);
        Ok(())
    }

    /// The directory that a backup copies. For a raw device, that is the one with its image.
    pub fn files(&self) -> PathBuf {
        self.own_file_system().unwrap_or_else(|| self.directory())
    }

    /// The mount point, if the volume has a file system to itself.
    fn own_file_system(&self) -> Option<PathBuf> {
        self.image.as_ref().filter(|image| !image.is_block).map(|_| image_file::data(&self.name))
    }

    pub fn node(&self) -> &str {
        &self.options.node_name
    }

    /// The parent of the directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    async fn on_disk<T: Send + 'static>(&self, work: impl Work<T, io::Error>) -> Result<T, VolumeError> {
        Ok(blocking::on_path(&self.root.join(WORKSPACE).join(&self.name), work).await?)
    }

    /// Reads or changes the volume's generations. The call continues if this future is dropped, so `work` should own
    /// what it depends on, such as a [`Scratch`] or [`Unused`].
    pub async fn with_disk<T: Send + 'static>(
        &self,
        mut work: impl FnMut(&mut Disk) -> io::Result<T> + Send + 'static,
    ) -> Result<T, VolumeError> {
        let root = self.root.clone();
        let name = self.name.clone();
        let options = self.options.clone();
        self.on_disk(move || Root(&root).with_disk(&name, &options.node_name, &mut work)).await
    }

    /// A generation without data, which can be installed.
    pub async fn empty(&self) -> Result<Scratch, VolumeError> {
        match &self.image {
            Some(image) => Ok(NewImage::new(&self.options, &self.root, image).await?.into_empty().await?),
            // The claim's pods need not run as root.
            None => self.scratch(0o777).await,
        }
    }

    pub async fn begin_download(&self) -> Result<Download, VolumeError> {
        let Some(image) = &self.image else {
            let scratch = self.scratch(0o700).await?;
            return Ok(Download { path: scratch.path(), content: Staged::Directory(scratch) });
        };
        let image = NewImage::new(&self.options, &self.root, image).await?;
        Ok(Download { path: image.open(Trash::Keep).await?, content: Staged::Image(Box::new(image)) })
    }

    /// An empty directory with this mode, from which a generation can be installed.
    async fn scratch(&self, mode: u32) -> Result<Scratch, VolumeError> {
        let scratch = Scratch::reserve(&self.root, self.node());
        let root = self.root.clone();
        let path = scratch.path();
        self.on_disk(move || Scratch::create(&root, &path, mode)).await?;
        Ok(scratch)
    }

    /// Makes the content of `scratch` durable.
    pub async fn sync(&self, scratch: &Scratch) -> Result<(), VolumeError> {
        let path = scratch.path();
        #[allow(clippy::disallowed_methods, reason = "runs through `blocking`")]
        self.on_disk(move || rustix::fs::syncfs(std::fs::File::open(&path).map_err(at(&path))?).map_err(at(&path)))
            .await
    }

    /// The uids of the pods for which the volume is set up.
    async fn users(&self) -> Result<Vec<String>, VolumeError> {
        let options = self.options.clone();
        let volume = self.name.clone();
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
        let path = self.files().join(name);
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
                let hold = gate::hold(&self.name).await;
                if self.users().await?.is_empty() {
                    image_file::sweep(&self.options, &self.name).await?;
                    return Ok(Unused { _hold: Arc::new(hold) });
                }
            }
            // Poll, because the pods are known from their directories, which an earlier kubelet may have made.
            sleep(USERS_PERIOD).await;
        }
    }

    /// Runs `work`, which writes to the volume's disk, and cancels it before pods would be evicted for the space.
    pub async fn within_space<T>(&self, work: impl Future<Output = T>) -> Result<T, VolumeError> {
        let least = self.least_space().await?;
        self.while_space_lasts(least, work).await
    }

    /// The available bytes below which a backup or a restore must not take the disk.
    async fn least_space(&self) -> Result<i64, VolumeError> {
        let root = self.root.clone();
        let options = self.options.clone();
        let measure = move || {
            let found = disk(&root)?;
            Ok(least_space(found.available, eviction_threshold(&options, &root, found)?))
        };
        self.on_disk(measure).await
    }

    async fn while_space_lasts<T>(&self, least: i64, work: impl Future<Output = T>) -> Result<T, VolumeError> {
        let exhausted = async {
            loop {
                // Poll, because there is no event for a disk that fills up.
                sleep(SPACE_PERIOD).await;
                let root = self.root.clone();
                if self.on_disk(move || disk(&root)).await?.available < least {
                    return Err(VolumeError::NoSpace(self.root.clone()));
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
    fn usable_space_ends_above_the_eviction_threshold_and_a_short_disk_still_has_a_little() {
        let mebibytes = |available: i64, threshold: i64| least_space(available << 20, threshold << 20) >> 20;
        assert_eq!([mebibytes(9000, 1000), mebibytes(9000, 0), mebibytes(500, 1000)], [1256, 256, 436]);
    }
}
