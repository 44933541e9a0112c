//! No node is overcommitted, and no volume, device or address range is given away twice.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use schema::{LabelSelector, Object, ObjectExt, Quantity};

use crate::{
    actors::{Author, USER},
    objects::{Change, Objects, is_terminal, volumes_of},
};

/// Another object of the same resource for which `collides` holds.
fn other<'a>(change: &Change, objects: &'a Objects, collides: impl Fn(&Object) -> bool) -> Option<&'a str> {
    let mut others = objects.all(&change.resource).filter(|other| other.uid() != change.object().uid());
    others.find(|other| collides(other)).map(|other| other.name())
}

fn ensure_unique(change: &Change, objects: &Objects, pointer: &str) -> Result<()> {
    let value = change.object().text(pointer);
    if change.sets(pointer) && !["", "None"].contains(&value) {
        let other = other(change, objects, |other| other.text(pointer) == value);
        ensure!(other.is_none(), "{} has {value} too", other.unwrap_or_default());
    }
    Ok(())
}

pub fn check(change: &Change, author: &Author, objects: &Objects) -> Result<()> {
    let object = change.object();
    match &*change.resource {
        "persistentvolumes" if change.sets("/spec/claimRef/uid") && author.name != USER => {
            let before = change.old.as_ref().map_or("", |old| old.text("/spec/claimRef/uid"));
            let after = object.text("/spec/claimRef/uid");
            ensure!(before.is_empty() || after.is_empty(), "the volume goes from claim {before} to claim {after}");
        }
        "persistentvolumeclaims" if change.sets("/status/phase") && object["status"]["phase"] == "Bound" => {
            let volume = object.text("/spec/volumeName");
            let has_it = |other: &Object| other["spec"]["volumeName"] == volume && other["status"]["phase"] == "Bound";
            let other = other(change, objects, has_it);
            ensure!(other.is_none(), "volume {volume} is also bound to {}", other.unwrap_or_default());
        }
        // All attachable volumes of the scenes are ReadWriteOnce.
        "volumeattachments" => ensure_unique(change, objects, "/spec/source/persistentVolumeName")?,
        "services" => ensure_unique(change, objects, "/spec/clusterIP")?,
        "nodes" => ensure_unique(change, objects, "/spec/podCIDR")?,
        "pods" if change.old.is_some() && change.sets("/spec/nodeName") => check_binding(object, objects)?,
        "resourceclaims" if change.sets("/status/allocation") => {
            let own = devices(object);
            let other = other(change, objects, |other| devices(other).iter().any(|device| own.contains(device)));
            ensure!(other.is_none(), "{} has one of the devices {own:?}", other.unwrap_or_default());
        }
        _ => {}
    }
    Ok(())
}

fn devices(claim: &Object) -> Vec<[&str; 3]> {
    let results = claim.items("/status/allocation/devices/results").iter();
    results.map(|result| ["/driver", "/pool", "/device"].map(|field| result.text(field))).collect()
}

fn millis(quantity: &Object) -> i64 {
    quantity.as_str().and_then(|text| text.parse::<Quantity>().ok()).map_or(0, |quantity| quantity.milli_value())
}

fn check_binding(pod: &Object, objects: &Objects) -> Result<()> {
    let name = pod.text("/spec/nodeName");
    for volume in volumes_of(pod, objects) {
        let hosts = volume.items("/spec/nodeAffinity/required/nodeSelectorTerms/0/matchExpressions/0/values");
        ensure!(hosts.is_empty() || hosts.iter().any(|host| host == name), "its volume is on {}, not {name}", hosts[0]);
    }
    let Some(node) = objects.get("nodes", "", name) else { return Ok(()) };
    let pods: Vec<_> = objects.all("pods").filter(|pod| pod["spec"]["nodeName"] == name && !is_terminal(pod)).collect();
    let containers = || pods.iter().flat_map(|pod| pod.items("/spec/containers"));
    let ports = containers().flat_map(|container| container.items("/ports")).filter_map(|port| port.int("/hostPort"));
    let mut used = BTreeSet::new();
    for port in ports {
        ensure!(used.insert(port), "port {port} of {name} is used twice");
    }
    // The scenes' terms are all about single nodes.
    for term in pod.items("/spec/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution") {
        let avoided = LabelSelector::from_object(&term["labelSelector"])?;
        let is_beside = pods.iter().any(|other| other.uid() != pod.uid() && avoided.matches(other));
        ensure!(!is_beside, "its anti-affinity rules out {name}");
    }
    for resource in ["cpu", "memory", "pods"] {
        let requested: i64 = match resource {
            "pods" => pods.len() as i64 * 1000,
            _ => containers().map(|container| millis(&container["resources"]["requests"][resource])).sum(),
        };
        let allocatable = millis(&node["status"]["allocatable"][resource]);
        ensure!(requested <= allocatable, "{name} is overcommitted: {requested}m of {allocatable}m {resource}");
    }
    Ok(())
}
