//! The local-path provisioner: volumes that are directories on a node, for clusters without other storage. The kubelet
//! creates the directory when a pod first uses it, and a [remover](super::remover) pod removes it.
//!
//! The classes `disk` and `replicated` have an image in such a directory. A server chooses their nodes, since that needs
//! the nodes' room, and gets the PersistentVolume from here.
//!
//! The kubelet must not create a directory again that is missing later, as on a disk that is not mounted. It cannot
//! write to the PersistentVolume, so the provisioner records there when a container has had the directory.

use std::{path::Path, sync::Arc};

use api_types::{
    ApiObject, BuiltIn, Json, Str,
    core::{
        HostPathType, HostPathVolumeSource, LocalVolumeSource, Node, NodeConditionType, PersistentVolume,
        PersistentVolumeClaim, PersistentVolumeMode, PersistentVolumeReclaimPolicy, PersistentVolumeSpec, Pod,
    },
    meta::{ConditionStatus, ObjectMeta},
    storage::{StorageClass, VolumeBindingMode},
};
use local_volume::{
    image::{self, Kind},
    layout::{self, DEFAULT_ROOT},
    state::{self, CREATED, DIRECTORY, EPHEMERAL_CLAIM, HOSTNAME_LABEL, NODE, PENDING, PROVISIONED_PATH, affinity_to},
};
use schema::{Format, Object, Quantity};

use super::{BOUND_BY_CONTROLLER, PROVISIONED_BY, class, ephemeral_claim_name, matching, pods_of_claim};
use crate::runner::{View, Write};

pub use local_volume::state::{PROVISIONER, path, root};

/// Holds a volume with the reclaim policy Delete until its directory is removed.
pub const FINALIZER: &str = "rudder.io/local-path-cleanup";
pub const PATH_PARAMETER: &str = "path";
/// The usual names of the parameter for a file system. Classes of images may have them.
const FS_TYPE_PARAMETERS: [&str; 2] = ["fsType", "csi.storage.k8s.io/fstype"];
/// The node annotation behind [`manages_directories`].
const CREATES_LOCAL_VOLUMES: &str = "rudder.io/creates-local-volumes";

#[derive(Debug, thiserror::Error)]
pub enum ProvisionError {
    #[error("no node is chosen; use volumeBindingMode WaitForFirstConsumer")]
    NoSelectedNode,
    #[error("only volumeMode Filesystem is supported; the classes disk and replicated have Block too")]
    BlockMode,
    #[error("data sources are not supported")]
    DataSource,
    #[error("only the access modes ReadWriteOnce and ReadWriteOncePod are supported")]
    AccessMode,
    #[error("spec.selector is not supported")]
    Selector,
    #[error("spec.volumeAttributesClassName is not supported")]
    AttributesClass,
    #[error("mountOptions are not supported")]
    MountOptions,
    #[error("the only fsType is ext4")]
    FileSystem,
    #[error("unknown parameter {0:?}; the only one is \"path\"")]
    UnknownParameter(Str),
    #[error("parameter path {0:?} must be an absolute path below / without \"..\"")]
    InvalidPath(Str),
}

/// A built-in StorageClass. That of directories is the default for a cluster that has no other.
pub fn storage_class(kind: Kind) -> Object {
    let mut metadata = ObjectMeta::named("", kind.class());
    metadata.annotations.extend((!kind.is_image()).then_some((class::IS_DEFAULT, "true")));
    let class = StorageClass {
        metadata,
        provisioner: kind.provisioner().into(),
        allow_volume_expansion: Some(true),
        parameters: [(PATH_PARAMETER, DEFAULT_ROOT)].into(),
        reclaim_policy: Some(PersistentVolumeReclaimPolicy::Delete),
        volume_binding_mode: Some(VolumeBindingMode::WaitForFirstConsumer),
        ..StorageClass::default()
    };
    class.to_json()
}

/// What a claim gets from a class of this kind. The data of an ephemeral volume ends with its pod, so one copy is enough.
pub fn kind_for(claim: &PersistentVolumeClaim, kind: Kind) -> Kind {
    if is_ephemeral(claim) { kind.min(Kind::Disk) } else { kind }
}

/// An image may be larger than the request.
fn capacity_for(kind: Kind, request: Quantity) -> Quantity {
    let bytes = i64::try_from(image::bytes_for(request.value())).ok().filter(|_| kind.is_image());
    bytes.map_or(request, |bytes| Quantity::new(bytes, Format::Binary))
}

fn is_ephemeral(claim: &PersistentVolumeClaim) -> bool {
    claim.controller().is_some_and(|owner| owner.kind == Pod::KIND)
}

fn kind_of(class: &StorageClass) -> Kind {
    Kind::of_provisioner(&class.provisioner).unwrap_or(Kind::Directory)
}

