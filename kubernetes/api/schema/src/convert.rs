//! Converts an object between the API versions of its kind.
//!
//! Most versions differ only in name. Event, HorizontalPodAutoscaler, CustomResourceDefinition, PodDisruptionBudget,
//! PodCertificateRequest, PodGroup, Workload and the `resource.k8s.io` kinds changed between versions, and each has a
//! submodule.

mod autoscaler;
mod crd;
mod devices;
mod disruption_budget;
mod event;
mod pod_certificate;
mod pod_group;

use serde_json::{Map, Value};

use crate::codec::normalize;
use crate::object::{Object, ObjectExt};
use crate::types::builtin;

/// Converts the object to an API version such as `autoscaling/v2` or `v1`. This also converts to and from the storage
/// version (see [`ResourceInfo::stored`](crate::ResourceInfo)). Lists are converted item by item.
pub fn convert(object: &mut Object, api_version: &str) {
    let from = object.text("/apiVersion").to_owned();
    if from == api_version {
        return;
    }
    let kind = object.text("/kind").to_owned();
    let Value::Object(map) = &mut *object else { return };
    match (kind.as_str(), from.as_str(), api_version) {
        ("Event", "v1", "events.k8s.io/v1") => event::from_core(map),
        ("Event", "events.k8s.io/v1", "v1") => event::to_core(map),
        ("HorizontalPodAutoscaler", "autoscaling/v1", _) => autoscaler::from_v1(map),
        ("HorizontalPodAutoscaler", _, "autoscaling/v1") => autoscaler::to_v1(map),
        ("CustomResourceDefinition", "apiextensions.k8s.io/v1beta1", _) => crd::from_v1beta1(map),
        ("CustomResourceDefinition", _, "apiextensions.k8s.io/v1beta1") => crd::to_v1beta1(map),
        ("PodCertificateRequest", "certificates.k8s.io/v1", _) => pod_certificate::from_v1(map),
        ("PodCertificateRequest", _, "certificates.k8s.io/v1") => pod_certificate::to_v1(map),
        ("PodDisruptionBudget", "policy/v1beta1", _) => disruption_budget::from_v1beta1(map),
        ("ResourceClaim" | "ResourceClaimTemplate" | "ResourceSlice", "resource.k8s.io/v1beta1", _) => {
            devices::from_v1beta1(map);
        }
        ("ResourceClaim" | "ResourceClaimTemplate" | "ResourceSlice", _, "resource.k8s.io/v1beta1") => {
            devices::to_v1beta1(map);
        }
        ("PodGroup" | "Workload", "scheduling.k8s.io/v1alpha2", _) => pod_group::from_v1alpha2(map),
        ("PodGroup" | "Workload", _, "scheduling.k8s.io/v1alpha2") => pod_group::to_v1alpha2(map),
        _ => {}
    }
    map.insert("apiVersion".to_owned(), api_version.into());
    let package = if api_version.contains('/') { api_version.to_owned() } else { format!("core/{api_version}") };
    if let Some(of) = builtin(&format!("{package}.{kind}")) {
        normalize(object, &of);
    }
}

fn rename(map: &mut Map<String, Value>, from: &str, to: &str) {
    if let Some(value) = map.remove(from) {
        map.insert(to.to_owned(), value);
    }
}

/// Moves a field to another object.
fn move_field(from: &mut Map<String, Value>, to: &mut Map<String, Value>, name: &str) {
    if let Some(value) = from.remove(name).filter(|value| !value.is_null()) {
        to.insert(name.to_owned(), value);
    }
}

