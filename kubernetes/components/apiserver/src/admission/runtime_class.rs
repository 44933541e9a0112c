//! The RuntimeClass plugin: applies the class's pod overhead, node selector and tolerations.

use std::sync::Arc;

use schema::{Object, ObjectExt, quota::amounts};
use serde_json::{Value, json};

use super::{cluster::Cluster, tolerations::merge};
use crate::api::{Attributes, Status};

const MISMATCH: &str = "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead";

async fn class(cluster: &Cluster, attributes: &Attributes) -> Result<Option<Arc<Object>>, Status> {
    let name = attributes.object.text("/spec/runtimeClassName");
    if name.is_empty() {
        return Ok(None);
    }
    let found = cluster.runtime_class(name).await?;
    let missing = || attributes.forbidden(&format!("pod rejected: RuntimeClass {name:?} not found"));
    found.map(Some).ok_or_else(missing)
}

fn is_same(one: &Value, other: &Value) -> bool {
    amounts::parse(one.as_object()) == amounts::parse(other.as_object())
}

pub async fn mutate(cluster: &Cluster, attributes: &mut Attributes) -> Result<(), Status> {
    if !attributes.is_pod() || !attributes.is_create() {
        return Ok(());
    }
    let Some(class) = class(cluster, attributes).await? else { return Ok(()) };
    let overhead = &class["overhead"]["podFixed"];
    if class["overhead"].is_object() {
        let own = &attributes.object["spec"]["overhead"];
        if own.as_object().is_some_and(|own| !own.is_empty()) && !is_same(own, overhead) {
            return Err(attributes.forbidden(MISMATCH));
        }
        if overhead.is_object() {
            attributes.object["spec"]["overhead"] = overhead.clone();
        }
    }
    for (key, value) in class["scheduling"]["nodeSelector"].as_object().into_iter().flatten() {
        let own = &attributes.object["spec"]["nodeSelector"][key];
        if !own.is_null() && own != value {
            let value = value.as_str().unwrap_or("");
            let own = own.as_str().unwrap_or("");
            return Err(attributes.forbidden(&format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}; pod.spec.nodeSelector[{key}] = {own}"
            )));
        }
        if !attributes.object["spec"]["nodeSelector"].is_object() {
            attributes.object["spec"]["nodeSelector"] = json!({});
        }
        attributes.object["spec"]["nodeSelector"][key] = value.clone();
    }
    if class["scheduling"].is_object() {
        let all: Vec<Value> = attributes.object.items("/spec/tolerations").to_vec();
        let merged = merge(&[all.as_slice(), class.items("/scheduling/tolerations")].concat());
        if !merged.is_empty() {
            attributes.object["spec"]["tolerations"] = merged.into();
        }
    }
    Ok(())
}

pub async fn validate(cluster: &Cluster, attributes: &Attributes) -> Result<(), Status> {
    if !attributes.is_pod() || !attributes.is_create() {
        return Ok(());
    }
    let class = class(cluster, attributes).await?;
    let own = &attributes.object["spec"]["overhead"];
    match class.filter(|class| class["overhead"].is_object()) {
        Some(class) if !is_same(&class["overhead"]["podFixed"], own) => Err(attributes.forbidden(MISMATCH)),
        None if own.is_object() => {
            let why = "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";
            Err(attributes.forbidden(why))
        }
        _ => Ok(()),
    }
}
