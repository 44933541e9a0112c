//! Gives a disk to a pod: a mount of its file system, or a link to its device. All of it may block.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use api_types::{ApiObject, core::Pod};
use host::tree::at;

use super::{Credentials, Error, Volume, device, iscsi::Resolved, records::Address};
use crate::{
    Options,
    paths::pod_directory,
    volume::{
        self, Mounted,
        directories::{self, names, remove_entry},
        in_use, local_device, mounter,
        ownership::FsGroup,
        plugin::volume_directory,
        selinux,
    },
};

impl Volume {
    /// Records that the pod uses the disk. Returns false if that was known.
    pub(crate) fn add_user(&self, options: &Options, uid: &str) -> io::Result<bool> {
        self.disk.add_user(&options.root_dir, uid)
    }

    /// The volume, if the pod has it already.
    pub fn find(&self, options: &Options, uid: &str, first_use: bool) -> Result<Option<Mounted>, Error> {
        let path = self.path(options, uid)?;
        let is_set_up = if self.block {
            self.keep_link(&options.root_dir, &path)?
        } else {
            mounter::is_mounted(&path)? && (!first_use || self.done_marker(options, uid).exists())
        };
        Ok(is_set_up.then(|| self.mounted(path)).transpose()?)
    }

    /// Looks up the names of the disk's portals.
    pub async fn resolve(&self) -> Resolved {
        match &self.disk.address {
            Address::Iscsi(lun) => lun.resolve().await,
            Address::Fc(_) => Resolved::new(),
        }
    }

    /// Connects to the disk, which must be attached to the node.
    pub(crate) fn set_up(
        &self,
        options: &Options,
        pod: &Pod,
        credentials: &Credentials,
        resolved: &Resolved,
        first_use: bool,
    ) -> Result<Mounted, Error> {
        let path = self.path(options, pod.uid())?;
        let lock = self.disk.lock();
        let held = lock.lock();
        let mut disk = self.disk.with_addresses(&options.root_dir)?;
        if let Address::Iscsi(lun) = &mut disk.address
            && !lun.hosts.is_empty()
        {
            lun.update_addresses(resolved)?;
            disk.write_record(&options.root_dir)?;
        }
        let name = match &disk.address {
            Address::Iscsi(lun) => lun.connect(credentials, resolved)?,
            Address::Fc(lun) => lun.connect()?,
        };
        if self.block {
            path.parent().map_or(Ok(false), |parent| directories::create(parent, directories::PRIVATE))?;
            std::os::unix::fs::symlink(device::node(&name), &path).map_err(at(&path))?;
            return Ok(self.mounted(path)?);
        }
        if !mounter::is_mounted(&path)? {
            directories::create(&path, directories::PRIVATE)?;
            self.mount_with_context(options, &name, &path, first_use)?;
        }
        drop(held);
        if let Err(error) = self.finish(options, pod, &path) {
            // The next attempt must not mistake the mount for a finished one.
            mounter::unmount_below(&path)?;
            return Err(error);
        }
        Ok(self.mounted(path)?)
    }

    fn mount_with_context(&self, options: &Options, name: &str, path: &Path, first_use: bool) -> Result<(), Error> {
        let Some(wanted) = self.selinux.clone().transpose()? else {
            return Ok(self.mount(name, path, &self.mount_options, first_use)?);
        };
        let shared = match self.other_mount(options)? {
            Some(other) => selinux::share(mounter::selinux_context(&other)?, wanted.clone()),
            None => Ok(wanted.clone()),
        };
        // The kernel decides whether two contexts conflict, because it reports one with its categories rearranged.
        let context = shared.clone().unwrap_or(wanted);
        let mut mount_options = self.mount_options.clone();
        mount_options.extend(context.as_deref().map(selinux::mount_option));
        self.mount(name, path, &mount_options, first_use)
            .map_err(|error| shared.err().map_or(error.into(), Error::from))
    }

