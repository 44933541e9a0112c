//! The PersistentVolume and PersistentVolumeClaim strategies.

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
