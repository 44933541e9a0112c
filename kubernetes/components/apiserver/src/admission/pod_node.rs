//! Plugins that read a pod's node: PodTopologyLabels, NodeDeclaredFeatureValidator and PodResizeValidator.

use std::sync::Arc;

use schema::{
    Object, ObjectExt,
    quota::amounts::{Side, of_pod, quantity},
};
use serde_json::json;

use super::cluster::Cluster;
use crate::api::{Attributes, Status};

const TOPOLOGY: [&str; 2] = ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"];

/// Copies the node's topology labels to the pod, so that containers can read them through the downward API.
pub async fn label(cluster: &Cluster, attributes: &mut Attributes) -> Result<(), Status> {
    if !attributes.group.is_empty() || attributes.resource != "pods" || !attributes.is_create() {
        return Ok(());
    }
    let name = match attributes.subresource.as_str() {
        "" => attributes.object.text("/spec/nodeName"),
        "binding" if ["", "Node"].contains(&attributes.object.text("/target/kind")) => {
            attributes.object.text("/target/name")
        }
        _ => "",
    };
    if name.is_empty() {
        return Ok(());
    }
    let node = match cluster.view.get_fields("nodes", "", name, &["/metadata/labels"]).await {
        Err(status) if status.is_not_found() => return Ok(()),
        node => node?,
    };
    for key in TOPOLOGY {
        if let Some(value) = node.label(key) {
            let metadata = &mut attributes.object["metadata"];
            if !metadata["labels"].is_object() {
                metadata["labels"] = json!({});
            }
            metadata["labels"][key] = value.into();
        }
    }
    Ok(())
}

/// The pod's node, if the request resizes a scheduled pod.
async fn node_of_resized_pod(cluster: &Cluster, attributes: &Attributes) -> Result<Option<Arc<Object>>, Status> {
    let is_resize = attributes.group.is_empty() && attributes.resource == "pods" && attributes.subresource == "resize";
    let name = attributes.object.text("/spec/nodeName");
    if !is_resize || name.is_empty() || attributes.object["spec"] == attributes.old()["spec"] {
        return Ok(None);
    }
    let node = cluster.get("", "nodes", "", name).await?;
    node.map(Some).ok_or_else(|| attributes.forbidden(&format!("node {name:?} not found")))
}

/// Rejects a resize that needs a feature missing from the node's `status.declaredFeatures`.
pub async fn check_features(cluster: &Cluster, attributes: &Attributes) -> Result<(), Status> {
    let Some(node) = node_of_resized_pod(cluster, attributes).await? else { return Ok(()) };
    let new = &attributes.object["spec"];
    let old = &attributes.old()["spec"];
    let mut inits = new.items("/initContainers").iter().zip(old.items("/initContainers"));
    let of_init = inits.any(|(new, old)| old["restartPolicy"] != "Always" && new["resources"] != old["resources"]);
    let features = [
        ("InPlacePodLevelResourcesVerticalScaling", new["resources"] != old["resources"]),
        ("InPlacePodVerticalScalingInitContainers", of_init),
    ];
    let needed = features.into_iter().filter_map(|(name, is_needed)| is_needed.then_some(name));
    let declared = node.items("/status/declaredFeatures");
    let missing = needed.filter(|name| declared.iter().all(|one| one != name)).collect::<Vec<&str>>().join(", ");
    if missing.is_empty() {
        return Ok(());
    }
    let name = node.name();
    Err(attributes
        .forbidden(&format!("pod update requires features {missing} which are not available on node {name:?}")))
}

/// Rejects a resize beyond the node's allocatable resources, or on a node that does not run Linux.
pub async fn check_resize(cluster: &Cluster, attributes: &Attributes) -> Result<(), Status> {
    let Some(node) = node_of_resized_pod(cluster, attributes).await? else { return Ok(()) };
    let pod = &attributes.object;
    let name = node.name();
    let system = node.label("kubernetes.io/os").unwrap_or("linux");
    if system != "linux" {
        let why = format!("pod resize is only supported on linux nodes, node {name:?} is {system:?}");
        return Err(attributes.forbidden(&why).cause("UnsupportedPlatform", "", ""));
    }
    let requests = of_pod(pod, Side::Requests, false);
    let mut missing: Vec<String> = Vec::new();
    for (resource, is_milli) in [("cpu", true), ("memory", false)] {
        let requested =
            requests.get(resource).copied().unwrap_or_default() + quantity(&pod["spec"]["overhead"][resource]);
        let allocatable = quantity(&node["status"]["allocatable"][resource]);
        if requested > allocatable {
            let number = |amount: schema::Quantity| if is_milli { amount.milli_value() } else { amount.value() };
            missing.push(format!("{resource}, requested: {}, allocatable: {}", number(requested), number(allocatable)));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let why = format!("node didn't have enough allocatable resources: {}", missing.join("; "));
    Err(attributes.forbidden(&why).cause("NodeCapacity", "", ""))
}
