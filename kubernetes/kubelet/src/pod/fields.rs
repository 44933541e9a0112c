//! What a pod may learn of itself, for variables and files.

use std::fmt::Write;

use schema::{Object, ObjectExt};

use super::resources::{self, Amounts};

/// What is not in the pod's object, or not yet.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub node_addresses: Vec<String>,
    pub pod_addresses: Vec<String>,
    /// Of the node; stands in for limits that a container lacks.
    pub allocatable: Amounts,
}

/// The text of `fieldRef.fieldPath`.
pub fn field(pod: &Object, path: &str, facts: &Facts) -> Result<String, String> {
    if let Some((map, key)) = path.strip_suffix("']").and_then(|path| path.split_once("['")) {
        return match map {
            "metadata.labels" => Ok(pod.label(key).unwrap_or_default().to_owned()),
            "metadata.annotations" => Ok(pod.annotation(key).unwrap_or_default().to_owned()),
            _ => Err(format!("fieldPath \"{path}\" does not support subscript")),
        };
    }
    Ok(match path {
        "metadata.name" => pod.name().to_owned(),
        "metadata.namespace" => pod.namespace().to_owned(),
        "metadata.uid" => pod.uid().to_owned(),
        "metadata.labels" => map(pod, "/metadata/labels"),
        "metadata.annotations" => map(pod, "/metadata/annotations"),
        "spec.nodeName" => pod.text("/spec/nodeName").to_owned(),
        "spec.serviceAccountName" => pod.text("/spec/serviceAccountName").to_owned(),
        "status.hostIP" => facts.node_addresses.first().cloned().unwrap_or_default(),
        "status.hostIPs" => facts.node_addresses.join(","),
        "status.podIP" => facts.pod_addresses.first().cloned().unwrap_or_default(),
        "status.podIPs" => facts.pod_addresses.join(","),
        _ => return Err(format!("unsupported fieldPath: {path}")),
    })
}

/// One `key="value"` a line, as Go quotes it.
fn map(pod: &Object, pointer: &str) -> String {
    let mut text = String::new();
    for (key, value) in pod.map(pointer).into_iter().flatten() {
        if !text.is_empty() {
            text.push('\n');
        }
        let _ = write!(text, "{key}={}", quoted(value.as_str().unwrap_or_default()));
    }
    text
}

fn quoted(text: &str) -> String {
    let mut quoted = String::from("\"");
    for character in text.chars() {
        match character {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            control if u32::from(control) < 0x20 || u32::from(control) == 0x7f => {
                let _ = write!(quoted, "\\x{:02x}", u32::from(control));
            }
            other => quoted.push(other),
        }
    }
    quoted.push('"');
    quoted
}

/// The number for `resourceFieldRef`, in units of its divisor, rounded up. A volume names the container in the reference.
pub fn resource(pod: &Object, own: Option<&Object>, reference: &Object, facts: &Facts) -> Result<String, String> {
    let name = reference.text("/containerName");
    let named = || {
        let all = pod.items("/spec/containers").iter().chain(pod.items("/spec/initContainers"));
        all.into_iter().find(|container| container["name"] == name)
    };
    let container = if name.is_empty() { own } else { named() };
    let container = container.ok_or_else(|| format!("container {name} not found"))?;
    let path = reference.text("/resource");
    let (list, resource) = path.split_once('.').unwrap_or_default();
    let known = matches!(resource, "cpu" | "memory" | "ephemeral-storage") || resource.starts_with("hugepages-");
    if !known || !matches!(list, "limits" | "requests") {
        return Err(format!("unsupported container resource : {path}"));
    }
    // In thousandths, as CPU is counted; the others in whole units.
    let amount = |list: &str| resources::amount(container, list, resource);
    let value = match list {
        "limits" => {
            let limits = [amount(list), resources::amount(&pod["spec"], list, resource)];
            limits.into_iter().flatten().find(|limit| *limit != 0).or_else(|| facts.allocatable.get(resource))
        }
        _ => amount(list),
    };
    let unit = if resource == "cpu" { 1000 } else { 1 };
    let divisor = match reference.text("/divisor") {
        "" | "0" => unit,
        text => resources::parse(resource, text).filter(|divisor| *divisor > 0).unwrap_or(unit),
    };
    let value = value.unwrap_or(0);
    Ok((value / divisor + i64::from(value % divisor > 0)).to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn texts_and_numbers() {
        let pod = json!({"metadata": {"labels": {"b": "x\"y\n", "a": "1"}}});
        let facts = Facts { allocatable: Amounts { cpu: 2000, memory: 8 << 30, storage: 0 }, ..Facts::default() };
        assert_eq!(field(&pod, "metadata.labels", &facts).unwrap(), "a=\"1\"\nb=\"x\\\"y\\n\"");
        assert!(field(&pod, "spec.containers", &facts).is_err());

        let container = json!({"resources": {"limits": {"cpu": "1500m"}, "requests": {"memory": "100Mi"}}});
        let number = |path: &str, divisor: &str| {
            let reference = json!({"resource": path, "divisor": divisor});
            resource(&pod, Some(&container), &reference, &facts).unwrap()
        };
        assert_eq!(number("limits.cpu", "0"), "2");
        assert_eq!(number("limits.cpu", "1m"), "1500");
        assert_eq!(number("requests.memory", "1Mi"), "100");
        assert_eq!(number("limits.memory", "1Gi"), "8");

        let pod = json!({"spec": {"resources": {"limits": {"memory": "2Gi"}}}});
        let reference = json!({"resource": "limits.memory", "divisor": "1Gi"});
        assert_eq!(resource(&pod, Some(&container), &reference, &facts).unwrap(), "2");
    }
}
