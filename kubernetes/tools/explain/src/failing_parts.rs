//! What the parts of a node keep retrying. The node lists it in a condition, in lines of the form `PART, PART: MESSAGE`.

use api_types::{ApiObject as _, core::Node};
use schema::{Object, ObjectExt as _};

use crate::{
    Finding, ObjectRef, disk,
    overview::{self, failures},
    reader::Reader,
};

/// The parts that the pods of a node depend on.
const OF_PODS: [&str; 6] = ["container runtime", "dns", "kubelet", "network policies", "pod network", "services"];
/// A Service's clients may be on any node.
const OF_SERVICES: [&str; 1] = ["services"];

/// The failures of a Node, or those that affect a pod, a Service or a claim. `kind` is the object's group and kind.
pub async fn findings(reader: &mut Reader<'_>, kind: (&str, &str), object: &Object) -> Vec<Finding> {
    let has_ended = matches!(object.text("/status/phase"), "Succeeded" | "Failed");
    let is_proxied = !matches!(object.text("/spec/clusterIP"), "" | "None");
    let (node, parts): (Option<&str>, &[&str]) = match kind {
        ("", "Node") => (Some(object.name()), &[]),
        ("", "Pod") if !has_ended => (Some(object.text("/spec/nodeName")), &OF_PODS),
        ("", "Service") if is_proxied => (None, &OF_SERVICES),
        ("", "PersistentVolumeClaim") => (None, &[]),
        _ => return Vec::new(),
    };
    let Some(overview) = overview::read(reader).await else { return Vec::new() };
    let mut findings = Vec::new();
    for failing in overview.troubled.values().filter(|it| node.is_none_or(|name| it.name() == name)) {
        for (names, message) in failures(failing) {
            let fills_disk = kind.1 == "PersistentVolumeClaim"
                && names == disk::PART
                && disk::names_claim(message, object.text("/metadata/namespace"), object.name());
            if kind.1 == "Node" {
                findings.push(finding(failing, names, message));
            } else if fills_disk || names.split(", ").any(|name| parts.contains(&name)) {
                findings.push(finding(failing, names, message).at(ObjectRef::of(&**failing)));
            }
        }
    }
    findings
}

fn finding(node: &Node, parts: &str, message: &str) -> Finding {
    let name = node.name();
    if parts == disk::PART {
        return disk::on_node(name, message);
    }
    let next = format!("Remove that cause; the node keeps trying. `rudder doctor` on {name} may name a fix.");
    Finding::new("NodePartFailing", format!("On the node {name}, this keeps failing: {parts}: {message}"), next)
}
