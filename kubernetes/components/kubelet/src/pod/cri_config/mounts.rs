//! A container's mounts: its volumes, `/etc/hosts`, and the file for its termination message (upstream's `makeMounts`).

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use api_types::{
    ApiObject,
    core::{Container, MountPropagationMode, Pod, RecursiveReadOnlyMode, VolumeDevice, VolumeMount},
};

use super::{Error, hosts};
use crate::{
    host::Host,
    paths,
    runtime::cri::{self, MountPropagation},
    volume::{self, Mounted, Volumes, manager, subpath},
};

const ETC_HOSTS: &str = "/etc/hosts";

/// Also creates the files and the `subPath` bind mounts that the result refers to.
pub async fn of_container(
    host: &Host,
    pod: &Pod,
    container: &Container,
    volumes: &Volumes,
    variables: &BTreeMap<String, String>,
    addresses: &[String],
) -> Result<Vec<cri::Mount>, Error> {
    let options = &host.options;
    let mut mounts = Vec::new();
    for (index, mount) in container.volume_mounts.iter().enumerate() {
        let missing = || Error::MissingVolume { volume: mount.name.clone(), container: container.name.clone() };
        let mounted = volumes.get(mount.name.as_str()).ok_or_else(missing)?;
        let sub_path = subpath::resolve(mount, variables)?;
        let prepare = async {
            check(mount, mounted).await?;
            if sub_path.is_empty() || mounted.image.is_some() {
                return Ok(mounted.path.clone());
            }
            subpath::mount(options, pod, &container.name, index, (&mount.name, mounted), &sub_path).await
        };
        let what = format!("Preparing volume \"{}\" for container \"{}\"", mount.name, container.name);
        let source = manager::report_if_slow(&host.events, pod, "FailedMount", &what, prepare).await?;
        mounts.push(mounted.complete(of_volume_mount(mount, &source, mounted.read_only), sub_path));
    }
    let directory = paths::pod_directory(options, pod.uid());
    if mounts.iter().all(|mount| mount.container_path != ETC_HOSTS) {
        #[allow(clippy::disallowed_methods, reason = "runs on a thread of the volume manager")]
        let node_file = match pod.spec.host_network {
            true => manager::for_pod(pod.uid(), "", || fs::read_to_string(ETC_HOSTS)).await,
            false => Ok(String::new()),
        };
        let node_file = node_file.map_err(|source| Error::File { path: ETC_HOSTS.into(), source })?;
        let contents = hosts::file(pod, addresses, &options.cluster_domain, &node_file);
        mounts.push(managed_file(pod, ETC_HOSTS, directory.join("etc-hosts"), contents, 0o644).await?);
    }
    if let Some(target) = container.termination_message_path.non_empty() {
        let path = directory.join("containers").join(&container.name).join(format!("{:08x}", rand::random::<u32>()));
        // The container may run as any user, and must be able to write the file.
        mounts.push(managed_file(pod, target, path, String::new(), 0o666).await?);
    }
    Ok(mounts)
}

/// Waits until the volume responds, and checks that it is still there. The runtime would hang on it with each attempt,
/// or create an empty directory in its place.
async fn check(mount: &VolumeMount, mounted: &Mounted) -> Result<(), volume::Error> {
    if mounted.image.is_some() {
        return Ok(());
    }
    match manager::reach(&mounted.path).await {
        Err(source) if source.kind() == io::ErrorKind::NotFound && !mounted.may_be_missing => {
            Err(volume::Error::Missing { volume: mount.name.clone(), source })
        }
        _ => Ok(()),
    }
}

/// The container's raw block volumes.
pub fn devices(container: &Container, volumes: &Volumes) -> Result<Vec<cri::Device>, Error> {
    let device = |device: &VolumeDevice| {
        let missing = || Error::MissingVolume { volume: device.name.clone(), container: container.name.clone() };
        let mounted = volumes.get(device.name.as_str()).ok_or_else(missing)?;
        Ok(cri::Device {
            container_path: device.device_path.to_string(),
            host_path: mounted.path.to_string_lossy().into_owned(),
            permissions: if mounted.read_only { "r" } else { "mrw" }.into(),
        })
    };
    container.volume_devices.iter().map(device).collect()
}

