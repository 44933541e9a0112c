//! Reads the resources of a pod that is held as JSON.

use serde_json::{Map, Value};

use super::{ContainerResources, ContainerType, PodResources, ResourceList, Side, StatusResources};
use crate::{Object, ObjectExt, Quantity};

/// A view of a JSON pod that implements [`PodResources`].
#[derive(Clone, Copy, Debug)]
pub struct JsonPod<'a> {
    spec: Option<&'a Map<String, Value>>,
    status: &'a Value,
}

impl<'a> JsonPod<'a> {
    pub fn new(pod: &'a Object) -> Self {
        Self { spec: pod["spec"].as_object(), status: &pod["status"] }
    }

    /// A pod that has this spec and no status.
    pub fn from_spec(spec: &'a Map<String, Value>) -> Self {
        Self { spec: Some(spec), status: &Value::Null }
    }

    fn spec(&self, field: &str) -> &'a Value {
        self.spec.and_then(|spec| spec.get(field)).unwrap_or(&Value::Null)
    }
}

impl PodResources for JsonPod<'_> {
    fn containers(&self, side: Side) -> impl Iterator<Item = ContainerResources<'_>> {
        let regular = self.spec("containers").items("").iter().map(|container| (container, ContainerType::Regular));
        let init = self.spec("initContainers").items("").iter().map(|container| {
            let is_sidecar = container["restartPolicy"] == "Always";
            (container, if is_sidecar { ContainerType::Sidecar } else { ContainerType::Init })
        });
        regular.chain(init).map(move |(container, container_type)| ContainerResources {
            name: container.text("/name"),
            container_type,
            resources: side_of(&container["resources"], side).unwrap_or_default(),
        })
    }

    fn pod_level(&self, side: Side) -> Option<ResourceList<'_>> {
        side_of(self.spec("resources"), side)
    }

    fn overhead(&self) -> ResourceList<'_> {
        resource_list(self.spec("overhead"))
    }

    fn container_status(&self, name: &str, side: Side) -> Option<StatusResources<'_>> {
        let lists = ["/containerStatuses", "/initContainerStatuses"];
        let mut statuses = lists.into_iter().flat_map(|list| self.status.items(list));
        status_resources(statuses.find(|status| status["name"] == name)?, side)
    }

    fn pod_level_status(&self, side: Side) -> Option<StatusResources<'_>> {
        status_resources(self.status, side)
    }

    fn is_resize_infeasible(&self) -> bool {
        let pending = self.status.items("/conditions").iter().find(|condition| condition["type"] == "PodResizePending");
        pending.is_some_and(|condition| condition["reason"] == "Infeasible")
    }
}

/// Parses a quantity from a JSON string or number. Anything else is zero.
pub fn quantity(value: &Value) -> Quantity {
    match value {
        Value::String(text) => text.parse().unwrap_or_default(),
        value => value.to_string().parse().unwrap_or_default(),
    }
}

fn resource_list(list: &Value) -> ResourceList<'_> {
    list.as_object().into_iter().flatten().map(|(name, value)| (name.as_str(), quantity(value))).collect()
}

fn side_of(requirements: &Value, side: Side) -> Option<ResourceList<'_>> {
    let field = match side {
        Side::Requests => "requests",
        Side::Limits => "limits",
    };
    requirements.is_object().then(|| resource_list(&requirements[field]))
}

fn status_resources(status: &Value, side: Side) -> Option<StatusResources<'_>> {
    let actuated = side_of(&status["resources"], side)?;
    Some(StatusResources { actuated, allocated: resource_list(&status["allocatedResources"]) })
}
