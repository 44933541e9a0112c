//! emptyDir volumes, on the node's disk, in a tmpfs or in huge pages.

use std::path::Path;

use api_types::{
    core::{EmptyDirVolumeSource, Pod, StorageMedium},
    rules::PodResourcesOptions,
};
use rustix::mount::MountFlags;

use super::{Error, Mounted, Request, directories, memory, mounter, plugin::VolumePlugin};
use crate::{hardware::huge_pages, spec::resources};

impl VolumePlugin for EmptyDirVolumeSource {
    fn set_up(&self, request: &Request) -> Result<Mounted, Error> {
        let (in_memory, page_size) = match &self.medium {
            StorageMedium::Unset => (false, None),
            StorageMedium::Memory => (true, None),
            medium if medium.as_str().starts_with("HugePages") => {
                (false, Some(page_size(request.pod, medium.as_str())?))
            }
            medium => return Err(Error::Unsupported(format!("emptyDir volumes with the medium \"{medium}\""))),
        };
        let path = request.directory("empty-dir")?;
        let mut is_new = directories::create(&path, directories::PRIVATE)?;
        if in_memory || page_size.is_some() {
            let held = if mounter::is_local_mount(&path)? { memory::TMPFS } else { 0 };
            memory::LEDGER.charge(&path, memory::Usage::of(request.pod, memory::TMPFS), held)?;
        }
        if in_memory && !mounter::is_local_mount(&path)? {
            let limits = [
                self.size_limit.as_ref().map(|limit| limit.value()),
                resources::cgroup_limits(request.pod).memory,
                Some(request.content.context.allocatable.memory),
            ];
            mounter::mount_tmpfs(&path, limits.into_iter().flatten().filter(|limit| *limit > 0).min())?;
            is_new = true;
        }
        if let Some(size) = page_size
            && !mounter::is_local_mount(&path)?
        {
            mounter::mount(Path::new("nodev"), &path, "hugetlbfs", MountFlags::empty(), &format!("pagesize={size}"))?;
            is_new = true;
        }
        if is_new || request.first_use {
            directories::open_to_containers(&path, request.fs_group())?;
        }
        Ok(Mounted { path, relabel: true, ..Mounted::default() })
    }
}

/// The size that `HugePages-2Mi` names, or for `HugePages` the only one that the pod requests.
fn page_size(pod: &Pod, medium: &str) -> Result<i64, Error> {
    let requests = pod.requests(&PodResourcesOptions::default());
    let named = huge_pages::page_size(&medium.replacen("HugePages", "hugepages", 1));
    let sizes = requests.keys().filter_map(|resource| huge_pages::page_size(resource));
    match sizes.filter(|size| medium == "HugePages" || Some(*size) == named).collect::<Vec<_>>()[..] {
        [size] => Ok(size),
        _ => Err(Error::HugePageSize(medium.to_owned())),
    }
}
