//! Features that a pod needs and a node declares in `status.declaredFeatures` (`plugins/nodedeclaredfeatures`).

use schema::{Object, ObjectExt};

/// Empty for an ordinary pod, which so fits a node that declares nothing.
pub fn needed(pod: &Object) -> Vec<&'static str> {
    let containers = pod.items("/spec/containers").iter().chain(pod.items("/spec/initContainers"));
    let mut rules = containers.flat_map(|container| container.items("/restartPolicyRules"));
    let features = [
        ("RestartAllContainersOnContainerExits", rules.any(|rule| rule["action"] == "RestartAllContainers")),
        ("UserNamespacesHostNetworkSupport", pod.flag("/spec/hostNetwork") && pod["spec"]["hostUsers"] == false),
    ];
    features.into_iter().filter_map(|(name, is_needed)| is_needed.then_some(name)).collect()
}

pub fn are_declared(features: &[&str], node: &Object) -> bool {
    features.iter().all(|name| node.items("/status/declaredFeatures").iter().any(|declared| declared == name))
}
