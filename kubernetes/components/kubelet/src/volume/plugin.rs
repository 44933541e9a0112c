//! The interface of a volume type, and the choice of the type for an entry of `spec.volumes`.
//!
//! To add a type, implement [`VolumePlugin`] for its source struct in a file of its own, and list its field in
//! [`find_plugin`] and in [`check_source`] (or, for a PersistentVolume, in `claim::check_source`).

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
};

use api_types::{
    ApiObject, Json, Shared, Str,
    core::{MountPropagationMode, Pod, Volume},
};

use super::{Error, claim::Persistent, files::Content, image::Image, ownership::FsGroup};
use crate::{Options, paths::pod_directory, runtime::cri, spec};

/// A volume type. It has no teardown method, because the pod's spec may be gone by then: [`super::tear_down`] unmounts
/// and removes whatever is in the pod's directory.
pub trait VolumePlugin {
    /// Creates the volume or brings it up to date. It is called again after each failure, update and restart of the
    /// kubelet, on a thread of the volume manager.
    fn set_up(&self, request: &Request) -> Result<Mounted, Error>;
}

/// A volume that containers can use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mounted {
    /// The path on the node of a directory, file or raw device. It is empty for an image that the runtime mounts.
    pub path: PathBuf,
    pub read_only: bool,
    /// Whether a container may start while the path is missing. The runtime then creates an empty directory.
    pub may_be_missing: bool,
    /// Whether the runtime gives the files the container's SELinux label.
    pub relabel: bool,
    /// A supplemental group for the pod's containers.
    pub group: Option<i64>,
    /// The name of a claim's PersistentVolume.
    pub persistent: Option<String>,
    /// An image that the runtime mounts itself.
    pub image: Option<Image>,
}

impl Mounted {
    /// Applies the settings of the claim through which the pod uses the volume.
    pub fn through(mut self, persistent: Option<&Persistent>) -> Self {
        if let Some(persistent) = persistent {
            self.read_only |= persistent.read_only;
            self.relabel &= !self.read_only;
            self.group = persistent.group;
            self.persistent = Some(persistent.name.clone());
        }
        self
    }

    /// Fills in the fields of a container's mount that depend on the volume. The runtime resolves `sub_path` in an
    /// image that it mounts.
    pub fn complete(&self, mut mount: cri::Mount, sub_path: String) -> cri::Mount {
        mount.selinux_relabel = self.relabel;
        if let Some(Image { id, reference }) = self.image.clone() {
            mount.image = Some(cri::ImageSpec { image: id, user_specified_image: reference, ..Default::default() });
            mount.image_sub_path = sub_path;
        }
        mount
    }
}

/// The mounted volumes by their name in the pod.
pub type Volumes = HashMap<String, Mounted>;

/// One volume to set up.
pub struct Request<'a> {
    pub options: &'a Options,
    pub pod: &'a Pod,
    /// The entry of `spec.volumes`.
    pub volume: &'a Volume,
    /// The volume that the entry's claim is bound to.
    pub persistent: Option<&'a Persistent>,
    pub content: &'a Content<'a>,
    /// True until the volume has been set up for this pod. Ownership and mount options are applied only then, and never
    /// under containers that are already running.
    pub first_use: bool,
}

impl Request<'_> {
    /// The name of the volume's directory. For a claim it is the name of the PersistentVolume.
    pub(super) fn name(&self) -> &str {
        self.persistent.map_or(self.volume.name.as_str(), |persistent| &persistent.name)
    }

    pub(super) fn directory(&self, plugin: &str) -> Result<PathBuf, Error> {
        volume_directory(self.options, self.pod.uid(), plugin, self.name())
    }

    pub(super) fn fs_group(&self) -> Option<u32> {
        FsGroup::of(self.pod).map(|group| group.id)
    }

    pub(super) fn mount_options(&self) -> Vec<&str> {
        let Some(persistent) = self.persistent else { return Vec::new() };
        let listed = persistent.mount_options.iter().map(String::as_str);
        listed.chain(persistent.never_written.then_some("ro")).collect()
    }

    pub(super) fn apply_fs_group(&self, path: &Path) -> Result<(), Error> {
        FsGroup::of(self.pod).map_or(Ok(()), |group| group.apply(path)).map_err(Error::Ownership)
    }
}

/// Sets up one volume, or brings it up to date. Image, CSI, flexVolume, iscsi and fc volumes go through their own
/// modules instead.
pub fn set_up(request: &Request) -> Result<Mounted, Error> {
    Ok(find_plugin(request).ok_or(Error::NoSource)?.set_up(request)?.through(request.persistent))
}

fn find_plugin<'a>(request: &Request<'a>) -> Option<&'a dyn VolumePlugin> {
    fn plugin<P: VolumePlugin>(source: &Option<Shared<P>>) -> Option<&dyn VolumePlugin> {
        Some(source.as_deref()?)
    }
    if let Some(Persistent { spec, .. }) = request.persistent {
        return plugin(&spec.host_path).or(plugin(&spec.local)).or(plugin(&spec.nfs));
    }
    let volume = request.volume;
    plugin(&volume.config_map)
        .or(plugin(&volume.secret))
        .or(plugin(&volume.downward_api))
        .or(plugin(&volume.projected))
        .or(plugin(&volume.empty_dir))
        .or(plugin(&volume.host_path))
        .or(plugin(&volume.nfs))
}

/// Rejects an entry of `spec.volumes` whose source the kubelet cannot mount.
pub fn check_source(volume: &Volume) -> Result<(), Error> {
    reject_remaining_source(&Volume {
        name: Str::default(),
        config_map: None,
        csi: None,
        downward_api: None,
        empty_dir: None,
        ephemeral: None,
        fc: None,
        flex_volume: None,
        host_path: None,
        image: None,
        iscsi: None,
        nfs: None,
        persistent_volume_claim: None,
        projected: None,
        secret: None,
        ..volume.clone()
    })
}

/// Takes a spec whose supported fields have been cleared, and rejects any source that is left. The JSON form supplies
/// the source's name, also for one that the types do not know.
pub(super) fn reject_remaining_source(rest: &impl Json) -> Result<(), Error> {
    let rest = rest.to_json();
    match rest.as_object().into_iter().flat_map(|fields| fields.keys()).find(|field| *field != "name") {
        Some(source) => Err(Error::Unsupported(format!("volumes of type {source}"))),
        None => Ok(()),
    }
}

pub(super) fn plugin_directory(options: &Options, uid: &str, plugin: &str) -> PathBuf {
    pod_directory(options, uid).join("volumes").join(format!("kubernetes.io~{plugin}"))
}

pub(super) fn volume_directory(options: &Options, uid: &str, plugin: &str, name: &str) -> Result<PathBuf, Error> {
    if Path::new(name).file_name().is_none_or(|last| last != name) {
        return Err(Error::InvalidName(name.to_owned()));
    }
    Ok(plugin_directory(options, uid, plugin).join(name))
}

/// Whether a container's own mounts are meant to appear on the host.
pub(super) fn propagates_to_host(pod: &Pod) -> bool {
    let mut mounts = spec::containers(pod).flat_map(|(_, container)| &container.volume_mounts);
    mounts.any(|mount| mount.mount_propagation == Some(MountPropagationMode::Bidirectional))
}
