//! Validation of PersistentVolume.

use serde_json::{Map, Value};

use super::at::At;
use super::pod::{driver_name, node_selector, path_without_backsteps, source, source_name_in_errors};
use super::{formats, internal, meta, pod, pvc, resources};
use crate::ObjectExt;
use crate::go_format::go_json;

const KINDS: [&str; 22] = [
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "local",
    "storageos",
    "csi",
];

pub fn create(volume: At<'_>) {
    metadata_and_spec(volume, None);
    mount_options(volume);
}

/// Checks the mount options annotation, which predates the field and supports only these volume types.
fn mount_options(volume: At<'_>) {
    const KINDS: [&str; 13] = [
        "gcePersistentDisk",
        "awsElasticBlockStore",
        "glusterfs",
        "nfs",
        "rbd",
        "quobyte",
        "iscsi",
        "cinder",
        "cephfs",
        "azureFile",
        "vsphereVolume",
        "azureDisk",
        "photonPersistentDisk",
    ];
    let annotation = volume.at("metadata").at("annotations").at("volume.beta.kubernetes.io/mount-options");
    if annotation.is_set() && !KINDS.iter().any(|kind| volume.at("spec").at(kind).is_set()) {
        annotation.forbidden("may not specify mount options for this volume type");
    }
}

fn metadata_and_spec(volume: At<'_>, old: Option<&Value>) {
    meta::create(volume.at("metadata"), false, formats::dns_subdomain);
    spec(volume.at("spec"), volume.at("metadata").at("name").text(), false, old);
}

/// Validates a PersistentVolume's spec, or one that is embedded in another object (`is_inline`).
pub fn spec(at: At<'_>, name: &str, is_inline: bool, old: Option<&Value>) {
    const INLINE: &str = "may not be specified in the context of inline volumes";
    let capacity = at.at("capacity");
    let affinity = at.at("nodeAffinity");
    if is_inline {
        for field in [at.at("claimRef"), capacity].into_iter().filter(|field| !field.is_empty()) {
            field.forbidden(INLINE);
        }
        if !at.at("csi").is_set() {
            at.at("csi").required("has to be specified in the context of inline volumes");
        }
    }
    at.require_all(&["accessModes"]);
    pvc::access_modes(at.at("accessModes"));
    if !is_inline {
        capacity.require();
        if !capacity.at("storage").is_set() || capacity.len() > 1 {
            let empty = Value::Object(Map::new());
            let rendered = if capacity.is_set() { capacity.value } else { &empty };
            let rendered = if capacity.is_set() { go_json(rendered) } else { "null".to_owned() };
            capacity.unsupported_as(rendered, &["storage"]);
        }
        for (_, amount) in capacity.entries() {
            resources::basic_resource(amount);
            resources::positive(amount);
        }
    }
    let reclaim = at.at("persistentVolumeReclaimPolicy");
    if !reclaim.is_empty() {
        if !is_inline {
            reclaim.one_of(&["Delete", "Recycle", "Retain"]);
        } else if reclaim.text() != "Retain" {
            reclaim.forbidden("may only be Retain in the context of inline volumes");
        }
    }
    if affinity.is_set() {
        if is_inline {
            affinity.forbidden(INLINE);
        } else if affinity.at("required").is_set() {
            let terms = "/spec/nodeAffinity/required/nodeSelectorTerms";
            let is_lenient = old.is_some_and(|old| pod::has_invalid_node_values(old.items(terms)));
            node_selector(affinity.at("required"), is_lenient);
        } else {
            affinity.at("required").required("must specify required node constraints");
        }
    }
    sources(at, name, affinity.is_set() && !is_inline);
    let path = at.at("hostPath").at("path").text();
    if at.at("hostPath").is_set()
        && path.starts_with('/')
        && path.split('/').all(|part| part.is_empty() || part == ".")
        && reclaim.text() == "Recycle"
    {
        reclaim.forbidden("may not be 'recycle' for a hostPath mount of '/'");
    }
    let class = at.at("storageClassName");
    let mode = at.at("volumeMode");
    let attributes = at.at("volumeAttributesClassName");
    if !class.is_empty() {
        if is_inline {
            class.forbidden(INLINE);
        } else {
            class.check_format(formats::dns_subdomain);
        }
    }
    if mode.is_set() {
        if !is_inline {
            mode.one_of(&["Block", "Filesystem"]);
        } else if mode.text() != "Filesystem" {
            mode.forbidden("may not specify volumeMode other than Filesystem in the context of inline volumes");
        }
    }
    if attributes.is_set() {
        if attributes.is_empty() {
            attributes.required("an empty string is disallowed");
        } else {
            attributes.check_format(formats::dns_subdomain);
        }
        if !at.at("csi").is_set() {
            at.at("csi").required("has to be specified when using volumeAttributesClassName");
        }
    }
}

