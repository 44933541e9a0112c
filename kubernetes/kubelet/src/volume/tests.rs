//! Every field of the volume types is handled or refused. A field that a newer API adds fails here until it is sorted in.

use std::collections::BTreeSet;

use serde_json::json;

use super::*;
use crate::pod::{environment::Sources, fields::Facts};

fn fields(name: &str) -> BTreeSet<String> {
    let of = schema::builtin(&format!("core/v1.{name}")).unwrap_or_else(|| panic!("no type {name}"));
    of.fields.iter().map(|field| field.name.to_string()).collect()
}

fn set(names: &str) -> BTreeSet<String> {
    names.split_whitespace().map(str::to_owned).collect()
}

#[test]
fn every_source_of_a_pod_is_handled_or_refused_by_name() {
    let handled =
        set("name configMap downwardAPI emptyDir ephemeral hostPath image nfs persistentVolumeClaim projected secret");
    let all = fields("Volume");
    assert!(all.is_superset(&handled) && all.contains("csi"));
    for field in all {
        let refusal = check_source(&json!({&field: {}})).err().map(|error| error.to_string());
        assert_eq!(refusal, (!handled.contains(&field)).then(|| format!("volumes of type {field} are not supported")));
    }
}

#[test]
fn every_field_of_a_persistent_volume_is_handled_or_refused_by_name() {
    let by_kubelet = "hostPath local nfs accessModes claimRef mountOptions nodeAffinity volumeMode";
    let by_controllers = "capacity persistentVolumeReclaimPolicy storageClassName volumeAttributesClassName";
    let handled = set(&format!("{by_kubelet} {by_controllers}"));
    let resolve = |spec: Object| {
        let resolved = claim::resolve(&json!({}), &json!({}), &json!({}), &json!({"spec": spec}));
        resolved.err().map(|error| error.to_string())
    };
    let all = fields("PersistentVolumeSpec");
    assert!(all.is_superset(&handled) && all.contains("csi"));
    for field in all {
        let expected = (!handled.contains(&field)).then(|| format!("volumes of type {field} are not supported"));
        assert_eq!(resolve(json!({&field: {}})), expected);
    }
    assert_eq!(resolve(json!({"volumeMode": "Block"})).unwrap(), "volumes with volumeMode Block are not supported");
}

#[test]
fn every_projected_source_is_handled_or_refused_by_name() {
    let handled = set("configMap downwardAPI secret serviceAccountToken");
    let (sources, tokens, facts) = (Sources::default(), HashMap::new(), Facts::default());
    let content = Content { sources: &sources, tokens: &tokens, facts: &facts, user: None, has_group: false };
    for field in fields("VolumeProjection") {
        let volume = json!({"projected": {"sources": [{&field: {"optional": true}}]}});
        let refusal = files::of_volume(&json!({}), &volume, &content).unwrap().err();
        assert_eq!(refusal.is_some_and(|message| message.contains(&field)), !handled.contains(&field), "{field}");
    }
}

#[test]
fn the_handled_types_have_no_other_fields() {
    let known = [
        ("VolumeMount", "name mountPath readOnly recursiveReadOnly subPath subPathExpr mountPropagation"),
        // Refused as a whole.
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
        ("HostPathVolumeSource", "path type"),
        ("ImageVolumeSource", "reference pullPolicy"),
        ("NFSVolumeSource", "server path readOnly"),
        ("PersistentVolumeClaimVolumeSource", "claimName readOnly"),
        // fsType is for a block device, which is refused.
        ("LocalVolumeSource", "path fsType"),
    ];
    for (name, handled) in known {
        assert_eq!(fields(name), set(handled), "{name}");
    }
}

#[test]
fn an_nfs_server_cannot_become_an_option_or_a_local_path() {
    let export = |server: &str| nfs_export(&json!({"server": server, "path": "/a"})).ok();
    assert_eq!(export("nas.example").unwrap(), "nas.example:/a");
    assert_eq!(
        (export("fd00::1").unwrap(), export("[fd00::1]").unwrap()),
        ("[fd00::1]:/a".into(), "[fd00::1]:/a".into())
    );
    for server in ["", "-obind", "--source=x", "/dev/sda", "a b"] {
        assert_eq!(export(server), None, "{server}");
    }
}