    /// A place where a pod has the disk mounted.
    fn other_mount(&self, options: &Options) -> Result<Option<PathBuf>, Error> {
        for uid in self.disk.users(&options.root_dir)? {
            for name in names(&self.disk.marker(&options.root_dir, &uid))? {
                let path = volume_directory(options, &uid, self.plugin(), &name)?;
                if mounter::is_mounted(&path)? {
                    return Ok(Some(path));
                }
            }
        }
        Ok(None)
    }

    fn mount(&self, name: &str, path: &Path, mount_options: &[String], first_use: bool) -> Result<(), volume::Error> {
        let mount = |options: &[String]| {
            let may_format = first_use && !self.read_only;
            local_device::format_and_mount(&device::node(name), &self.fs_type, options, may_format, path)
        };
        if !self.read_only {
            return mount(mount_options);
        }
        let mounted = mount(&[mount_options, &["ro".to_owned()]].concat());
        if mounted.is_err() && device::is_busy(name) {
            // The pods' mounts share one file system in the kernel, which another pod has writable. `finish` restricts
            // this mount.
            return mount(&[mount_options, &["rw".to_owned()]].concat());
        }
        mounted
    }

    /// Applies `readOnly`, or else `fsGroup` unless another pod has the disk mounted.
    fn finish(&self, options: &Options, pod: &Pod, path: &Path) -> Result<(), Error> {
        // When pods start together, one changes the ownership and the others wait for it.
        let lock = in_use::lock_of(&format!("scsi~{}", self.disk.id()));
        let _held = lock.lock();
        if self.read_only {
            mounter::apply_bind_options(path, &["ro"], true)?;
        } else if mounter::is_read_only(path)? {
            return Err(Error::ReadOnly);
        } else if let Some(group) = FsGroup::of(pod)
            && !self.has_other_user(&options.root_dir, pod.uid())?
        {
            group.apply(path).map_err(volume::Error::Ownership)?;
        }
        directories::create(&self.done_marker(options, pod.uid()), directories::PRIVATE)?;
        Ok(())
    }

    fn has_other_user(&self, root: &Path, uid: &str) -> io::Result<bool> {
        let is_done = |other: &String| names(&self.disk.marker(root, other)).is_ok_and(|done| !done.is_empty());
        Ok(self.disk.users(root)?.iter().any(|other| other != uid && is_done(other)))
    }

    /// Whether the link leads to the disk. If not, it is removed: after a reboot its device may be another disk.
    fn keep_link(&self, root: &Path, link: &Path) -> io::Result<bool> {
        let paths = self.disk.with_addresses(root)?.paths()?;
        let linked = fs::canonicalize(link).ok();
        let devices = device::multipath(&paths).map_or(paths, |map| vec![map]);
        let is_current = devices.iter().any(|name| Some(device::node(name)) == linked);
        if !is_current {
            remove_entry(link)?;
        }
        Ok(is_current)
    }

    fn done_marker(&self, options: &Options, uid: &str) -> PathBuf {
        self.disk.marker(&options.root_dir, uid).join(&self.name)
    }

    /// Where upstream's kubelet has the mount or the link.
    fn path(&self, options: &Options, uid: &str) -> Result<PathBuf, Error> {
        let plugin = self.plugin();
        let directory = volume_directory(options, uid, plugin, &self.name)?;
        let links = pod_directory(options, uid).join(format!("volumeDevices/kubernetes.io~{plugin}"));
        Ok(if self.block { links.join(&self.name) } else { directory })
    }

    fn plugin(&self) -> &'static str {
        if matches!(self.disk.address, Address::Iscsi(_)) { "iscsi" } else { "fc" }
    }

    fn mounted(&self, path: PathBuf) -> io::Result<Mounted> {
        let has_context = self.selinux.is_some() && mounter::selinux_context(&path)?.is_some();
        let relabel = !self.read_only && !self.block && !has_context;
        Ok(Mounted { path, read_only: self.read_only, relabel, ..Mounted::default() })
    }
}
