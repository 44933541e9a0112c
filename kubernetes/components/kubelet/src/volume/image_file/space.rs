//! The room for images on a disk. An image takes its whole size at once, and leaves what the node needs free.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

use std::{
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use api_types::core::NodeConditionType;
use block_device::{drbd, ext4, image::allocated, loop_device};
use host::tree::at;
use local_volume::{
    disk::entries,
    image::{self, Room},
    layout::Spot,
};
use parking_lot::Mutex;

use crate::{
    Options, blocking,
    disk::{Disk, disk},
    volume::{root::Root, trash},
};

/// What images leave free beyond the threshold at which a disk counts as short.
const MARGIN: i64 = 256 << 20;

/// The bytes below which the kubelet evicts pods from the disk of `path`. It is 0 for any disk but its own.
pub fn eviction_threshold(options: &Options, path: &Path, found: Disk) -> io::Result<i64> {
    let device = |path: &Path| path.metadata().map(|found| found.dev()).map_err(at(path));
    let is_nodes_disk = device(path)? == device(&options.root_dir)?;
    let thresholds = options.pressure.list.iter().filter(|threshold| {
        let signal = threshold.signal;
        is_nodes_disk && signal.condition() == NodeConditionType::DiskPressure && signal.resource() != "inodes"
    });
    Ok(thresholds.map(|threshold| threshold.least.of(found.capacity)).max().unwrap_or(0))
}

/// What images may take of the disk that has `path`, or would have it.
fn usable(options: &Options, path: &Path) -> io::Result<u64> {
    let path = path.ancestors().find(|path| path.exists()).unwrap_or(path);
    let found = disk(path).map_err(at(path))?;
    let short = eviction_threshold(options, path, found)?.max(found.capacity / 100 * trash::FREE_PERCENT_MIN);
    Ok(u64::try_from(found.available - short - MARGIN.min(found.capacity / 10)).unwrap_or(0))
}

/// Fails with advice if the machine cannot have images.
pub fn check_support() -> io::Result<()> {
    loop_device::check().and_then(|()| ext4::check())
}

/// It blocks.
pub fn room(options: &Options, root: &Path, for_replicas: bool) -> io::Result<Room> {
    let mut room = Room {
        bytes: usable(options, root)?,
        lacks: check_support().err().map(|error| error.to_string()),
        replication_lacks: for_replicas.then(drbd::check).and_then(Result::err).map(|error| error.to_string()),
        ..Room::default()
    };
    for entry in entries(&Root(root))? {
        // Most directories have no image.
        let Ok(bytes) = allocated(&root.join(&entry.name).join(image::FILE)) else { continue };
        match entry.spot {
            Spot::Path => drop(room.allocated.insert(entry.volume, bytes)),
            Spot::Trash { .. } | Spot::Removing => room.bytes += bytes,
            Spot::Aside => {}
        }
    }
    Ok(room)
}

/// Gives an image at least `bytes`, all allocated. It blocks.
pub fn allocate(options: &Options, file: &Path, bytes: u64) -> io::Result<()> {
    // Two images must not both count on the same room.
    static ALLOCATING: blocking::Locks<Mutex<()>> = blocking::Locks::new();
    let needed = block_device::image::shortfall(file, bytes)?;
    let found = file.metadata().map_err(at(file))?;
    if needed == 0 && found.len() >= bytes {
        return Ok(());
    }
    let lock = ALLOCATING.of(found.dev().to_string());
    let _held = lock.lock();
    let usable = usable(options, file)?;
    if needed > usable {
        let [needed, usable] = [needed, usable].map(|bytes| bytes >> 20);
        let cause = format!("the image needs {needed} MiB more, and the node's disk has room for {usable} MiB");
        return Err(io::Error::new(io::ErrorKind::StorageFull, cause));
    }
    block_device::image::allocate(file, bytes)
}

/// Like [`allocate`], but it first empties the trash as far as is needed, unless that cannot be enough.
pub async fn allocate_making_room(options: &Options, file: &Path, bytes: u64) -> io::Result<()> {
    let own = (options.clone(), PathBuf::from(file));
    let is_short = move |trash: &Path| {
        let (options, file) = &own;
        let check = || {
            let is_same_disk = trash.metadata()?.dev() == file.metadata()?.dev();
            let needed = block_device::image::shortfall(file, bytes)?;
            let root = trash.parent().unwrap_or(trash);
            io::Result::Ok(
                is_same_disk && needed > usable(options, file)? && needed <= room(options, root, false)?.bytes,
            )
        };
        check().unwrap_or(false)
    };
    trash::reclaim(&options.node_name, is_short).await;
    let own = (options.clone(), PathBuf::from(file));
    blocking::on_path(file, move || allocate(&own.0, &own.1, bytes)).await
}
