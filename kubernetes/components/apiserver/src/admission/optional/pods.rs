//! The AlwaysPullImages, ExtendedResourceToleration and LimitPodHardAntiAffinityTopology plugins.

use std::collections::BTreeSet;

use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use crate::api::{Attributes, Status};

fn containers(pod: &Object) -> impl Iterator<Item = &Value> {
    let lists = ["/spec/initContainers", "/spec/containers", "/spec/ephemeralContainers"];
    lists.into_iter().flat_map(|list| pod.items(list))
}

fn is_update_without_new_images(attributes: &Attributes) -> bool {
    let images = |pod: &Object| -> BTreeSet<String> {
        containers(pod).map(|container| container.text("/image").to_owned()).collect()
    };
    attributes.is_update() && images(&attributes.object).is_subset(&images(attributes.old()))
}

/// Sets the pull policy to `Always`, so that a pod cannot use a cached image without credentials for it.
pub fn pull_always(attributes: &mut Attributes) {
    if is_update_without_new_images(attributes) {
        return;
    }
    let spec = &mut attributes.object["spec"];
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for container in spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            container["imagePullPolicy"] = "Always".into();
        }
    }
    for volume in spec.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(image) = volume.get_mut("image") {
            image["pullPolicy"] = "Always".into();
        }
    }
}

/// Refuses a pull policy that a webhook or a policy has set after [`pull_always`].
pub fn check_pull_policies(attributes: &Attributes) -> Result<(), Status> {
    if is_update_without_new_images(attributes) {
        return Ok(());
    }
    for list in ["initContainers", "containers", "ephemeralContainers", "volumes"] {
        for (index, item) in attributes.object["spec"][list].as_array().into_iter().flatten().enumerate() {
            let (field, policy) = match list {
                "volumes" if item["image"].is_null() => continue,
                "volumes" => ("image.pullPolicy", item.text("/image/pullPolicy")),
                _ => ("imagePullPolicy", item.text("/imagePullPolicy")),
            };
            if policy != "Always" {
                return Err(attributes.forbidden(&format!(
                    "spec.{list}[{index}].{field}: Unsupported value: {policy:?}: supported values: \"Always\""
                )));
            }
        }
    }
    Ok(())
}

/// Adds a toleration for each extended resource that the pod requests, so that it can run on dedicated nodes.
pub fn tolerate_resources(attributes: &mut Attributes) {
    let pod = &attributes.object;
    let containers = pod.items("/spec/containers").iter().chain(pod.items("/spec/initContainers"));
    let requests = containers.filter_map(|container| container["resources"]["requests"].as_object()).flatten();
    let is_extended =
        |name: &String| name.contains('/') && !name.contains("kubernetes.io/") && !name.starts_with("requests.");
    let names: BTreeSet<String> = requests.map(|(name, _)| name.clone()).filter(is_extended).collect();
    for name in names {
        let toleration = json!({"key": name, "operator": "Exists", "effect": "NoSchedule"});
        let spec = &mut attributes.object["spec"];
        match spec.get_mut("tolerations").and_then(Value::as_array_mut) {
            Some(known) if known.contains(&toleration) => {}
            Some(known) => known.push(toleration),
            None => spec["tolerations"] = json!([toleration]),
        }
    }
}

/// Allows required pod anti-affinity only by hostname, so that a pod cannot block a whole zone.
pub fn check_affinity(attributes: &Attributes) -> Result<(), Status> {
    const HOST: &str = "kubernetes.io/hostname";
    let place = "/spec/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution";
    let mut keys = attributes.object.items(place).iter().map(|term| term.text("/topologyKey"));
    match keys.find(|key| *key != HOST) {
        None => Ok(()),
        Some(key) => Err(attributes.forbidden(&format!(
            "affinity.PodAntiAffinity.RequiredDuringScheduling has TopologyKey {key} but only key {HOST} is allowed"
        ))),
    }
}