fn sources(spec: At<'_>, name: &str, has_affinity: bool) {
    let mut count = 0;
    for kind in KINDS {
        let at = spec.at(kind);
        if !at.is_set() {
            continue;
        }
        if count > 0 && kind != "flexVolume" {
            at.renamed(source_name_in_errors(kind)).forbidden("may not specify more than 1 volume type");
            continue;
        }
        count += 1;
        match kind {
            "local" => {
                if at.at("path").require() {
                    path_without_backsteps(at.at("path"));
                }
                if !has_affinity {
                    spec.at("nodeAffinity").required("Local volume requires node affinity");
                }
            }
            "csi" => {
                driver_name(at.at("driver"));
                at.require_all(&["volumeHandle"]);
                for secret in [
                    "controllerPublishSecretRef",
                    "controllerExpandSecretRef",
                    "nodePublishSecretRef",
                    "nodeExpandSecretRef",
                ] {
                    let secret = at.at(secret);
                    if !secret.is_set() {
                        continue;
                    }
                    if secret.at("name").require() {
                        secret.at("name").check_format(formats::dns_subdomain);
                    }
                    if secret.at("namespace").require() {
                        secret.at("namespace").check_format(formats::dns_label);
                    }
                }
            }
            _ => source(at, kind, name, true),
        }
    }
    if count == 0 {
        spec.required("must specify a volume type");
    }
}

pub fn update(volume: At<'_>, old: At<'_>) {
    metadata_and_spec(volume, Some(old.value));
    mount_options(volume);
    // Upstream reports these errors twice on update.
    metadata_and_spec(volume, Some(old.value));
    let new = volume.at("spec");
    let before = old.at("spec");
    let only_sources = |spec: &Value| {
        let sources = KINDS.iter().filter_map(|kind| Some(((*kind).to_owned(), spec.get(kind)?.clone())));
        Value::Object(sources.collect())
    };
    let mut source = only_sources(new.value);
    let old_source = only_sources(before.value);
    // `controllerExpandSecretRef` may be added after creation.
    if before.at("csi").is_set()
        && !before.at("csi").at("controllerExpandSecretRef").is_set()
        && let Some(csi) = source.get_mut("csi").and_then(Value::as_object_mut)
    {
        csi.remove("controllerExpandSecretRef");
    }
    if source != old_source {
        let difference = internal::difference(&old_source, &source, "core/v1.PersistentVolumeSource");
        let field_path = volume.at("spec").at_unchecked("persistentvolumesource");
        field_path.forbidden(&format!("spec.persistentvolumesource is immutable after creation\n{difference}"));
    }
    new.at("volumeMode").under(volume, "volumeMode").immutable(before.at("volumeMode"));
    let affinity = before.at("nodeAffinity");
    if affinity.is_set() && !is_same_affinity(new.at("nodeAffinity").value, affinity.value) {
        let field_path = new.at("nodeAffinity").under(volume, "nodeAffinity");
        let rendered = match field_path.value {
            Value::Null => "null".to_owned(),
            value => internal::rendered(value, "core/v1.VolumeNodeAffinity"),
        };
        field_path.invalid_text(&rendered, "field is immutable, except for updating from beta label to GA");
    }
    let attributes = new.at("volumeAttributesClassName");
    if before.at("volumeAttributesClassName").is_set() && !attributes.is_set() {
        attributes.forbidden("update from non-nil value to nil is forbidden");
    }
}

/// Whether node affinity is unchanged, except for beta labels that are replaced by their GA names.
fn is_same_affinity(new: &Value, old: &Value) -> bool {
    const RENAMED: [(&str, &str); 5] = [
        ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
        ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
        ("beta.kubernetes.io/os", "kubernetes.io/os"),
        ("beta.kubernetes.io/arch", "kubernetes.io/arch"),
        ("beta.kubernetes.io/instance-type", "node.kubernetes.io/instance-type"),
    ];
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            new.len() == old.len()
                && old.iter().all(|(name, old)| {
                    new.get(name).is_some_and(|new| {
                        // As upstream, a key without a GA name may become empty.
                        let renamed = RENAMED.iter().find(|(before, _)| old == before).map_or("", |(_, after)| *after);
                        name == "key" && new == renamed || is_same_affinity(new, old)
                    })
                })
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| is_same_affinity(new, old))
        }
        _ => new == old,
    }
}

pub fn status_update(volume: At<'_>, old: At<'_>) {
    meta::update(volume.at("metadata"), old.at("metadata"));
}
