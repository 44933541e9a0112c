//! Removes a pod's volumes and its directory. Nothing is deleted while a mount is left.

use std::io;

use super::{Error, directories::names, flex, image, in_use, local_device, manager::for_pod, mounter};
use crate::{Options, paths::pod_directory, runtime::Runtime, tree::remove_tree};

/// The subject of the calls that tear a pod down. No volume has this name.
pub(super) const TEARDOWN: &str = "~teardown";

/// Unmounts the pod's volumes and removes those that share its lifetime. Drivers have unmounted theirs before this.
pub async fn tear_down(options: &Options, runtime: &Runtime, uid: &str) -> Result<(), Error> {
    let pod = pod_directory(options, uid);
    let (unmounted, own_options, own_uid) = (pod.clone(), options.clone(), uid.to_owned());
    let unmount = move || {
        mounter::unmount_below(&unmounted)?;
        local_device::release(&own_options, &own_uid)?;
        flex::remove_directories(&own_options, &own_uid)
    };
    for_pod(uid, TEARDOWN, unmount).await?;
    image::release(options, runtime, uid).await?;
    let directories = [in_use::MARKERS, "volume-subpaths", "volumes"];
    Ok(for_pod(uid, TEARDOWN, move || directories.iter().try_for_each(|name| remove_tree(&pod.join(name)))).await?)
}

/// Tears down what need not wait for a CSI or FlexVolume driver that fails, such as the pod's Secrets.
pub async fn tear_down_without_csi(options: &Options, uid: &str) -> io::Result<()> {
    let (pod, options, own_uid) = (pod_directory(options, uid), options.clone(), uid.to_owned());
    for_pod(uid, TEARDOWN, move || {
        let mut plugins = names(&pod.join("volumes"))?;
        plugins.retain(|plugin| plugin != "kubernetes.io~csi" && plugin != "kubernetes.io~image");
        plugins.retain(|plugin| !flex::is_driver_directory(plugin));
        let mut paths = vec![pod.join("volume-subpaths"), pod.join(in_use::MARKERS)];
        paths.extend(plugins.iter().map(|plugin| pod.join("volumes").join(plugin)));
        paths.iter().try_for_each(|path| mounter::unmount_below(path))?;
        local_device::release(&options, &own_uid)?;
        paths.iter().try_for_each(|path| remove_tree(path))
    })
    .await
}

/// Removes the pod's directory, after [`tear_down`].
pub async fn remove_pod_directory(options: &Options, uid: &str) -> io::Result<()> {
    let pod = pod_directory(options, uid);
    for_pod(uid, TEARDOWN, move || mounter::unmount_below(&pod).and_then(|()| remove_tree(&pod))).await
}
