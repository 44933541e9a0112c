//! From a claim to the volume behind it.

use schema::{Object, ObjectExt};

use super::Error;

/// The sources that a PersistentVolume may have.
const SOURCES: [&str; 3] = ["hostPath", "local", "nfs"];
/// The fields of a PersistentVolumeSpec that are not sources.
const SETTINGS: [&str; 9] = [
    "accessModes",
    "capacity",
    "claimRef",
    "mountOptions",
    "nodeAffinity",
    "persistentVolumeReclaimPolicy",
    "storageClassName",
    "volumeAttributesClassName",
    "volumeMode",
];

const LOCAL_PATH: &str = "rudder.io/local-path";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const GROUP: &str = "pv.beta.kubernetes.io/gid";
/// The older form of `spec.mountOptions`, which takes precedence.
const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";

/// A PersistentVolume as one volume of a pod uses it.
#[derive(Clone, Debug)]
pub struct Persistent {
    pub name: String,
    pub spec: Object,
    pub mount_options: Vec<String>,
    /// `readOnly` of this use of the claim.
    pub read_only: bool,
    /// Whether every use of the claim in the pod is read-only. They share one mount on the node.
    pub never_written: bool,
    /// Whether the local-path provisioner made it.
    pub local_path: bool,
    /// The supplemental group that its annotation asks for.
    pub group: Option<i64>,
}

impl Persistent {
    pub fn is_for_one_pod(&self) -> bool {
        self.spec.items("/accessModes").iter().any(|mode| mode == "ReadWriteOncePod")
    }
}

/// Checks that the pod's `volume` may use `persistent` through `claim`.
pub fn resolve(pod: &Object, volume: &Object, claim: &Object, persistent: &Object) -> Result<Persistent, Error> {
    let (namespace, claim_name) = (claim.namespace(), claim.name());
    let spec = &persistent["spec"];
    if spec.text("/claimRef/uid") != claim.uid() {
        let message = format!("PVC {namespace}/{claim_name} is not bound to volume {}", persistent.name());
        return Err(Error::Invalid(message));
    }
    if volume.get("ephemeral").is_some()
        && claim.controller().is_none_or(|owner| owner["uid"] != pod["metadata"]["uid"])
    {
        return Err(Error::Invalid(format!(
            "PVC {namespace}/{claim_name} was not created for pod {namespace}/{} (pod is not owner)",
            pod.name()
        )));
    }
    if spec["volumeMode"] == "Block" {
        return Err(Error::Unsupported("volumes with volumeMode Block".into()));
    }
    let mut fields = spec.as_object().into_iter().flatten().map(|(field, _)| field.as_str());
    if let Some(source) = fields.find(|field| !SOURCES.contains(field) && !SETTINGS.contains(field)) {
        return Err(Error::Unsupported(format!("volumes of type {source}")));
    }
    let mount_options: Vec<&str> = match persistent.annotation(MOUNT_OPTIONS) {
        Some(options) => options.split(',').map(str::trim).filter(|option| !option.is_empty()).collect(),
        None => spec.items("/mountOptions").iter().filter_map(Object::as_str).collect(),
    };
    let group = persistent.annotation(GROUP).filter(|group| !group.is_empty()).map(|group| {
        let invalid =
            |_| format!("the annotation {GROUP} of volume {} is not a group id: {group:?}", persistent.name());
        group.parse::<u32>().map(i64::from).map_err(invalid).map_err(Error::Invalid)
    });
    let read_only = |volume: &Object| volume.flag("/persistentVolumeClaim/readOnly");
    let uses = pod.items("/spec/volumes").iter().filter(|other| name(pod, other).as_deref() == Some(claim_name));
    Ok(Persistent {
        name: persistent.name().to_owned(),
        spec: spec.clone(),
        mount_options: mount_options.into_iter().map(str::to_owned).collect(),
        read_only: read_only(volume),
        never_written: read_only(volume) && uses.into_iter().all(read_only),
        local_path: persistent.annotation(PROVISIONED_BY) == Some(LOCAL_PATH),
        group: group.transpose()?,
    })
}

/// The claim that a volume stands for.
pub fn name(pod: &Object, volume: &Object) -> Option<String> {
    if volume.get("ephemeral").is_some() {
        return Some(format!("{}-{}", pod.name(), volume.text("/name")));
    }
    volume.pointer("/persistentVolumeClaim/claimName").and_then(Object::as_str).map(str::to_owned)
}
