//! local PersistentVolumes: a directory of the node, bind-mounted into the pod's directory.

use std::{fs, path::Path};

use api_types::core::LocalVolumeSource;

use super::{
    Error, Mounted, Request, directories, in_use, mounter,
    plugin::{VolumePlugin, propagates_to_host},
};
use crate::tree::at;

impl VolumePlugin for LocalVolumeSource {
    fn set_up(&self, request: &Request) -> Result<Mounted, Error> {
        let path = request.directory("local-volume")?;
        directories::create(&path, directories::PRIVATE)?;
        let is_new = !mounter::is_mounted(&path)?;
        if is_new {
            let source = Path::new(self.path.as_str());
            if !fs::metadata(source).map_err(at(source))?.is_dir() {
                let what = format!("{} is not a directory: local volumes on a block device or file", source.display());
                return Err(Error::Unsupported(what));
            }
            mounter::bind(source, &path, propagates_to_host(request.pod))?;
        }
        if is_new || request.first_use {
            let set_up = mounter::apply_bind_options(&path, &request.mount_options(), request.first_use)
                .and_then(|()| in_use::register(request, &path, !mounter::is_read_only(&path)?));
            if set_up.is_err() && is_new {
                // The next attempt must not mistake the mount for a finished one.
                mounter::unmount_below(&path)?;
            }
            set_up?;
        } else {
            in_use::register(request, &path, false)?;
        }
        // The runtime's bind mount would be writable again without this flag.
        let read_only = mounter::is_read_only(&path)?;
        Ok(Mounted { path, read_only, relabel: true, ..Mounted::default() })
    }
}
