//! Defaults that depend on a feature gate. All others are in `schema`.

use schema::Object;
use serde_json::Value;

use crate::{api::paths, registry::WriteContext};

const PREVENTS_SCHEDULING: &str = "spec.preventPodSchedulingIfMissing";

impl WriteContext<'_> {
    /// Fills in what a client may omit.
    pub(in crate::registry) fn complete(&self, object: &mut Object) {
        self.resource.complete(object);
        self.set_gated_defaults(object);
    }

    pub(in crate::registry) fn set_gated_defaults(&self, object: &mut Object) {
        if self.resource.is("apps", "statefulsets")
            && self.registry.config.has_feature("MaxUnavailableStatefulSet")
            && let Some(strategy) = object.pointer_mut("/spec/updateStrategy")
            && strategy["type"] == "RollingUpdate"
            && let Some(Value::Object(rolling)) = strategy.get_mut("rollingUpdate")
        {
            rolling.entry("maxUnavailable").or_insert(1.into());
        }
        if self.resource.is("storage.k8s.io", "csidrivers")
            && self.registry.config.has_feature("VolumeLimitScaling")
            && paths::at(object, PREVENTS_SCHEDULING).is_none()
        {
            paths::put(object, PREVENTS_SCHEDULING, false.into());
        }
    }
}
