//! A typed pod's total requests and limits and its QoS class. The rules are in [`schema::pod_resources`].

use schema::pod_resources::{
    self, ContainerResources, ContainerType, PodResources, PodResourcesOptions, QosClass, Side, StatusResources,
};

use crate::{
    ResourceList,
    core::{Pod, PodConditionType, PodQOSClass, ResourceRequirements},
};

impl Pod {
    /// Upstream's `PodRequests`.
    pub fn requests(&self, options: &PodResourcesOptions<'_>) -> ResourceList {
        pod_resources::total(self, Side::Requests, options).into_iter().collect()
    }

    /// Upstream's `PodLimits`. A container without a limit adds nothing, although it makes the pod unlimited.
    pub fn limits(&self, options: &PodResourcesOptions<'_>) -> ResourceList {
        pod_resources::total(self, Side::Limits, options).into_iter().collect()
    }

    /// Upstream's `GetPodQOS`: the class in the status or, if there is none, the computed one.
    pub fn qos_class(&self) -> PodQOSClass {
        match &self.status.qos_class {
            PodQOSClass::Unset => self.compute_qos_class(),
            class => class.clone(),
        }
    }

    /// Upstream's `ComputePodQOS`. The pod must have its defaults: a missing request is not taken from the limit.
    pub fn compute_qos_class(&self) -> PodQOSClass {
        match pod_resources::compute_qos_class(self) {
            QosClass::Guaranteed => PodQOSClass::Guaranteed,
            QosClass::Burstable => PodQOSClass::Burstable,
            QosClass::BestEffort => PodQOSClass::BestEffort,
        }
    }
}

impl PodResources for Pod {
    fn containers(&self, side: Side) -> impl Iterator<Item = ContainerResources<'_>> {
        let regular = self.spec.containers.iter().map(|container| (container, ContainerType::Regular));
        let init = self.spec.init_containers.iter().map(|container| {
            (container, if container.is_sidecar() { ContainerType::Sidecar } else { ContainerType::Init })
        });
        regular.chain(init).map(move |(container, container_type)| ContainerResources {
            name: &container.name,
            container_type,
            resources: side_of(&container.resources, side),
        })
    }

    fn pod_level(&self, side: Side) -> Option<pod_resources::ResourceList<'_>> {
        Some(side_of(self.spec.resources.as_ref()?, side))
    }

    fn overhead(&self) -> pod_resources::ResourceList<'_> {
        borrowed(&self.spec.overhead)
    }

    fn container_status(&self, name: &str, side: Side) -> Option<StatusResources<'_>> {
        let mut statuses = self.status.container_statuses.iter().chain(&self.status.init_container_statuses);
        let status = statuses.find(|status| status.name == name)?;
        let actuated = side_of(status.resources.as_ref()?, side);
        Some(StatusResources { actuated, allocated: borrowed(&status.allocated_resources) })
    }

    fn pod_level_status(&self, side: Side) -> Option<StatusResources<'_>> {
        let actuated = side_of(self.status.resources.as_ref()?, side);
        Some(StatusResources { actuated, allocated: borrowed(&self.status.allocated_resources) })
    }

    fn is_resize_infeasible(&self) -> bool {
        let pending = self.status.conditions.find(PodConditionType::PodResizePending);
        pending.is_some_and(|condition| condition.reason == "Infeasible")
    }
}

fn borrowed(list: &ResourceList) -> pod_resources::ResourceList<'_> {
    list.iter().map(|(name, quantity)| (name.as_str(), **quantity)).collect()
}

fn side_of(requirements: &ResourceRequirements, side: Side) -> pod_resources::ResourceList<'_> {
    borrowed(match side {
        Side::Requests => &requirements.requests,
        Side::Limits => &requirements.limits,
    })
}

#[cfg(test)]
mod tests {
    use schema::pod_resources::JsonPod;
    use serde_json::{Value, json};

    use super::*;
    use crate::{Json, rules::decode};

    fn resources(name: &str, request: &str, limit: &str) -> Value {
        json!({"requests": {name: request}, "limits": {name: limit}})
    }

    #[test]
    fn typed_and_json_pods_have_the_same_totals() {
        let cpu = |request, limit| resources("cpu", request, limit);
        let mut json = json!({
            "spec": {
                "initContainers": [
                    {"name": "a", "resources": cpu("1", "2"), "restartPolicy": "Always"},
                    {"name": "b", "resources": cpu("5", "6")},
                ],
                "containers": [{"name": "c", "resources": cpu("30", "40")}],
                "resources": resources("memory", "1Gi", "2Gi"),
                "overhead": {"cpu": "100m"},
            },
            "status": {
                "initContainerStatuses": [{"name": "a", "resources": cpu("2", "3")}],
                "containerStatuses": [{"name": "c", "resources": cpu("7", "9"), "allocatedResources": {"cpu": "8"}}],
                "resources": resources("memory", "3Gi", "5Gi"),
                "allocatedResources": {"memory": "4Gi"},
            },
        });
        let from_spec = PodResourcesOptions::default();
        let from_status =
            PodResourcesOptions { use_status_resources: true, use_pod_level_status_resources: true, ..from_spec };
        let pod: Pod = decode(json.clone());
        assert_eq!(pod.requests(&from_spec).to_json(), json!({"cpu": "31100m", "memory": "1Gi"}));
        assert_eq!(pod.limits(&from_status).to_json(), json!({"cpu": "42100m", "memory": "5Gi"}));
        for reason in ["Deferred", "Infeasible"] {
            json["status"]["conditions"] = json!([{"type": "PodResizePending", "status": "True", "reason": reason}]);
            let typed = decode::<Pod>(json.clone());
            let json = JsonPod::new(&json);
            for options in [&from_spec, &from_status] {
                assert_eq!(borrowed(&typed.requests(options)), pod_resources::total(&json, Side::Requests, options));
                assert_eq!(borrowed(&typed.limits(options)), pod_resources::total(&json, Side::Limits, options));
            }
        }
    }

    #[test]
    fn the_qos_class_in_the_status_wins() {
        let mut pod: Pod = decode(json!({"spec": {"containers": [{"resources": resources("cpu", "1", "1")}]}}));
        assert_eq!(pod.qos_class(), PodQOSClass::Burstable);
        pod.status.qos_class = PodQOSClass::Guaranteed;
        assert_eq!((pod.qos_class(), pod.compute_qos_class()), (PodQOSClass::Guaranteed, PodQOSClass::Burstable));
    }
}
