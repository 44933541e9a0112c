//! The devices of volumes that are [image files](local_volume::image). The pods and a backup share one for each volume.
//!
//! ```text
//! /run/rudder-volumes/pvc-UID/          exists while the volume is wanted on this node
//!                             image     a bind mount of the image, which follows it through a rename
//!                             device    a link to its loop device or its DRBD device
//!                             data      its file system, which is bound into the pods
//! ```
//!
//! A volume stays open while it has a [`Lease`] or a pod has its marker, so it outlives a restart of the kubelet.
//!
//! | file | job |
//! |---|---|
//! | `space` | the room for images, and their allocation |
//! | `create` | makes a new image |
//! | `offers` | the devices of replicated volumes, which the embedding program supplies |
//! | `freeze` | freezes file systems for a backup |

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

pub mod create;
pub mod freeze;
pub mod offers;
pub mod space;

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt as _, symlink},
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    time::Duration,
};

use block_device::{ext4, loop_device};
use host::tree::at;
use local_volume::{
    image::{self, Image},
    replicas::Demand,
};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::warn;

use super::{directories, in_use, local_path::OWNER_ONLY, mounter};
use crate::{Options, blocking};

const OPEN: &str = "/run/rudder-volumes";
const DEVICE: &str = "device";
const DATA: &str = "data";
const SWEEP_PERIOD: Duration = Duration::from_secs(10);

/// The state is static, because a backup outlives a kubelet that is restarted within the process.
static LEASES: Mutex<Vec<(String, Demand)>> = Mutex::new(Vec::new());
static CHANGES: LazyLock<watch::Sender<()>> = LazyLock::new(watch::Sender::default);

/// Keeps a volume open.
pub struct Lease {
    volume: String,
    user: Demand,
}

impl Lease {
    pub fn new(volume: &str, user: Demand) -> Self {
        LEASES.lock().push((volume.to_owned(), user));
        Self { volume: volume.to_owned(), user }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut leases = LEASES.lock();
        if let Some(index) = leases.iter().position(|(volume, user)| *volume == self.volume && *user == self.user) {
            leases.swap_remove(index);
        }
        drop(leases);
        announce_change();
    }
}

/// Call it when a volume may have gained or lost a user.
pub fn announce_change() {
    CHANGES.send_replace(());
}

/// Changes whenever a volume's [`demand`] may have.
pub fn changes() -> watch::Receiver<()> {
    CHANGES.subscribe()
}

fn place(volume: &str) -> PathBuf {
    Path::new(OPEN).join(volume)
}

pub fn device(volume: &str) -> PathBuf {
    place(volume).join(DEVICE)
}

/// Where an open volume's file system is mounted.
pub fn data(volume: &str) -> PathBuf {
    place(volume).join(DATA)
}

fn bound_image(volume: &str) -> PathBuf {
    place(volume).join(image::FILE)
}

/// Whether the volume can be given to a pod. It blocks.
pub fn is_open(volume: &str) -> bool {
    device(volume).is_symlink()
}

fn users(options: &Options, volume: &str) -> io::Result<Demand> {
    let leased = LEASES.lock().iter().filter(|(name, _)| name == volume).map(|(_, user)| *user).max();
    let has_pods = !in_use::registered(options, volume)?.is_empty();
    Ok(if has_pods { Demand::Pods } else { leased.unwrap_or(Demand::None) })
}

/// Who wants the volume's device. A pod's marker outlasts a reboot, but counts only once the pod is set up again. It
/// blocks, but not on that device.
pub fn demand(options: &Options, volume: &str) -> io::Result<Demand> {
    let is_wanted = place(volume).try_exists().map_err(at(&place(volume)))?;
    // Until it is closed, its file system has the device open.
    Ok(if is_wanted { users(options, volume)?.max(Demand::Backup) } else { Demand::None })
}

/// Makes the [`device`] and the [`data`] of the image in this directory available.
pub async fn open(options: &Options, lease: &Lease, directory: &Path, image: &Image) -> io::Result<()> {
    let volume = lease.volume.clone();
    let own = (options.clone(), volume.clone(), directory.to_owned());
    let inode = blocking::on_path(&place(&volume), move || bind_image(&own.0, &own.1, &own.2)).await?;
    announce_change();
    let offered = if image.is_replicated { Some(offers::wait(&volume, inode).await?) } else { None };
    let file = directory.join(image::FILE);
    let image = image.clone();
    blocking::on_path(&place(&volume), move || {
        if is_open(&volume) {
            return Ok(());
        }
        let mounted = |device: &Path| {
            if !image.is_block && !mounter::is_mounted(&data(&volume))? {
                mount(device, &data(&volume), &image)?;
            }
            Ok(device.to_owned())
        };
        let found = match &offered {
            Some(device) => mounted(device)?,
            None if image.is_block => loop_device::attach(&file)?,
            None => loop_device::with_device(&file, mounted)?,
        };
        symlink(found, device(&volume)).map_err(at(&device(&volume)))
    })
    .await
}

