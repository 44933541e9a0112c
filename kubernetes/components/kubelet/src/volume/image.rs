//! image volumes. A runtime that can mount an image does so itself. Where containerd cannot, the kubelet mounts a
//! read-only snapshot of the image in the pod's directory and passes it on like any other volume.

use std::{io, path::Path};

use host::tree::{open_directory, proc_path};
use rustix::mount::MountFlags;

use super::{
    Error, Mounted, directories,
    manager::for_pod,
    mounter,
    plugin::{plugin_directory, volume_directory},
    teardown::TEARDOWN,
};
use crate::{
    Options,
    runtime::{Runtime, cri, snapshots},
};

const PLUGIN: &str = "image";
/// mount(2) reads one page of options.
const MAX_OPTIONS_LENGTH: usize = 4095;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    pub id: String,
    /// The reference in the pod's spec.
    pub reference: String,
}

/// Whether the runtime is to mount the image. CRI has no feature flag for that, and a runtime ignores a field that it
/// does not know: containerd 2.1 mounts the whole image in place of a `subPath`.
fn runtime_mounts_images(runtime: &cri::VersionResponse, with_sub_path: bool) -> Result<bool, Error> {
    let name = &runtime.runtime_name;
    let text = &runtime.runtime_version;
    let mut numbers = text.trim_start_matches('v').split(|letter: char| !letter.is_ascii_digit());
    let mut number = || numbers.next().and_then(|number| number.parse::<u32>().ok()).unwrap_or(0);
    let version = (number(), number());
    match name.as_str() {
        "containerd" => Ok(version >= (2, 1) && !with_sub_path),
        "cri-o" if version >= (1, 33) => Ok(true),
        _ => Err(Error::Unsupported(format!("image volumes with the container runtime {name} {text}"))),
    }
}

fn snapshot_key(uid: &str, name: &str) -> String {
    format!("rudder-image-volume/{uid}/{name}")
}

/// The volume, if the kubelet has already mounted it for another container or an earlier run.
pub async fn existing(options: &Options, uid: &str, name: &str) -> Result<Option<Mounted>, Error> {
    let path = volume_directory(options, uid, PLUGIN, name)?;
    let mounted = Mounted { path: path.clone(), read_only: true, ..Mounted::default() };
    Ok(for_pod(uid, name, move || mounter::is_mounted(&path)).await?.then_some(mounted))
}

/// Mounts an image that has been pulled as the volume `name` of a pod.
pub async fn mount(
    options: &Options,
    runtime: &Runtime,
    uid: &str,
    name: &str,
    image: Image,
    with_sub_path: bool,
) -> Result<Mounted, Error> {
    if runtime_mounts_images(&runtime.version().await?, with_sub_path)? {
        return Ok(Mounted { read_only: true, image: Some(image), ..Mounted::default() });
    }
    // The directory comes first: it is the record that there may be a snapshot to release.
    let path = volume_directory(options, uid, PLUGIN, name)?;
    let directory = path.clone();
    for_pod(uid, name, move || directories::create(&directory, directories::PRIVATE)).await?;
    let mounts = runtime.view_image(&snapshot_key(uid, name), &image.id).await?;
    let mounted = Mounted { path: path.clone(), read_only: true, ..Mounted::default() };
    let mount = move || match mounts.as_slice() {
        [snapshot] => mount_snapshot(snapshot, &path),
        _ => Err(Error::Unsupported("image volumes with a snapshotter that needs several mounts".into())),
    };
    for_pod(uid, name, mount).await.map(|()| mounted)
}

fn mount_snapshot(snapshot: &snapshots::Mount, target: &Path) -> Result<(), Error> {
    let source = Path::new(&snapshot.source);
    // The image has one layer. That layer must not stay writable here, because containers run from it.
    if snapshot.r#type == "bind" {
        mounter::bind(source, target, false)?;
        return mounter::apply_bind_options(target, &["ro", "nodev"], true)
            .inspect_err(|_| drop(mounter::unmount_below(target)));
    }
    let mut options: Vec<String> = snapshot.options.clone();
    options.retain(|option| mounter::flag_of(option).is_none());
    // The paths of many layers do not fit, so open descriptors replace them until the mount is made.
    let mut layers = Vec::new();
    for option in options.iter_mut().filter(|option| option.len() > MAX_OPTIONS_LENGTH / 2) {
        if let Some(paths) = option.strip_prefix("lowerdir=") {
            layers = paths.split(':').map(|path| open_directory(Path::new(path))).collect::<io::Result<_>>()?;
            let short: Vec<String> = layers.iter().map(|layer| proc_path(layer).display().to_string()).collect();
            *option = format!("lowerdir={}", short.join(":"));
        }
    }
    let options = options.join(",");
    if options.len() > MAX_OPTIONS_LENGTH {
        return Err(Error::Unsupported(format!("image volumes with {} layers", layers.len())));
    }
    Ok(mounter::mount(source, target, &snapshot.r#type, MountFlags::RDONLY | MountFlags::NODEV, &options)?)
}

/// Removes the snapshots of a pod's image volumes, which must be unmounted.
pub async fn release(options: &Options, runtime: &Runtime, uid: &str) -> Result<(), Error> {
    let directory = plugin_directory(options, uid, PLUGIN);
    for name in for_pod(uid, TEARDOWN, move || directories::names(&directory)).await? {
        runtime.remove_view(&snapshot_key(uid, &name)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_runtime_mounts_images_from_certain_versions_on() {
        let by_runtime = |name: &str, version: &str, with_sub_path: bool| {
            let version = cri::VersionResponse {
                runtime_name: name.into(),
                runtime_version: version.into(),
                ..Default::default()
            };
            runtime_mounts_images(&version, with_sub_path).map_err(|error| error.to_string())
        };
        for version in ["1.6.20~ds1", "v1.7.24", "v2.0.5", ""] {
            assert_eq!(by_runtime("containerd", version, false), Ok(false));
        }
        for version in ["v2.1.0", "2.10.1-k3s1", "3.0"] {
            assert_eq!(by_runtime("containerd", version, false), Ok(true));
            assert_eq!(by_runtime("containerd", version, true), Ok(false));
        }
        assert_eq!(by_runtime("cri-o", "1.36.0", true), Ok(true));
        let rejection = "image volumes with the container runtime docker 27.1 are not supported";
        assert_eq!(by_runtime("docker", "27.1", false), Err(rejection.into()));
    }
}
