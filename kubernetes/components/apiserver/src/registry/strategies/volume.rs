//! The PersistentVolume and PersistentVolumeClaim strategies.

use local_volume::{
    image::Kind,
    state::{GENERATIONS, PROVISIONED_BY, REPLICAS, TRANSFER},
};
use schema::{Object, ObjectExt, time};
use serde_json::json;

use crate::{
    api::paths::{at, copy, put, remove},
    config::Config,
};

pub fn create(volume: &mut Object) {
    volume["status"] = json!({"phase": "Pending", "lastPhaseTransitionTime": time::format(time::now())});
}

/// Sets `lastPhaseTransitionTime` when the phase changes, unless the client has set it.
pub fn status(old: &Object, new: &mut Object) {
    const SINCE: &str = "status.lastPhaseTransitionTime";
    let is_same_phase = old.text("/status/phase") == new.text("/status/phase");
    let since = at(new, SINCE);
    if is_same_phase && since.is_none() {
        copy(old, new, SINCE);
    } else if !is_same_phase && (since.is_none() || since == at(old, SINCE)) {
        put(new, SINCE, time::format(time::now()).into());
    }
}

/// Drops the error for a changed `nodeAffinity` of a volume that Rudder moves, restores, replicates or finds on another
/// node. The affinity keeps pods off the volume meanwhile, and so must change in the same write as that state.
pub fn allow_transfer(new: &Object, old: Option<&Object>, faults: &mut Vec<schema::Cause>) {
    let is_own = |old: &&Object| old.annotation(PROVISIONED_BY).and_then(Kind::of_provisioner).is_some();
    let has_transfer = |volume: &Object| volume.annotation(TRANSFER).is_some();
    let is_repointed =
        |old: &Object| [GENERATIONS, REPLICAS].iter().any(|name| old.annotation(name) != new.annotation(name));
    if old.filter(is_own).is_some_and(|old| has_transfer(old) || has_transfer(new) || is_repointed(old)) {
        faults.retain(|fault| fault.field != "nodeAffinity");
    }
}

/// Prepares a claim: sets the initial phase and keeps `dataSource` and `dataSourceRef` in sync.
pub fn claim(config: &Config, claim: &mut Object, old: Option<&Object>) {
    if old.is_none() {
        claim["status"] = json!({"phase": "Pending"});
    }
    let spec = &mut claim["spec"];
    if old.is_none_or(|old| at(old, "spec.dataSource").or(at(old, "spec.dataSourceRef")).is_none()) {
        if !spec.text("/dataSourceRef/namespace").is_empty()
            && config.feature("CrossNamespaceVolumeDataSource") != Some(true)
        {
            remove(spec, "dataSourceRef");
        }
        // `dataSource` supports two kinds. Others are silently dropped, for backward compatibility.
        let known = [("", "PersistentVolumeClaim"), ("snapshot.storage.k8s.io", "VolumeSnapshot")];
        let kind = (spec.text("/dataSource/apiGroup"), spec.text("/dataSource/kind"));
        if spec["dataSourceRef"].is_null() && !known.contains(&kind) {
            remove(spec, "dataSource");
        }
    }
    if !spec["dataSource"].is_null() && spec["dataSourceRef"].is_null() {
        spec["dataSourceRef"] = spec["dataSource"].clone();
    } else if spec["dataSource"].is_null()
        && !spec["dataSourceRef"].is_null()
        && spec.text("/dataSourceRef/namespace").is_empty()
    {
        spec["dataSource"] = spec["dataSourceRef"].clone();
    }
    if let Some(fields) = spec.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
}

#[cfg(test)]
mod tests {
    use schema::validate::Change;

    use super::*;

    #[test]
    fn only_a_transfer_of_a_local_path_volume_changes_its_node_affinity() {
        let volume = |provisioner: &str, has_transfer: bool, node: &str| {
            let mut annotations = json!({"pv.kubernetes.io/provisioned-by": provisioner});
            if has_transfer {
                annotations["rudder.io/transfer"] = "{}".into();
            }
            let term =
                json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]});
            let spec = json!({
                "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "local": {"path": "/data"},
                "persistentVolumeReclaimPolicy": "Retain", "volumeMode": "Filesystem",
                "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            });
            json!({"metadata": {"name": "v", "resourceVersion": "1", "annotations": annotations}, "spec": spec})
        };
        let is_allowed = |provisioner: &str, before: bool, after: bool| {
            let old = volume(provisioner, before, "a");
            let new = volume(provisioner, after, "b");
            let resource = schema::resource("", "v1", "persistentvolumes").unwrap();
            let mut faults = Change { resource, subresource: "", new: &new, old: Some(&old) }.validate();
            allow_transfer(&new, Some(&old), &mut faults);
            faults.is_empty()
        };
        assert!(is_allowed("rudder.io/local-path", true, false) && is_allowed("rudder.io/local-path", false, true));
        assert!(!is_allowed("rudder.io/local-path", false, false) && !is_allowed("example.com/other", true, true));
    }
}