/// Writes a file on the node, and returns its mount.
async fn managed_file(
    pod: &Pod,
    target: &str,
    path: PathBuf,
    contents: String,
    mode: u32,
) -> Result<cri::Mount, Error> {
    let host_path = path.to_string_lossy().into_owned();
    let file = path.clone();
    #[allow(clippy::disallowed_methods, reason = "runs on a thread of the volume manager")]
    let write = move || {
        file.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(&file, &contents)?;
        fs::set_permissions(&file, Permissions::from_mode(mode))
    };
    manager::for_pod(pod.uid(), "", write).await.map_err(|source| Error::File { path, source })?;
    Ok(cri::Mount { container_path: target.to_owned(), host_path, selinux_relabel: true, ..Default::default() })
}

pub fn of_volume_mount(mount: &VolumeMount, host_path: &Path, read_only: bool) -> cri::Mount {
    cri::Mount {
        container_path: container_path(mount),
        host_path: host_path.to_string_lossy().into_owned(),
        readonly: read_only || mount.read_only,
        propagation: match mount.mount_propagation {
            Some(MountPropagationMode::HostToContainer) => MountPropagation::PropagationHostToContainer,
            Some(MountPropagationMode::Bidirectional) => MountPropagation::PropagationBidirectional,
            _ => MountPropagation::PropagationPrivate,
        }
        .into(),
        ..Default::default()
    }
}

/// The `mountPath` as an absolute path.
pub fn container_path(mount: &VolumeMount) -> String {
    if mount.mount_path.starts_with('/') { mount.mount_path.to_string() } else { format!("/{}", mount.mount_path) }
}

pub fn wants_recursive_read_only(mount: &VolumeMount) -> bool {
    matches!(mount.recursive_read_only, Some(RecursiveReadOnlyMode::Enabled | RecursiveReadOnlyMode::IfPossible))
}

/// Sets `recursiveReadOnly` as far as the runtime supports it. A runtime that does not would ignore the field.
pub fn set_recursive_read_only(container: &Container, mounts: &mut [cri::Mount], supported: bool) -> Result<(), Error> {
    for wanted in container.volume_mounts.iter().filter(|mount| wants_recursive_read_only(mount)) {
        if !supported && wanted.recursive_read_only == Some(RecursiveReadOnlyMode::Enabled) {
            return Err(Error::RecursiveReadOnly(wanted.name.clone()));
        }
        let path = container_path(wanted);
        for mount in mounts.iter_mut().filter(|mount| mount.container_path == path) {
            mount.recursive_read_only = supported;
        }
    }
    Ok(())
}

/// Adds the groups that the pod's PersistentVolumes require to a container's supplemental groups.
pub fn add_volume_groups(config: &mut cri::ContainerConfig, volumes: &Volumes) {
    let Some(security) = config.linux.as_mut().and_then(|linux| linux.security_context.as_mut()) else { return };
    for group in volumes.values().filter_map(|volume| volume.group) {
        if !security.supplemental_groups.contains(&group) {
            security.supplemental_groups.push(group);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    #[test]
    fn recursive_read_only_depends_on_the_runtime() {
        let with = |mode: &str, supported| {
            let container = json!({"volumeMounts": [{"name": "v", "mountPath": "v", "recursiveReadOnly": mode}]});
            let mut mounts = [cri::Mount { container_path: "/v".into(), ..Default::default() }];
            set_recursive_read_only(&fixture(container), &mut mounts, supported).map(|()| mounts[0].recursive_read_only)
        };
        assert!(with("Enabled", true).unwrap() && with("IfPossible", true).unwrap());
        assert!(!with("Disabled", true).unwrap() && !with("IfPossible", false).unwrap());
        assert!(with("Enabled", false).unwrap_err().to_string().contains("recursive read-only mode"));
    }
}