/// Iterates over the objects in a list field.
fn items<'m>(map: &'m mut Map<String, Value>, name: &str) -> impl Iterator<Item = &'m mut Map<String, Value>> {
    map.get_mut(name).and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Checks that a round trip is lossless, and returns the intermediate object.
    fn round_trip(object: &Value, api_version: &str) -> Value {
        let mut converted = object.clone();
        convert(&mut converted, api_version);
        let mut back = converted.clone();
        convert(&mut back, object.text("/apiVersion"));
        assert_eq!(&back, object);
        converted
    }

    #[test]
    fn an_event_is_the_same_in_both_groups() {
        let event = json!({
            "kind": "Event", "apiVersion": "v1", "metadata": {"name": "e"}, "involvedObject": {"kind": "Pod", "name": "p"},
            "reason": "Pulled", "message": "done", "source": {"component": "kubelet"}, "firstTimestamp": "2026-01-02T03:04:05Z",
            "lastTimestamp": null, "count": 2, "type": "Normal", "eventTime": null, "reportingComponent": "kubelet",
            "reportingInstance": "n",
        });
        assert_eq!(
            round_trip(&event, "events.k8s.io/v1"),
            json!({
                "kind": "Event", "apiVersion": "events.k8s.io/v1", "metadata": {"name": "e"}, "eventTime": null,
                "reportingController": "kubelet", "reportingInstance": "n", "reason": "Pulled", "note": "done",
                "regarding": {"kind": "Pod", "name": "p"}, "type": "Normal", "deprecatedSource": {"component": "kubelet"},
                "deprecatedFirstTimestamp": "2026-01-02T03:04:05Z", "deprecatedLastTimestamp": null, "deprecatedCount": 2,
            })
        );
    }

    #[test]
    fn a_v1_autoscaler_keeps_v2_fields_in_annotations() {
        let target = |value: Value| json!({"type": "Utilization", "averageUtilization": value});
        let hpa = json!({
            "kind": "HorizontalPodAutoscaler", "apiVersion": "autoscaling/v2",
            "metadata": {"name": "a", "annotations": {"mine": "1"}},
            "spec": {
                "scaleTargetRef": {"kind": "Deployment", "name": "d", "apiVersion": "apps/v1"}, "minReplicas": 1, "maxReplicas": 5,
                "behavior": {"scaleUp": {"stabilizationWindowSeconds": 0, "selectPolicy": "Max",
                    "policies": [{"type": "Pods", "value": 4, "periodSeconds": 15}]}},
                "metrics": [
                    {"type": "Resource", "resource": {"name": "memory", "target": target(json!(70))}},
                    {"type": "External", "external": {"metric": {"name": "q"}, "target": {"type": "Value", "value": "3"}}},
                    {"type": "Resource", "resource": {"name": "cpu", "target": target(json!(50))}},
                ],
            },
            "status": {"desiredReplicas": 0, "currentMetrics": null},
        });
        let old = round_trip(&hpa, "autoscaling/v1");
        assert_eq!(old["spec"]["targetCPUUtilizationPercentage"], 50);
        let annotations = &old["metadata"]["annotations"];
        assert_eq!(
            annotations["autoscaling.alpha.kubernetes.io/metrics"],
            r#"[{"type":"Resource","resource":{"name":"memory","targetAverageUtilization":70}},{"type":"External","external":{"metricName":"q","targetValue":"3"}}]"#
        );
        assert_eq!(
            annotations["autoscaling.alpha.kubernetes.io/behavior"],
            r#"{"ScaleUp":{"StabilizationWindowSeconds":0,"SelectPolicy":"Max","Policies":[{"Type":"Pods","Value":4,"PeriodSeconds":15}],"Tolerance":null},"ScaleDown":null}"#
        );
        assert_eq!(annotations["mine"], "1");
    }

    #[test]
    fn a_v1_autoscaler_defaults_to_80_percent_cpu() {
        let mut hpa = json!({"kind": "HorizontalPodAutoscaler", "apiVersion": "autoscaling/v1", "metadata": {"name": "a"},
            "spec": {"scaleTargetRef": {"kind": "Deployment", "name": "d"}, "maxReplicas": 5}});
        convert(&mut hpa, "autoscaling/v2");
        assert_eq!(
            hpa["spec"]["metrics"][0]["resource"]["target"],
            json!({"type": "Utilization", "averageUtilization": 80})
        );
        convert(&mut hpa, "autoscaling/v1");
        assert_eq!(hpa["spec"]["targetCPUUtilizationPercentage"], 80);
    }

    #[test]
    fn a_crd_round_trips_through_v1beta1() {
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let definition = json!({
            "kind": "CustomResourceDefinition", "apiVersion": "apiextensions.k8s.io/v1", "metadata": {"name": "as.b"},
            "spec": {"group": "b", "scope": "Namespaced", "names": {"kind": "A", "plural": "as"},
                "conversion": {"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": {"url": "u"}}},
                "versions": [
                    {"name": "v1", "served": true, "storage": true, "schema": schema, "subresources": {"status": {}}},
                    {"name": "v2", "served": true, "storage": false, "schema": schema},
                ]},
            "status": {"conditions": null, "acceptedNames": {"plural": "", "kind": ""}, "storedVersions": ["v1"]},
        });
        let stored = round_trip(&definition, "apiextensions.k8s.io/v1beta1");
        assert_eq!((&stored["spec"]["validation"], &stored["spec"]["version"]), (&schema, &json!("v1")));
        assert_eq!(
            stored["spec"]["versions"][0],
            json!({"name": "v1", "served": true, "storage": true, "subresources": {"status": {}}})
        );
        assert_eq!(
            stored["spec"]["conversion"],
            json!({"strategy": "Webhook", "webhookClientConfig": {"url": "u"}, "conversionReviewVersions": ["v1"]})
        );
    }

    #[test]
    fn columns_keep_their_paths() {
        let mut stored = json!({
            "kind": "CustomResourceDefinition", "apiVersion": "apiextensions.k8s.io/v1beta1",
            "spec": {"version": "v1", "additionalPrinterColumns": [{"name": "A", "type": "string", "JSONPath": ".a"}]},
        });
        convert(&mut stored, "apiextensions.k8s.io/v1");
        assert_eq!(stored.text("/spec/versions/0/additionalPrinterColumns/0/jsonPath"), ".a");
    }

    #[test]
    fn device_requests_are_flat_in_v1beta1() {
        let claim = json!({
            "kind": "ResourceClaim", "apiVersion": "resource.k8s.io/v1", "metadata": {"name": "c"}, "status": {},
            "spec": {"devices": {"requests": [
                {"name": "a", "exactly": {"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 2}},
                {"name": "b", "firstAvailable": [{"name": "x", "deviceClassName": "gpu"}]},
            ]}},
        });
        let old = round_trip(&claim, "resource.k8s.io/v1beta1");
        assert_eq!(
            old["spec"]["devices"]["requests"][0],
            json!({"name": "a", "deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 2})
        );
        let slice = json!({
            "kind": "ResourceSlice", "apiVersion": "resource.k8s.io/v1", "metadata": {"name": "s"},
            "spec": {"driver": "d", "pool": {"name": "p", "generation": 1, "resourceSliceCount": 1}, "nodeName": "n",
                "devices": [{"name": "g", "attributes": {"a": {"bool": true}}}]},
        });
        let old = round_trip(&slice, "resource.k8s.io/v1beta1");
        assert_eq!(old["spec"]["devices"][0], json!({"name": "g", "basic": {"attributes": {"a": {"bool": true}}}}));
    }
}
