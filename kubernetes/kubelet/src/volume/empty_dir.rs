//! emptyDir volumes, on the node's disk or in a tmpfs.

use api_types::core::{EmptyDirVolumeSource, StorageMedium};

use super::{Error, Mounted, Request, directories, mounter, plugin::VolumePlugin};
use crate::spec::resources;

impl VolumePlugin for EmptyDirVolumeSource {
    fn set_up(&self, request: &Request) -> Result<Mounted, Error> {
        let in_memory = match &self.medium {
            StorageMedium::Unset => false,
            StorageMedium::Memory => true,
            medium => return Err(Error::Unsupported(format!("emptyDir volumes with the medium \"{medium}\""))),
        };
        let path = request.directory("empty-dir")?;
        let mut is_new = directories::create(&path, directories::PRIVATE)?;
        if in_memory && !mounter::is_mounted(&path)? {
            let limits = [
                self.size_limit.as_ref().map(|limit| limit.value()),
                resources::cgroup_limits(request.pod).memory,
                Some(request.content.context.allocatable.memory),
            ];
            mounter::mount_tmpfs(&path, limits.into_iter().flatten().filter(|limit| *limit > 0).min())?;
            is_new = true;
        }
        if is_new || request.first_use {
            directories::open_to_containers(&path, request.fs_group())?;
        }
        Ok(Mounted { path, relabel: true, ..Mounted::default() })
    }
}
