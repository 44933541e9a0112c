//! The downward API: a pod's own fields and resources, for environment variables and volume files.

use std::fmt::Write;

use api_types::{
    ApiObject, Labels,
    core::{Container, Pod, ResourceFieldSelector},
};

use super::resources::{self, Amounts};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("fieldPath \"{0}\" does not support subscript")]
    Subscript(String),
    #[error("unsupported fieldPath: {0}")]
    FieldPath(String),
    #[error("container {0} not found")]
    Container(String),
    #[error("unsupported container resource : {0}")]
    Resource(String),
}

/// Values that the pod object does not have, or does not have yet.
#[derive(Clone, Debug, Default)]
pub struct Context {
    pub node_addresses: Vec<String>,
    pub pod_addresses: Vec<String>,
    /// The node's allocatable resources are the default for limits that a container lacks.
    pub allocatable: Amounts,
}

/// The value of a `fieldRef`.
pub fn field(pod: &Pod, path: &str, context: &Context) -> Result<String, Error> {
    if let Some((map, key)) = path.strip_suffix("']").and_then(|path| path.split_once("['")) {
        return match map {
            "metadata.labels" => Ok(pod.label(key).unwrap_or_default().to_owned()),
            "metadata.annotations" => Ok(pod.annotation(key).unwrap_or_default().to_owned()),
            _ => Err(Error::Subscript(path.into())),
        };
    }
    Ok(match path {
        "metadata.name" => pod.name().to_owned(),
        "metadata.namespace" => pod.namespace().to_owned(),
        "metadata.uid" => pod.uid().to_owned(),
        "metadata.labels" => format_map(&pod.metadata.labels),
        "metadata.annotations" => format_map(&pod.metadata.annotations),
        "spec.nodeName" => pod.spec.node_name.to_string(),
        "spec.serviceAccountName" => pod.spec.service_account_name.to_string(),
        "status.hostIP" => context.node_addresses.first().cloned().unwrap_or_default(),
        "status.hostIPs" => context.node_addresses.join(","),
        "status.podIP" => context.pod_addresses.first().cloned().unwrap_or_default(),
        "status.podIPs" => context.pod_addresses.join(","),
        _ => return Err(Error::FieldPath(path.into())),
    })
}

/// One `key="value"` per line, quoted as Go does it.
fn format_map(map: &Labels) -> String {
    let mut text = String::new();
    for (key, value) in map {
        if !text.is_empty() {
            text.push('\n');
        }
        let _ = write!(text, "{key}={}", go_strconv::quote(value));
    }
    text
}

/// The value of a `resourceFieldRef`, in units of its divisor and rounded up. `own` is the container whose environment
/// has the selector. A volume has none, so its selector must name a container.
pub fn resource(
    pod: &Pod,
    own: Option<&Container>,
    selector: &ResourceFieldSelector,
    context: &Context,
) -> Result<String, Error> {
    let name = &selector.container_name;
    let mut containers = pod.spec.containers.iter().chain(&pod.spec.init_containers);
    let container = if name.is_empty() { own } else { containers.find(|container| container.name == *name) };
    let container = container.ok_or_else(|| Error::Container(name.into()))?;
    let (list, resource) = selector.resource.split_once('.').unwrap_or_default();
    let supported = matches!(resource, "cpu" | "memory" | "ephemeral-storage") || resource.starts_with("hugepages-");
    let value = match list {
        "limits" if supported => {
            let limits =
                [resources::amount(&container.resources.limits, resource), resources::pod_level_limit(pod, resource)];
            limits.into_iter().flatten().find(|limit| *limit != 0).or_else(|| context.allocatable.get(resource))
        }
        "requests" if supported => resources::amount(&container.resources.requests, resource),
        _ => return Err(Error::Resource(selector.resource.to_string())),
    };
    let unit = if resource == "cpu" { 1000 } else { 1 };
    let divisor = Some(resources::value(resource, &selector.divisor)).filter(|divisor| *divisor > 0).unwrap_or(unit);
    let value = value.unwrap_or(0);
    Ok((value / divisor + i64::from(value % divisor > 0)).to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    #[test]
    fn fields_are_quoted_and_resources_are_rounded_up() {
        let pod = fixture(json!({"metadata": {"labels": {"b": "x\"y\n", "a": "1\u{c}\u{a0}"}}}));
        let context = Context { allocatable: Amounts { cpu: 2000, memory: 8 << 30, storage: 0 }, ..Context::default() };
        assert_eq!(field(&pod, "metadata.labels", &context).unwrap(), "a=\"1\\f\\u00a0\"\nb=\"x\\\"y\\n\"");
        assert!(field(&pod, "spec.containers", &context).is_err());

        let container = fixture(json!({"resources": {"limits": {"cpu": "1500m"}, "requests": {"memory": "100Mi"}}}));
        let number = |path: &str, divisor: &str| {
            let reference = fixture(json!({"resource": path, "divisor": divisor}));
            resource(&pod, Some(&container), &reference, &context).unwrap()
        };
        assert_eq!(number("limits.cpu", "0"), "2");
        assert_eq!(number("limits.cpu", "1m"), "1500");
        assert_eq!(number("requests.memory", "1Mi"), "100");
        assert_eq!(number("limits.memory", "1Gi"), "8");

        let pod = fixture(json!({"spec": {"resources": {"limits": {"memory": "2Gi"}}}}));
        let reference = fixture(json!({"resource": "limits.memory", "divisor": "1Gi"}));
        assert_eq!(resource(&pod, Some(&container), &reference, &context).unwrap(), "2");
    }
}
