//! Every field of the volume types is handled or rejected. A field that a newer API adds fails here until it is
//! classified.

use std::collections::BTreeSet;

use api_types::{
    Json,
    core::{PersistentVolume, PersistentVolumeClaim, Pod, Volume},
};
use serde_json::{Value, json};

use super::*;

fn fields(name: &str) -> BTreeSet<String> {
    let of = schema::builtin(&format!("core/v1.{name}")).unwrap_or_else(|| panic!("no type {name}"));
    of.fields.iter().map(|field| field.name.to_string()).collect()
}

fn set(names: &str) -> BTreeSet<String> {
    names.split_whitespace().map(str::to_owned).collect()
}

/// A value of the field's type that is not the zero value.
fn example(field: &str) -> Value {
    match field {
        "name" | "persistentVolumeReclaimPolicy" | "storageClassName" | "volumeAttributesClassName" => json!("a"),
        "volumeMode" => json!("Filesystem"),
        "accessModes" | "mountOptions" => json!(["a"]),
        "capacity" => json!({"storage": "1"}),
        _ => json!({}),
    }
}

#[test]
fn every_source_of_a_pod_is_handled_or_rejected_by_name() {
    let handled = set(
        "name configMap csi downwardAPI emptyDir ephemeral hostPath image nfs persistentVolumeClaim projected secret \
         flexVolume iscsi fc",
    );
    let all = fields("Volume");
    assert!(all.is_superset(&handled) && all.contains("rbd"));
    for field in all.into_iter().chain(["futureSource".to_owned()]) {
        let volume = Volume::from_json(&json!({&field: example(&field)})).unwrap();
        let rejection = check_source(&volume).err().map(|error| error.to_string());
        assert_eq!(
            rejection,
            (!handled.contains(&field)).then(|| format!("volumes of type {field} are not supported"))
        );
    }
}

#[test]
fn every_field_of_a_persistent_volume_is_handled_or_rejected_by_name() {
    let by_kubelet =
        "csi fc flexVolume iscsi hostPath local nfs accessModes claimRef mountOptions nodeAffinity volumeMode";
    let by_controllers = "capacity persistentVolumeReclaimPolicy storageClassName volumeAttributesClassName";
    let handled = set(&format!("{by_kubelet} {by_controllers}"));
    let resolve = |spec: Value| {
        let persistent = PersistentVolume::from_json(&json!({"spec": spec})).unwrap();
        let pod = Pod::default();
        let volume = Volume::default();
        let claim = PersistentVolumeClaim::default();
        let resolved = claim::resolve(&pod, &volume, &claim, &persistent, "n", Default::default());
        resolved.err().map(|error| error.to_string())
    };
    let all = fields("PersistentVolumeSpec");
    assert!(all.is_superset(&handled) && all.contains("rbd"));
    for field in all.into_iter().chain(["futureSource".to_owned()]) {
        let expected = (!handled.contains(&field)).then(|| format!("volumes of type {field} are not supported"));
        assert_eq!(resolve(json!({&field: example(&field)})), expected);
    }
    assert_eq!(resolve(json!({"volumeMode": "Block", "local": {}})), None);
    assert!(resolve(json!({"volumeMode": "Block", "nfs": {}})).unwrap().contains("volumeMode Block are not supported"));
}

#[test]
fn every_projected_source_is_handled() {
    let handled = set("clusterTrustBundle configMap downwardAPI podCertificate secret serviceAccountToken");
    assert_eq!(fields("VolumeProjection"), handled);
}

#[test]
fn the_handled_types_have_no_other_fields() {
    let known = [
        ("VolumeMount", "name mountPath readOnly recursiveReadOnly subPath subPathExpr mountPropagation"),
        ("VolumeDevice", "name devicePath"),
        ("ConfigMapVolumeSource", "name items defaultMode optional"),
        ("SecretVolumeSource", "secretName items defaultMode optional"),
        ("KeyToPath", "key path mode"),
        ("DownwardAPIVolumeSource", "items defaultMode"),
        ("DownwardAPIVolumeFile", "path fieldRef resourceFieldRef mode"),
        ("ProjectedVolumeSource", "sources defaultMode"),
        ("ConfigMapProjection", "name items optional"),
        ("SecretProjection", "name items optional"),
        ("DownwardAPIProjection", "items"),
        ("ServiceAccountTokenProjection", "audience expirationSeconds path"),
        ("EmptyDirVolumeSource", "medium sizeLimit"),
        ("EphemeralVolumeSource", "volumeClaimTemplate"),
        ("FlexVolumeSource", "driver fsType secretRef readOnly options"),
        ("FlexPersistentVolumeSource", "driver fsType secretRef readOnly options"),
        ("HostPathVolumeSource", "path type"),
        ("ImageVolumeSource", "reference pullPolicy"),
        ("NFSVolumeSource", "server path readOnly"),
        ("PersistentVolumeClaimVolumeSource", "claimName readOnly"),
        ("LocalVolumeSource", "path fsType"),
    ];
    // `pod::support` refuses these alpha fields.
    let refused = [
        ("VolumeMount", "bindMountOptions"),
        ("ConfigMapVolumeSource", "defaultUser"),
        ("SecretVolumeSource", "defaultUser"),
        ("KeyToPath", "user"),
        ("DownwardAPIVolumeSource", "defaultUser"),
        ("DownwardAPIVolumeFile", "user"),
        ("ProjectedVolumeSource", "defaultUser"),
        ("ServiceAccountTokenProjection", "user"),
        ("EmptyDirVolumeSource", "mode"),
    ];
    for (name, handled) in known {
        let mut remaining = fields(name);
        remaining.retain(|field| !refused.contains(&(name, field.as_str())));
        assert_eq!(remaining, set(handled), "{name}");
    }
}
