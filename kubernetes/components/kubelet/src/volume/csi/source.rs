//! A pod's CSI volume, from a PersistentVolume or inline.

use std::path::Path;

use api_types::{
    ApiObject, Str,
    core::{self, PersistentVolumeAccessMode, Pod, SecretReference},
    storage::FSGroupPolicy,
};

use super::{
    Error,
    api::{
        VolumeCapability,
        volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume, access_mode::Mode},
    },
    driver::{Capability, Driver, Strings, strings},
    layout::{Location, VolumeId, inline_handle, is_driver_name},
};
use crate::{
    Options,
    volume::{
        claim::{self, Persistent},
        selinux,
    },
};

#[derive(Clone, Debug)]
pub struct Volume {
    pub(super) location: Location,
    /// The name of the claim. An inline volume has none.
    pub(super) claim: Option<String>,
    pub(super) read_only: bool,
    pub(super) attributes: Strings,
    pub(super) stage_secret: Option<SecretReference>,
    pub(super) publish_secret: Option<SecretReference>,
    pub(super) expand_secret: Option<SecretReference>,
    /// `None` for an inline volume, and on a node without SELinux.
    pub(super) selinux: Option<selinux::Wanted>,
    fs_type: Str,
    access_modes: Vec<PersistentVolumeAccessMode>,
    mount_options: Vec<String>,
}

impl Volume {
    /// `None` if the entry of `spec.volumes` is not a CSI volume.
    pub fn of(
        options: &Options,
        pod: &Pod,
        entry: &core::Volume,
        persistent: Option<&Persistent>,
    ) -> Result<Option<Self>, Error> {
        let location = |name: &str, driver: &Str, handle: Str, block| {
            if Path::new(name).file_name().is_none_or(|last| last != name) {
                return Err(Error::InvalidName(name.into()));
            }
            if !is_driver_name(driver) {
                return Err(Error::InvalidName(driver.clone()));
            }
            let id = VolumeId { driver: driver.clone(), handle };
            Ok(Location { root: options.root_dir.clone(), id, name: name.to_owned(), block })
        };
        if let Some(persistent) = persistent {
            let Some(source) = &persistent.spec.csi else { return Ok(None) };
            let handle = source.volume_handle.clone();
            return Ok(Some(Self {
                location: location(&persistent.name, &source.driver, handle, persistent.is_block())?,
                claim: claim::name(pod, entry),
                read_only: persistent.never_written,
                attributes: strings(&source.volume_attributes),
                stage_secret: source.node_stage_secret_ref.as_deref().cloned(),
                publish_secret: source.node_publish_secret_ref.as_deref().cloned(),
                expand_secret: source.node_expand_secret_ref.as_deref().cloned(),
                selinux: persistent.selinux.clone(),
                fs_type: source.fs_type.clone(),
                access_modes: persistent.spec.access_modes.to_vec(),
                mount_options: persistent.mount_options.clone(),
            }));
        }
        let Some(source) = &entry.csi else { return Ok(None) };
        let handle = inline_handle(pod.uid(), &entry.name);
        let in_namespace = |name: &Str| SecretReference {
            namespace: pod.metadata.namespace.clone(),
            name: name.clone(),
            ..SecretReference::default()
        };
        Ok(Some(Self {
            location: location(&entry.name, &source.driver, handle, false)?,
            claim: None,
            read_only: source.read_only == Some(true),
            attributes: strings(&source.volume_attributes),
            stage_secret: None,
            publish_secret: source.node_publish_secret_ref.as_ref().map(|secret| in_namespace(&secret.name)),
            expand_secret: None,
            selinux: None,
            fs_type: source.fs_type.clone().unwrap_or_default(),
            access_modes: vec![PersistentVolumeAccessMode::ReadWriteOnce],
            mount_options: Vec::new(),
        }))
    }

    /// The name of the volume's directory in the pod.
    pub fn name(&self) -> &str {
        &self.location.name
    }

    pub fn driver(&self) -> &str {
        &self.location.id.driver
    }

    pub fn is_block(&self) -> bool {
        self.location.block
    }

    pub fn is_same(&self, other: &Self) -> bool {
        self.location == other.location
    }

    pub(super) fn is_inline(&self) -> bool {
        self.claim.is_none()
    }

    /// As upstream, only the first access mode counts. `group` is passed on if the driver applies it itself.
    pub(super) fn capability(&self, driver: &Driver, group: Option<u32>, context: Option<&str>) -> VolumeCapability {
        use PersistentVolumeAccessMode::{ReadOnlyMany, ReadWriteMany, ReadWriteOnce, ReadWriteOncePod};
        let counts_writers = driver.can(Capability::SingleNodeMultiWriter);
        let mode = match self.access_modes.first().unwrap_or(&ReadWriteOnce) {
            ReadWriteOnce if counts_writers => Mode::SingleNodeMultiWriter,
            ReadWriteOncePod if counts_writers => Mode::SingleNodeSingleWriter,
            ReadWriteOnce | ReadWriteOncePod => Mode::SingleNodeWriter,
            ReadOnlyMany => Mode::MultiNodeReaderOnly,
            ReadWriteMany => Mode::MultiNodeMultiWriter,
            _ => Mode::Unknown,
        };
        let group = group.filter(|_| driver.can(Capability::VolumeMountGroup));
        let mount = MountVolume {
            fs_type: self.fs_type.to_string(),
            mount_flags: self.mount_options.iter().cloned().chain(context.map(selinux::mount_option)).collect(),
            volume_mount_group: group.map(|group| group.to_string()).unwrap_or_default(),
        };
        let access_type = if self.is_block() { AccessType::Block(BlockVolume {}) } else { AccessType::Mount(mount) };
        VolumeCapability { access_type: Some(access_type), access_mode: Some(AccessMode { mode: mode.into() }) }
    }

    /// Whether the driver's policy lets the kubelet apply `fsGroup`.
    pub(super) fn takes_fs_group(&self, policy: Option<&FSGroupPolicy>) -> bool {
        use PersistentVolumeAccessMode::{ReadWriteOnce, ReadWriteOncePod};
        let on_one_node = self.access_modes.iter().any(|mode| matches!(mode, ReadWriteOnce | ReadWriteOncePod));
        let allowed = match policy {
            Some(FSGroupPolicy::File) => true,
            None | Some(FSGroupPolicy::ReadWriteOnceWithFSType) => !self.fs_type.is_empty() && on_one_node,
            Some(_) => false,
        };
        allowed && !self.read_only && !self.is_block()
    }
}
