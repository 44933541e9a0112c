//! Patches that are computed from two versions of a typed object.

use api_types::{BuiltIn, Json};
use schema::patch::{create_merge_patch, create_strategic_patch};
use serde_json::{Map, Value};

use crate::Patch;

impl Patch {
    /// A strategic merge patch from `old` to `new` (upstream's `CreateTwoWayMergePatch`).
    ///
    /// It preserves concurrent changes to other fields, map keys and items of merged lists. A list or map that
    /// becomes empty is deleted as a whole, so use [`Patch::with_resource_version`] when removing a finalizer.
    pub fn strategic_diff<K: BuiltIn>(old: &K, new: &K) -> Self {
        let resource =
            schema::resource(K::GROUP, K::VERSION, K::PLURAL).expect("the types are generated from these tables");
        Self::Strategic(create_strategic_patch(&old.to_json(), &new.to_json(), &resource.schema))
    }

    /// A JSON merge patch from `old` to `new`. It replaces each changed list as a whole.
    pub fn merge_diff<K: Json>(old: &K, new: &K) -> Self {
        Self::Merge(create_merge_patch(&old.to_json(), &new.to_json()))
    }

    /// Whether the patch changes nothing, so that the request can be skipped. Check this before adding preconditions.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Json(operations) => operations.as_array().is_some_and(Vec::is_empty),
            Self::Merge(patch) | Self::Strategic(patch) => patch.as_object().is_some_and(Map::is_empty),
            Self::Apply { .. } => false,
        }
    }

    /// Makes the patch fail if the object was deleted and created again: the server rejects a change of the UID.
    #[must_use]
    pub fn with_uid(self, uid: &str) -> Self {
        self.with_metadata("uid", uid)
    }

    /// Makes the patch fail with a conflict if the object has changed since this version.
    #[must_use]
    pub fn with_resource_version(self, resource_version: &str) -> Self {
        self.with_metadata("resourceVersion", resource_version)
    }

    fn with_metadata(mut self, field: &str, value: &str) -> Self {
        match &mut self {
            Self::Merge(patch) | Self::Strategic(patch) | Self::Apply { object: patch, .. } => {
                patch["metadata"][field] = value.into();
            }
            Self::Json(Value::Array(operations)) => {
                let path = format!("/metadata/{field}");
                operations.push(serde_json::json!({"op": "replace", "path": path, "value": value}));
            }
            // The server rejects a JSON patch that is not a list.
            Self::Json(_) => {}
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use api_types::core::{Pod, PodConditionType};
    use serde_json::json;

    use super::*;

    #[test]
    fn diffs_contain_only_changes_and_preconditions() {
        let conditions = json!([{"type": "Ready", "status": "True"}, {"type": "Initialized", "status": "True"}]);
        let old = Pod::from_json(&json!({"spec": {"future": 1}, "status": {"conditions": conditions}})).unwrap();
        assert!(Patch::strategic_diff(&old, &old).is_empty() && Patch::merge_diff(&old, &old).is_empty());

        let mut new = old.clone();
        new.status.conditions.unset(PodConditionType::Ready);
        assert!(!Patch::strategic_diff(&old, &new).is_empty());
        let Patch::Strategic(patch) = Patch::strategic_diff(&old, &new).with_uid("u") else { panic!("not strategic") };
        let status = json!({
            "$setElementOrder/conditions": [{"type": "Initialized"}],
            "conditions": [{"type": "Ready", "$patch": "delete"}],
        });
        assert_eq!(patch, json!({"metadata": {"uid": "u"}, "status": status}));

        let Patch::Merge(patch) = Patch::merge_diff(&old, &new).with_resource_version("7") else { panic!("not merge") };
        let status = json!({"conditions": new.status.conditions.to_json()});
        assert_eq!(patch, json!({"metadata": {"resourceVersion": "7"}, "status": status}));
    }
}
