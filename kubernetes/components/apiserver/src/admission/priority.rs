//! The Priority plugin: resolves a pod's `priorityClassName` to a priority and a preemption policy, and a PodGroup's to
//! a priority.

use std::sync::Arc;

use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::cluster::Cluster;
use crate::api::{Attributes, Operation, Status};

/// The `globalDefault` PriorityClass. If there are several, the one with the lowest value wins.
async fn default_class(cluster: &Cluster) -> Option<Arc<Object>> {
    let classes = cluster.priority_classes.list("").await;
    let defaults = classes.into_iter().filter(|class| class.flag("/globalDefault"));
    defaults.min_by_key(|class| class.int("/value"))
}

/// The class that the object names, or else the default one.
async fn class_of(cluster: &Cluster, attributes: &Attributes) -> Result<Option<Arc<Object>>, Status> {
    match attributes.object.text("/spec/priorityClassName") {
        "" => Ok(default_class(cluster).await),
        name => {
            let missing = || attributes.forbidden(&format!("no PriorityClass with name {name} was found"));
            cluster.priority_class(name).await?.ok_or_else(missing).map(Some)
        }
    }
}

async fn resolve_for_group(cluster: &Cluster, attributes: &mut Attributes) -> Result<(), Status> {
    let class = class_of(cluster, attributes).await?;
    let value = class.as_ref().and_then(|class| class.int("/value")).unwrap_or(0);
    if let Some(given) = attributes.object.int("/spec/priority").filter(|given| *given != value) {
        return Err(attributes.forbidden(&format!(
            "priority set in the pod group ({given}) must match the priority computed ({value}) based on the priority \
             class set in the spec"
        )));
    }
    let spec = &mut attributes.object["spec"];
    if let Some(class) = class {
        spec["priorityClassName"] = class.name().into();
    }
    spec["priority"] = value.into();
    Ok(())
}

pub async fn mutate(cluster: &Cluster, attributes: &mut Attributes) -> Result<(), Status> {
    // In `v1alpha2`, the priority of a PodGroup has always been stored as it was given.
    if attributes.is("scheduling.k8s.io", "podgroups") && attributes.is_create() && attributes.version != "v1alpha2" {
        return resolve_for_group(cluster, attributes).await;
    }
    if !attributes.is_pod() {
        return Ok(());
    }
    if attributes.operation == Operation::Update {
        for field in ["priority", "preemptionPolicy"] {
            let old = attributes.old()["spec"][field].clone();
            if attributes.object["spec"][field].is_null() && !old.is_null() {
                attributes.object["spec"][field] = old;
            }
        }
        return Ok(());
    }
    if attributes.operation != Operation::Create {
        return Ok(());
    }
    let class = class_of(cluster, attributes).await?;
    let spec = &attributes.object["spec"];
    let value = class.as_ref().and_then(|class| class.int("/value")).unwrap_or(0);
    if let Some(given) = spec["priority"].as_i64().filter(|given| *given != value) {
        return Err(attributes.forbidden(&format!(
            "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller \
             computed {value} from the given PriorityClass name"
        )));
    }
    let policy = match &class {
        Some(class) => class["preemptionPolicy"].clone(),
        None => json!("PreemptLowerPriority"),
    };
    let given = &spec["preemptionPolicy"];
    if let (Some(given), Some(policy)) = (given.as_str(), policy.as_str())
        && given != policy
    {
        return Err(attributes.forbidden(&format!(
            "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; priority admission \
             controller computed {policy} from the given PriorityClass name"
        )));
    }
    let spec = &mut attributes.object["spec"];
    if let Some(class) = class {
        spec["priorityClassName"] = class.name().into();
    }
    spec["priority"] = value.into();
    if policy != Value::Null {
        spec["preemptionPolicy"] = policy;
    }
    Ok(())
}

/// Rejects a second `globalDefault` PriorityClass.
pub async fn validate(cluster: &Cluster, attributes: &Attributes) -> Result<(), Status> {
    let is_written = attributes.is_create() || attributes.is_update();
    if !attributes.is("scheduling.k8s.io", "priorityclasses") || !is_written {
        return Ok(());
    }
    let object = &attributes.object;
    if !object.flag("/globalDefault") {
        return Ok(());
    }
    match default_class(cluster).await {
        Some(class) if attributes.is_create() || class.name() != object.name() => {
            let name = class.name();
            let why = format!("PriorityClass {name} is already marked as default. Only one default can exist");
            Err(attributes.forbidden(&why))
        }
        _ => Ok(()),
    }
}
