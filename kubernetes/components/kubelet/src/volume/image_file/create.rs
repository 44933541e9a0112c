//! Makes a new image in a [`Scratch`]. A directory at a volume's path is therefore complete, and is never formatted.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use block_device::{ext4, loop_device};
use host::tree::at;
use local_volume::image::{self, Image};

use super::space;
use crate::{
    Options, blocking,
    volume::{directories, local_path::OWNER_ONLY, mounter, workspace::Scratch},
};

/// Whether the trash may be emptied for an image. A restore leaves it, since it may have the better data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Trash {
    Empty,
    Keep,
}

/// An image in the workspace.
pub struct NewImage {
    scratch: Scratch,
    options: Options,
    image: Image,
}

impl NewImage {
    /// Begins with an empty directory.
    pub async fn new(options: &Options, root: &Path, image: &Image) -> io::Result<Self> {
        let scratch = Scratch::reserve(root, &options.node_name);
        let new = Self { scratch, options: options.clone(), image: image.clone() };
        let root = root.to_owned();
        new.run(move |directory| space::check_support().and_then(|()| Scratch::create(&root, directory, OWNER_ONLY)))
            .await?;
        Ok(new)
    }

    async fn run(&self, mut work: impl FnMut(&Path) -> io::Result<()> + Send + 'static) -> io::Result<()> {
        let directory = self.scratch.path();
        blocking::on_path(&self.scratch.path(), move || work(&directory)).await
    }

    fn mount_point(&self) -> PathBuf {
        self.scratch.path().with_file_name("mount")
    }

    async fn allocate(&self, trash: Trash) -> io::Result<()> {
        let bytes = self.image.bytes;
        if trash == Trash::Empty {
            return space::allocate_making_room(&self.options, &self.scratch.path().join(image::FILE), bytes).await;
        }
        let options = self.options.clone();
        self.run(move |directory| space::allocate(&options, &directory.join(image::FILE), bytes)).await
    }

    /// Ends with an image that has only zeros.
    pub async fn into_zeros(self) -> io::Result<Scratch> {
        let bytes = self.image.bytes;
        self.run(move |directory| block_device::image::create(&directory.join(image::FILE), bytes)).await?;
        self.finish(Trash::Empty).await
    }

    /// Ends with an empty file system, or with zeros for a raw device.
    pub async fn into_empty(self) -> io::Result<Scratch> {
        if self.image.is_block {
            return self.into_zeros().await;
        }
        self.open(Trash::Empty).await?;
        self.finish(Trash::Empty).await
    }

    /// Returns the empty directory into which a backup of the volume is restored. That of a raw device is its image.
    pub async fn open(&self, trash: Trash) -> io::Result<PathBuf> {
        if self.image.is_block {
            return Ok(self.scratch.path());
        }
        let bytes = self.image.bytes;
        self.run(move |directory| {
            let file = directory.join(image::FILE);
            block_device::image::create(&file, bytes)?;
            ext4::format(&file)
        })
        .await?;
        self.allocate(trash).await?;
        let target = self.mount_point();
        self.run(move |directory| {
            directories::create(&target, OWNER_ONLY)?;
            loop_device::with_device(&directory.join(image::FILE), |device| ext4::mount(device, &target, &[]))?;
            // Databases refuse a directory that is not empty. e2fsck creates this one again if it needs it.
            fs::remove_dir(target.join("lost+found")).map_err(at(&target))?;
            // The claim's pods need not run as root.
            fs::set_permissions(&target, Permissions::from_mode(0o777)).map_err(at(&target))
        })
        .await?;
        Ok(self.mount_point())
    }

    /// Makes the image durable, with all that was written since [`Self::open`].
    pub async fn finish(self, trash: Trash) -> io::Result<Scratch> {
        let target = self.mount_point();
        self.run(move |directory| {
            if mounter::is_mounted(&target)? {
                // Unlike an unmount, this reports a write that has failed.
                rustix::fs::syncfs(fs::File::open(&target).map_err(at(&target))?).map_err(at(&target))?;
            }
            mounter::unmount_below(&target)?;
            directories::remove_entry(&target)?;
            // The backup of a raw device has the metadata of the pair that it comes from.
            directories::remove_entry(&directory.join(image::METADATA))
        })
        .await?;
        self.allocate(trash).await?;
        self.run(|directory| {
            let file = directory.join(image::FILE);
            fs::File::open(&file).and_then(|opened| opened.sync_all()).map_err(at(&file))?;
            atomic_file::sync_directory(directory)
        })
        .await?;
        Ok(self.scratch)
    }
}