/// The parent of the directory that the claim would get.
pub fn root_for<'a>(claim: &PersistentVolumeClaim, class: &'a StorageClass) -> Result<&'a str, ProvisionError> {
    check_supported(claim, class)?;
    match class.parameters.get_str(PATH_PARAMETER).unwrap_or_default() {
        "" => Ok(DEFAULT_ROOT),
        path if layout::is_root(Path::new(path)) => Ok(path.trim_end_matches('/')),
        path => Err(ProvisionError::InvalidPath(path.into())),
    }
}

/// The volume for a claim, on the node that the scheduler selected.
pub fn provision(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &Node,
) -> Result<PersistentVolume, ProvisionError> {
    let root = root_for(claim, class)?;
    let kind = kind_for(claim, kind_of(class));
    let name = format!("pvc-{}", claim.uid());
    let path = state::path_for(kind, &format!("{root}/{name}"));
    let policy = match &class.reclaim_policy {
        None | Some(PersistentVolumeReclaimPolicy::Unset) => PersistentVolumeReclaimPolicy::Delete,
        Some(policy) => policy.clone(),
    };
    let mut metadata = ObjectMeta::named("", &name);
    metadata.annotations.extend([
        (PROVISIONED_BY, kind.provisioner()),
        (BOUND_BY_CONTROLLER, "yes"),
        (NODE, node.name()),
        (PROVISIONED_PATH, &path),
        (DIRECTORY, PENDING),
    ]);
    if is_ephemeral(claim) {
        metadata.annotations.insert(EPHEMERAL_CLAIM, claim.uid());
    }
    if policy == PersistentVolumeReclaimPolicy::Delete {
        metadata.finalizers.push(FINALIZER.into());
    }
    let mut spec = PersistentVolumeSpec {
        access_modes: claim.spec.access_modes.clone(),
        capacity: [(matching::STORAGE, capacity_for(kind, *matching::requested(claim)))].into(),
        claim_ref: Some(claim.object_reference().into()),
        node_affinity: Some(affinity_to(&[node.label(HOSTNAME_LABEL).unwrap_or(node.name())], false).into()),
        persistent_volume_reclaim_policy: policy,
        storage_class_name: class::of_claim(claim).into(),
        volume_mode: claim.spec.volume_mode.clone().or(Some(PersistentVolumeMode::Filesystem)),
        mount_options: class.mount_options.clone(),
        ..PersistentVolumeSpec::default()
    };
    // Backup tools skip hostPath volumes, which do not appear in the pod's directory on the node.
    if manages_directories(node) || kind.is_image() {
        spec.local = Some(LocalVolumeSource { path: path.into(), ..Default::default() }.into());
    } else {
        let type_ = Some(HostPathType::DirectoryOrCreate);
        spec.host_path = Some(HostPathVolumeSource { path: path.into(), type_, ..Default::default() }.into());
    }
    Ok(PersistentVolume { metadata, spec, ..PersistentVolume::default() })
}

