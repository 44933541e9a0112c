//! Removes a pod's volumes and its directory. Nothing is deleted while a mount is left.

use std::{io, path::Path};

use host::tree::remove_tree;

use super::{
    Error,
    directories::{names, remove_entry},
    flex, image, in_use, local_device,
    manager::for_pod,
    mounter,
};
use crate::{Options, paths::pod_directory, runtime::Runtime};

/// The subject of the calls that tear a pod down. No volume has this name.
pub(super) const TEARDOWN: &str = "~teardown";
/// The plugins whose volumes outlive the pod, and are only mounted in its directory.
const PERSISTENT: [&str; 4] =
    ["kubernetes.io~nfs", "kubernetes.io~local-volume", "kubernetes.io~iscsi", "kubernetes.io~fc"];

/// Unmounts the pod's volumes and removes those that share its lifetime. Drivers have unmounted theirs before this.
pub async fn tear_down(options: &Options, runtime: &Runtime, uid: &str) -> Result<(), Error> {
    let pod = pod_directory(options, uid);
    let unmounted = pod.clone();
    let own_options = options.clone();
    let own_uid = uid.to_owned();
    let unmount = move || {
        mounter::unmount_below(&unmounted)?;
        local_device::release(&own_options, &own_uid)?;
        flex::remove_directories(&own_options, &own_uid)
    };
    for_pod(uid, TEARDOWN, unmount).await?;
    image::release(options, runtime, uid).await?;
    let remove = move || {
        remove_volumes(&pod, names(&pod.join("volumes"))?)?;
        remove_tree(&pod.join("volumes"))
    };
    Ok(for_pod(uid, TEARDOWN, remove).await?)
}

/// Tears down what need not wait for a CSI or FlexVolume driver that fails, such as the pod's Secrets.
pub async fn tear_down_without_csi(options: &Options, uid: &str) -> io::Result<()> {
    let pod = pod_directory(options, uid);
    let options = options.clone();
    let own_uid = uid.to_owned();
    for_pod(uid, TEARDOWN, move || {
        let mut plugins = names(&pod.join("volumes"))?;
        plugins.retain(|plugin| plugin != "kubernetes.io~csi" && plugin != "kubernetes.io~image");
        plugins.retain(|plugin| !flex::is_driver_directory(plugin));
        let mut paths = vec![pod.join("volume-subpaths"), pod.join(in_use::MARKERS)];
        paths.extend(plugins.iter().map(|plugin| pod.join("volumes").join(plugin)));
        paths.iter().try_for_each(|path| mounter::unmount_below(path))?;
        local_device::release(&options, &own_uid)?;
        remove_volumes(&pod, plugins)
    })
    .await
}

/// Removes the pod's directory, after [`tear_down`].
pub async fn remove_pod_directory(options: &Options, uid: &str) -> io::Result<()> {
    let pod = pod_directory(options, uid);
    for_pod(uid, TEARDOWN, move || {
        mounter::unmount_below(&pod)?;
        remove_volumes(&pod, names(&pod.join("volumes"))?)?;
        remove_tree(&pod)
    })
    .await
}

/// Fails at a mount point that is not empty: what was written while the volume was not mounted exists nowhere else.
fn remove_volumes(pod: &Path, mut plugins: Vec<String>) -> io::Result<()> {
    [in_use::MARKERS, "volume-subpaths"].iter().try_for_each(|name| remove_tree(&pod.join(name)))?;
    // Such a failure must not keep the pod's Secrets on the node.
    plugins.sort_by_key(|plugin| PERSISTENT.contains(&plugin.as_str()));
    for plugin in plugins {
        let directory = pod.join("volumes").join(&plugin);
        if PERSISTENT.contains(&plugin.as_str()) {
            names(&directory)?.iter().try_for_each(|name| remove_entry(&directory.join(name)))?;
        }
        remove_tree(&directory)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn files_in_an_unmounted_mount_point_stay_until_they_are_moved() {
        let root = tempfile::tempdir().unwrap();
        let options = Options { root_dir: root.path().into(), ..Options::default() };
        let uid = "unmounted";
        let file = |plugin: &str| pod_directory(&options, uid).join(format!("volumes/kubernetes.io~{plugin}/v/file"));
        for plugin in ["nfs", "local-volume", "iscsi", "fc"] {
            for path in [file(plugin), file("secret")] {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, "data").unwrap();
            }
            let error = tear_down_without_csi(&options, uid).await.unwrap_err();
            assert!(error.to_string().contains("Directory not empty"), "{error}");
            remove_pod_directory(&options, uid).await.unwrap_err();
            assert!(!file("secret").exists());
            fs::rename(file(plugin), root.path().join(plugin)).unwrap();
            remove_pod_directory(&options, uid).await.unwrap();
        }
    }
}
