//! local PersistentVolumes: a directory of the node that is bind-mounted into the pod's directory, or a block device.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{fs, path::Path};

use api_types::core::LocalVolumeSource;
use host::tree::at;

use super::{
    Error, Mounted, Request,
    block::is_block_device,
    claim::Persistent,
    directories, image_file, in_use, local_device, local_path, mounter,
    plugin::{VolumePlugin, propagates_to_host},
};

impl VolumePlugin for LocalVolumeSource {
    fn set_up(&self, request: &Request) -> Result<Mounted, Error> {
        let is_image = request.persistent.is_some_and(|persistent| persistent.image.is_some());
        let is_block = request.persistent.is_some_and(Persistent::is_block);
        let opened = if is_block { image_file::device(request.name()) } else { image_file::data(request.name()) };
        let source = if is_image { &opened } else { Path::new(self.path.as_str()) };
        if is_block {
            let mounted = local_device::map(request, source)?;
            if is_image {
                in_use::register(request, source, false)?;
            }
            return Ok(mounted);
        }
        let path = request.directory("local-volume")?;
        // The mount table is checked first, because any access to the path would wait for a disk that hangs.
        let is_new = !mounter::is_mounted(&path)?;
        if is_new {
            directories::create(&path, directories::PRIVATE)?;
        }
        if is_new || request.first_use {
            let set_group = match request.persistent.filter(|persistent| persistent.local_path) {
                Some(persistent) => {
                    let is_created = !is_image && local_path::ensure_directory(request, persistent, source)?;
                    !persistent.never_written && local_path::needs_group(request, source, is_created)?
                }
                None => true,
            };
            let on_device = is_block_device(source)?;
            let mut options = request.mount_options();
            if on_device || is_image {
                // `mount` applies the options of the file system.
                options = options.iter().flat_map(|list| list.split(',')).collect();
                options.retain(|option| mounter::flag_of(option).is_some());
            } else if !fs::metadata(source).map_err(at(source))?.is_dir() {
                return Err(Error::LocalPathType(source.to_owned()));
            }
            if is_new && on_device {
                local_device::mount(request, self, &path)?;
            } else if is_new {
                mounter::bind(source, &path, propagates_to_host(request.pod))?;
            }
            let set_up = mounter::apply_bind_options(&path, &options, request.first_use)
                .and_then(|()| in_use::register(request, &path, set_group && !mounter::is_read_only(&path)?));
            if set_up.is_err() && is_new {
                // The next attempt must not mistake the mount for a finished one.
                mounter::unmount_below(&path)?;
            }
            set_up?;
        } else {
            in_use::register(request, &path, false)?;
        }
        // The runtime's bind mount would be writable again without this flag.
        let read_only = mounter::has_option(&path, "ro")?;
        Ok(Mounted { path, read_only, relabel: true, ..Mounted::default() })
    }
}