fn check_supported(claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<(), ProvisionError> {
    let spec = &claim.spec;
    let is_directory = !kind_of(class).is_image();
    let is_known = |name: &str| name == PATH_PARAMETER || (!is_directory && FS_TYPE_PARAMETERS.contains(&name));
    if is_directory && spec.volume_mode == Some(PersistentVolumeMode::Block) {
        Err(ProvisionError::BlockMode)
    } else if spec.data_source.is_some() || spec.data_source_ref.is_some() {
        Err(ProvisionError::DataSource)
    } else if matching::allows_many_nodes(&spec.access_modes) {
        Err(ProvisionError::AccessMode)
    } else if spec.selector.is_some() {
        Err(ProvisionError::Selector)
    } else if spec.volume_attributes_class_name.as_ref().is_some_and(|name| !name.is_empty()) {
        Err(ProvisionError::AttributesClass)
    } else if is_directory && !class.mount_options.is_empty() {
        Err(ProvisionError::MountOptions)
    } else if !is_directory
        && FS_TYPE_PARAMETERS.iter().any(|name| class.parameters.get_str(name).is_some_and(|it| it != "ext4"))
    {
        Err(ProvisionError::FileSystem)
    } else if let Some(name) = class.parameters.keys().find(|name| !is_known(name)) {
        Err(ProvisionError::UnknownParameter(name.clone()))
    } else {
        Ok(())
    }
}

/// Whether this is a local-path volume whose directory is not known to have been created.
pub fn awaits_directory(volume: &PersistentVolume) -> bool {
    state::kind(volume).is_some() && volume.annotation(DIRECTORY) != Some(CREATED)
}

/// Records that the directory exists, once a container has had it.
pub fn record_directory(volume: &PersistentVolume, view: &View) -> Option<Write> {
    let claim = volume.spec.claim_ref.as_ref().filter(|_| awaits_directory(volume))?;
    let pods = pods_of_claim(&claim.namespace, &claim.name, view);
    pods.iter().any(|pod| has_mounted(pod, &claim.name, volume)).then(|| {
        let mut volume = volume.clone();
        volume.metadata.annotations.insert(DIRECTORY, CREATED);
        Write::update(volume)
    })
}

/// Whether a container of the pod was created with the volume, which is bound to `claim`.
fn has_mounted(pod: &Pod, claim: &str, volume: &PersistentVolume) -> bool {
    let is_claim = |name: &Str| {
        pod.spec.volumes.iter().filter(|entry| entry.name == *name).any(|entry| match &entry.persistent_volume_claim {
            Some(source) => source.claim_name == claim,
            None => entry.ephemeral.is_some() && ephemeral_claim_name(pod, entry) == claim,
        })
    };
    let mounts_claim = |name: &Str| {
        let containers = pod.spec.all_containers().chain(&pod.spec.ephemeral_containers);
        containers.filter(|one| one.name == *name).any(|one| {
            let devices = one.volume_devices.iter().map(|device| &device.name);
            one.volume_mounts.iter().map(|mount| &mount.name).chain(devices).any(is_claim)
        })
    };
    let status = &pod.status;
    let mut statuses = status
        .init_container_statuses
        .iter()
        .chain(&status.container_statuses)
        .chain(&status.ephemeral_container_statuses);
    pod.spec.node_name == node_name(volume)
        && statuses.any(|status| {
            // A container that ended before the volume was provisioned had an earlier claim of the same name.
            let finished = status.state.terminated.as_ref().and_then(|state| state.finished_at);
            let is_earlier = finished.is_some() && finished < volume.metadata.creation_timestamp;
            !status.container_id.is_empty() && !is_earlier && mounts_claim(&status.name)
        })
}

/// Whether the directory is removed when the volume is released.
pub fn deletes_data(volume: &PersistentVolume) -> bool {
    volume.spec.persistent_volume_reclaim_policy == PersistentVolumeReclaimPolicy::Delete && root(volume).is_some()
}

/// Whether the kubelet creates the directory of a `local` volume, not only of a hostPath, and empties the trash.
pub fn manages_directories(node: &Node) -> bool {
    node.annotation(CREATES_LOCAL_VOLUMES) == Some("true")
}

pub fn node_name(volume: &PersistentVolume) -> &str {
    volume.annotation(NODE).unwrap_or_default()
}

pub fn is_down(node: &Node) -> bool {
    node.status.conditions.find(NodeConditionType::Ready).is_some_and(|ready| ready.status != ConditionStatus::True)
}

/// Indexes volumes by the names of the local-path directories in their path.
#[inline(never)]
pub fn by_directory(volume: &PersistentVolume) -> Vec<Str> {
    path(volume).split('/').filter(|part| part.starts_with("pvc-")).map(Str::from).collect()
}

/// Users create such a volume to rescue the data.
pub fn other_volume_in_directory(volume: &PersistentVolume, view: &View) -> Option<Arc<PersistentVolume>> {
    view.by_index(by_directory, volume.name()).into_iter().find(|other| other.name() != volume.name())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_a_container_that_had_the_volume_proves_its_directory() {
        let metadata = json!({"creationTimestamp": "2026-01-02T00:00:00Z", "annotations": {NODE: "n"}});
        let volume = PersistentVolume::from_json(&json!({"metadata": metadata})).unwrap();
        let proves = |claim: &str, node: &str, status: Value| {
            let mounts = json!([{"name": "named"}, {"name": "own"}]);
            let volumes = json!([
                {"name": "named", "persistentVolumeClaim": {"claimName": "data"}},
                {"name": "unused", "persistentVolumeClaim": {"claimName": "unused"}},
                {"name": "own", "ephemeral": {}},
            ]);
            let containers = json!([{"name": "c", "volumeMounts": mounts}, {"name": "other"}]);
            let spec = json!({"nodeName": node, "volumes": volumes, "containers": containers});
            let pod = json!({"metadata": {"name": "p"}, "spec": spec, "status": {"containerStatuses": [status]}});
            has_mounted(&Pod::from_json(&pod).unwrap(), claim, &volume)
        };
        let created = |name: &str| json!({"name": name, "containerID": "containerd://1"});
        let ended = |at: &str| json!({"name": "c", "containerID": "x", "state": {"terminated": {"finishedAt": at}}});
        assert!(proves("data", "n", created("c")) && proves("p-own", "n", created("c")));
        assert!(proves("data", "n", ended("2026-01-02T00:00:00Z")));
        assert!(!proves("data", "n", ended("2026-01-01T00:00:00Z")));
        assert!(!proves("data", "n", json!({"name": "c"})) && !proves("data", "n", created("other")));
        assert!(!proves("unused", "n", created("c")) && !proves("data", "elsewhere", created("c")));
    }
}
