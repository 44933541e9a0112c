//! Mount points inside a volume of API data. Such a volume is mounted read-only, so the runtime cannot create them.

use std::{
    io,
    path::{Path, PathBuf},
};

use api_types::core::Pod;
use host::tree::open_directory;
use rustix::io::Errno;

use super::atomic_writer::{clean_path, create_directory};

/// The mounts that a container has below its mount of this volume, as paths in the volume.
fn mount_points<'a>(pod: &'a Pod, volume: &'a str) -> impl Iterator<Item = PathBuf> + 'a {
    pod.spec.containers.iter().chain(&pod.spec.init_containers).flat_map(move |container| {
        let mounts = &container.volume_mounts;
        let whole =
            mounts.iter().filter(move |it| it.name == volume && it.sub_path.is_empty() && it.sub_path_expr.is_empty());
        whole.flat_map(move |outer| {
            mounts.iter().filter_map(move |inner| {
                let below = Path::new(inner.mount_path.as_str()).strip_prefix(outer.mount_path.as_str()).ok()?;
                clean_path(below.to_str()?).ok()
            })
        })
    })
}

/// [`create_mount_points`] creates at most this many directories.
pub(super) fn directory_count(pod: &Pod, volume: &str) -> u64 {
    mount_points(pod, volume).map(|below| below.iter().count() as u64).sum()
}

/// Creates a directory for each mount that a container has below its mount of this volume.
pub(super) fn create_mount_points(directory: &Path, pod: &Pod, volume: &str, group: Option<u32>) -> io::Result<()> {
    for below in mount_points(pod, volume) {
        match below.iter().try_fold(open_directory(directory)?, |parent, name| create_directory(parent, name, group)) {
            // The name is the link to one of the volume's own entries, which the runtime mounts over.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NOTDIR) => {}
            created => drop(created?),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn mount_points_are_made_only_inside_the_volume() {
        let volume = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(outside.path(), volume.path().join("link")).unwrap();
        let inner = ["/etc/app/a/b", "/etc/app/link/c", "/etc/app/../d", "/etc/app/..data", "/etc/apple", "/srv/e"];
        let mut mounts = inner.map(|path| json!({"name": "other", "mountPath": path})).to_vec();
        mounts.push(json!({"name": "own", "mountPath": "/etc/app/"}));
        mounts.push(json!({"name": "own", "mountPath": "/srv", "subPath": "part"}));
        let pod = Pod::from_json(&json!({"spec": {"containers": [{"volumeMounts": mounts}]}})).unwrap();
        create_mount_points(volume.path(), &pod, "own", None).unwrap();
        assert_eq!(directory_count(&pod, "own"), 4);
        assert!(volume.path().join("a/b").is_dir());
        assert_eq!([&volume, &outside].map(|it| it.path().read_dir().unwrap().count()), [2, 0]);
    }
}