/// Returns the inode of the directory.
fn bind_image(options: &Options, volume: &str, directory: &Path) -> io::Result<u64> {
    let identity = |path: &Path| fs::metadata(path).map(|found| (found.dev(), found.ino())).map_err(at(path));
    let file = directory.join(image::FILE);
    let bound = bound_image(volume);
    if mounter::is_mounted(&bound)? && identity(&bound)? != identity(&file)? {
        if !in_use::registered(options, volume)?.is_empty() {
            return Err(io::Error::other("a pod still has an earlier generation of the volume"));
        }
        close(volume)?;
    }
    if !mounter::is_mounted(&bound)? {
        identity(&file)?;
        directories::create(&place(volume), OWNER_ONLY)?;
        File::create(&bound).map_err(at(&bound))?;
        mounter::bind(&file, &bound, false)?;
    }
    Ok(identity(directory)?.1)
}

fn mount(device: &Path, target: &Path, image: &Image) -> io::Result<()> {
    ext4::repair(device)?;
    directories::create(target, OWNER_ONLY)?;
    // Each pod's own mount gets the generic options.
    let own = image.mount_options.iter().flat_map(|list| list.split(',')).filter(|one| mounter::flag_of(one).is_none());
    // At a shutdown, systemd then unmounts it while its peer can still be reached.
    let options: Vec<&str> = own.chain(image.is_replicated.then_some("_netdev")).collect();
    ext4::mount(device, target, &options)
}

fn close(volume: &str) -> io::Result<()> {
    directories::remove_entry(&device(volume))?;
    mounter::unmount_below(&data(volume))?;
    // Removing a mount point also ends its copies in other mount namespaces, which would keep the device open.
    directories::remove_entry(&data(volume))?;
    if mounter::is_mounted(&bound_image(volume))? {
        // Under DRBD, the loop device stays until that lets go of it.
        loop_device::detach(&bound_image(volume))?;
    }
    mounter::unmount_below(&place(volume))?;
    directories::remove_entry(&bound_image(volume))?;
    directories::remove_entry(&place(volume))
}

/// Closes the volume unless it has a user. An open one gets back the space that a discard has given away.
pub async fn sweep(options: &Options, volume: &str) -> io::Result<()> {
    let own = (options.clone(), volume.to_owned());
    let key = place(volume);
    let is_closed = blocking::on_path(&key, move || {
        let (options, volume) = &own;
        if !place(volume).exists() {
            Ok(false)
        } else if users(options, volume)? == Demand::None {
            close(volume).map(|()| true)
        } else if mounter::is_local_mount(&bound_image(volume))? {
            space::allocate(options, &bound_image(volume), 0).map(|()| false)
        } else {
            Ok(false)
        }
    });
    if is_closed.await? {
        offers::set(volume, None);
        announce_change();
    }
    Ok(())
}

/// Sweeps all open volumes, until the caller drops the future.
pub async fn run(options: &Options) {
    let options = Arc::new(options.clone());
    let mut changes = changes();
    let mut sweeps = std::collections::BTreeMap::new();
    loop {
        sweeps.retain(|_, sweep: &mut tokio_util::task::AbortOnDropHandle<()>| !sweep.is_finished());
        let listed = timeout(SWEEP_PERIOD, blocking::on_path(Path::new(OPEN), || directories::names(Path::new(OPEN))));
        for volume in listed.await.ok().and_then(Result::ok).unwrap_or_default() {
            // A volume whose device hangs holds up no other. Its call goes on, and only the waiting for it is replaced.
            let options = options.clone();
            let name = volume.clone();
            let sweep = host::task::spawn(async move {
                if let Err(error) = sweep(&options, &name).await {
                    warn!(%error, volume = name, "cannot close the image of a volume, or keep it allocated");
                }
            });
            sweeps.insert(volume, tokio_util::task::AbortOnDropHandle::new(sweep));
        }
        tokio::select! {
            _ = changes.changed() => {}
            // Also poll, because there is no event for a discard, or for a mount that is no longer busy.
            () = sleep(SWEEP_PERIOD) => {}
        }
    }
}

/// Closes all volumes, whose pods must be gone. It blocks.
pub fn close_all() -> io::Result<()> {
    directories::names(Path::new(OPEN))?.iter().try_for_each(|volume| close(volume))?;
    directories::remove_entry(Path::new(OPEN))
}

/// Grows an open volume to `bytes`, with its file system.
pub async fn grow(options: &Options, volume: &str, image: &Image, bytes: u64) -> io::Result<()> {
    let file = bound_image(volume);
    if !image.is_replicated {
        space::allocate_making_room(options, &file, bytes).await?;
    }
    let device = device(volume);
    let image = image.clone();
    blocking::on_path(&place(volume), move || {
        if !image.is_replicated {
            loop_device::resize(&file)?;
        }
        let device = fs::canonicalize(&device).map_err(at(&device))?;
        let size = io::Seek::seek(&mut File::open(&device).map_err(at(&device))?, io::SeekFrom::End(0))?;
        if size < bytes {
            return Err(io::Error::other("the nodes have not grown both copies yet: see `rudder volume list`"));
        }
        if image.is_block { Ok(()) } else { ext4::grow(&device) }
    })
    .await
}
