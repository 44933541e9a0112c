//! Resolves a PersistentVolumeClaim to the volume that it is bound to.

use api_types::{
    ApiObject, Str,
    core::{
        PersistentVolume, PersistentVolumeAccessMode, PersistentVolumeClaim, PersistentVolumeMode,
        PersistentVolumeSpec, Pod, Volume,
    },
};

use local_volume::{image::Image, resolve::Pointer, state};

use super::{Error, plugin::reject_remaining_source};
use crate::{spec, time::Time};

pub(super) const GID_ANNOTATION: &str = "pv.beta.kubernetes.io/gid";
/// The older form of `spec.mountOptions`. The annotation takes precedence.
const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";

/// A PersistentVolume as one volume of a pod uses it.
#[derive(Clone, Debug)]
pub struct Persistent {
    pub name: String,
    pub spec: PersistentVolumeSpec,
    pub mount_options: Vec<String>,
    /// The `readOnly` of this use of the claim.
    pub read_only: bool,
    /// Whether every use of the claim in the pod is read-only. They share one mount on the node.
    pub never_written: bool,
    /// Whether one of Rudder's provisioners created the volume.
    pub local_path: bool,
    /// For such a volume, its directory, and the image in that if it has one.
    pub directory: String,
    pub image: Option<Image>,
    /// For a local-path volume, whether its directory is known or presumed to have been created.
    pub had_directory: bool,
    /// For a local-path volume, the generation that the store names.
    pub pointer: Pointer,
    /// Why a local-path volume must not be mounted now.
    pub hold: Option<String>,
    /// The claim as `rudder volume` takes it.
    pub argument: String,
    /// The supplemental group from the volume's annotation.
    pub group: Option<i64>,
    /// The SELinux context that the pod wants. `None` on a node without SELinux.
    pub selinux: Option<super::selinux::Wanted>,
}

impl Persistent {
    pub fn is_block(&self) -> bool {
        self.spec.volume_mode == Some(PersistentVolumeMode::Block)
    }

    pub(crate) fn is_read_write_once_pod(&self) -> bool {
        self.spec.access_modes.contains(&PersistentVolumeAccessMode::ReadWriteOncePod)
    }
}

/// Checks that the pod's `volume` may use `persistent` through `claim`.
pub fn resolve(
    pod: &Pod,
    volume: &Volume,
    claim: &PersistentVolumeClaim,
    persistent: &PersistentVolume,
    node: &str,
    kubelet_start: Time,
) -> Result<Persistent, Error> {
    let namespace = claim.metadata.namespace.clone();
    let claim_name = claim.metadata.name.clone();
    let spec = &persistent.spec;
    if spec.claim_ref.as_ref().map_or("", |reference| reference.uid.as_str()) != claim.uid() {
        return Err(Error::ClaimMismatch { namespace, claim: claim_name, volume: persistent.name().into() });
    }
    if volume.ephemeral.is_some() && claim.controller().is_none_or(|owner| owner.uid != pod.metadata.uid) {
        return Err(Error::ClaimNotOwned { namespace, claim: claim_name, pod: pod.name().into() });
    }
    if spec.volume_mode == Some(PersistentVolumeMode::Block) && (spec.host_path.is_some() || spec.nfs.is_some()) {
        return Err(Error::Unsupported("hostPath and nfs volumes with volumeMode Block".into()));
    }
    check_source(spec)?;
    let mount_options: Vec<&str> = match persistent.annotation(MOUNT_OPTIONS) {
        Some(options) => options.split(',').map(str::trim).filter(|option| !option.is_empty()).collect(),
        None => spec.mount_options.iter().map(Str::as_str).collect(),
    };
    let group = persistent.annotation(GID_ANNOTATION).filter(|group| !group.is_empty()).map(|group| {
        let invalid = |_| Error::InvalidGid { volume: persistent.name().into(), value: group.to_owned() };
        group.parse::<u32>().map(i64::from).map_err(invalid)
    });
    let read_only = |volume: &Volume| volume.persistent_volume_claim.as_ref().is_some_and(|source| source.read_only);
    let mut uses = pod.spec.volumes.iter().filter(|other| name(pod, other).as_deref() == Some(claim.name()));
    let local_path = state::kind(persistent).is_some();
    Ok(Persistent {
        name: persistent.name().to_owned(),
        spec: spec.clone(),
        mount_options: mount_options.into_iter().map(str::to_owned).collect(),
        read_only: read_only(volume),
        never_written: read_only(volume) && uses.all(read_only),
        local_path,
        directory: state::directory(persistent).to_owned(),
        image: state::image(persistent),
        had_directory: match persistent.annotation(state::DIRECTORY) {
            Some(value) => value != state::PENDING,
            // An older provisioner keeps no record. It may still be creating volumes during an upgrade.
            None => (Time(1)..kubelet_start).contains(&Time::from_api(persistent.metadata.creation_timestamp)),
        },
        pointer: if local_path { state::read_pointer(persistent, node)? } else { Pointer::default() },
        hold: persistent.annotation(state::HOLD).filter(|_| local_path).map(str::to_owned),
        argument: format!("-n {namespace} {claim_name}"),
        group: group.transpose()?,
        selinux: None,
    })
}

/// Whether a container mounts the volume, and whether one has it as a raw device.
fn uses(pod: &Pod, volume: &Volume) -> (bool, bool) {
    let containers = || spec::containers(pod).map(|(_, container)| container);
    let mounted = containers().flat_map(|one| &one.volume_mounts).any(|mount| mount.name == volume.name);
    (mounted, containers().flat_map(|one| &one.volume_devices).any(|device| device.name == volume.name))
}

/// Checks that the containers use the volume as its `volumeMode` says.
pub fn check_mode(pod: &Pod, volume: &Volume, persistent: &Persistent) -> Result<(), Error> {
    let wrong = |mode, field| Err(Error::WrongMode { volume: volume.name.clone(), mode, field });
    match uses(pod, volume) {
        (true, _) if persistent.is_block() => wrong("Block", "volumeMounts"),
        (_, true) if !persistent.is_block() => wrong("Filesystem", "volumeDevices"),
        _ => Ok(()),
    }
}

/// Rejects a PersistentVolume whose source the kubelet cannot mount.
fn check_source(spec: &PersistentVolumeSpec) -> Result<(), Error> {
    reject_remaining_source(&PersistentVolumeSpec {
        csi: None,
        fc: None,
        flex_volume: None,
        host_path: None,
        iscsi: None,
        local: None,
        nfs: None,
        // The remaining fields are not sources.
        access_modes: Default::default(),
        capacity: Default::default(),
        claim_ref: None,
        mount_options: Default::default(),
        node_affinity: None,
        persistent_volume_reclaim_policy: Default::default(),
        storage_class_name: Default::default(),
        volume_attributes_class_name: None,
        volume_mode: None,
        ..spec.clone()
    })
}

/// The name of the claim behind a persistentVolumeClaim or ephemeral volume.
pub fn name(pod: &Pod, volume: &Volume) -> Option<String> {
    if volume.ephemeral.is_some() {
        return Some(format!("{}-{}", pod.name(), volume.name));
    }
    volume.persistent_volume_claim.as_ref().map(|source| source.claim_name.to_string())
}
