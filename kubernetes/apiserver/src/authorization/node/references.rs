//! The Node authorizer's graph: for each object, the nodes that run a pod which references it.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use schema::{Object, ObjectExt};

use crate::{api::pod_references, loopback::informer::Indexer};

/// The kind of object that a pod references.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    Secret,
    ConfigMap,
    Claim,
    ResourceClaim,
    ServiceAccount,
}

/// For each node, the number of its pods that reference the object.
type Nodes = BTreeMap<Arc<str>, u32>;

/// A scheduled pod and the objects that it references.
struct Pod {
    node: Arc<str>,
    names: Vec<(Kind, String)>,
}

/// The references of all scheduled pods.
#[derive(Default)]
pub struct References {
    pods: HashMap<String, HashMap<String, Pod>>,
    /// Indexed by kind, namespace and name.
    nodes: HashMap<Kind, HashMap<String, HashMap<String, Nodes>>>,
}

fn names(pod: &Object) -> Vec<(Kind, String)> {
    let mut names: Vec<(Kind, String)> = Vec::new();
    // A node creates its mirror pods itself, so they must not grant it access.
    if pod.annotation("kubernetes.io/config.mirror").is_some() {
        return names;
    }
    let mut add = |kind: Kind, name: &str| {
        if !name.is_empty() && !names.iter().any(|known| known.0 == kind && known.1 == name) {
            names.push((kind, name.to_owned()));
        }
    };
    add(Kind::ServiceAccount, pod.text("/spec/serviceAccountName"));
    pod_references::secrets(pod).for_each(|name| add(Kind::Secret, name));
    pod_references::config_maps(pod).for_each(|name| add(Kind::ConfigMap, name));
    for volume in pod.items("/spec/volumes") {
        match volume.get("ephemeral") {
            Some(_) => add(Kind::Claim, &format!("{}-{}", pod.name(), volume.text("/name"))),
            None => add(Kind::Claim, volume.text("/persistentVolumeClaim/claimName")),
        }
    }
    pod.items("/spec/resourceClaims")
        .iter()
        .for_each(|claim| add(Kind::ResourceClaim, claim.text("/resourceClaimName")));
    for status in pod.items("/status/resourceClaimStatuses") {
        add(Kind::ResourceClaim, status.text("/resourceClaimName"));
    }
    add(Kind::ResourceClaim, pod.text("/status/extendedResourceClaimStatus/resourceClaimName"));
    names
}

impl Indexer for References {
    const FIELDS: &[&str] = &[
        "/metadata/name",
        "/metadata/namespace",
        "/metadata/annotations",
        "/spec/nodeName",
        "/spec/serviceAccountName",
        "/spec/imagePullSecrets",
        "/spec/volumes",
        "/spec/resourceClaims",
        "/spec/initContainers/env/valueFrom",
        "/spec/initContainers/envFrom",
        "/spec/containers/env/valueFrom",
        "/spec/containers/envFrom",
        "/spec/ephemeralContainers/env/valueFrom",
        "/spec/ephemeralContainers/envFrom",
        "/status/resourceClaimStatuses",
        "/status/extendedResourceClaimStatus",
    ];

    fn insert(&mut self, object: &Arc<Object>) {
        let (namespace, name, node) = (object.namespace(), object.name(), object.text("/spec/nodeName"));
        if node.is_empty() {
            return;
        }
        let names = names(object);
        // Most pod updates change only the status and leave the references as they are.
        let known = self.pods.get(namespace).and_then(|pods| pods.get(name));
        if known.is_some_and(|known| *known.node == *node && known.names == names) {
            return;
        }
        self.remove(namespace, name);
        let node: Arc<str> = node.into();
        for (kind, name) in &names {
            let of_kind = self.nodes.entry(*kind).or_default().entry(namespace.to_owned()).or_default();
            *of_kind.entry(name.clone()).or_default().entry(node.clone()).or_default() += 1;
        }
        self.pods.entry(namespace.to_owned()).or_default().insert(name.to_owned(), Pod { node, names });
    }

    fn remove(&mut self, namespace: &str, name: &str) {
        let Some(pods) = self.pods.get_mut(namespace) else { return };
        let Some(pod) = pods.remove(name) else { return };
        if pods.is_empty() {
            self.pods.remove(namespace);
        }
        for (kind, name) in &pod.names {
            let of_kind = self.nodes.entry(*kind).or_default();
            let Some(objects) = of_kind.get_mut(namespace) else { continue };
            let Some(nodes) = objects.get_mut(name) else { continue };
            if let Some(count) = nodes.get_mut(&pod.node) {
                *count -= 1;
                if *count == 0 {
                    nodes.remove(&pod.node);
                }
            }
            if nodes.is_empty() {
                objects.remove(name);
            }
            if objects.is_empty() {
                of_kind.remove(namespace);
            }
        }
    }
}

impl References {
    pub fn has(&self, node: &str, kind: Kind, namespace: &str, name: &str) -> bool {
        let objects = self.nodes.get(&kind).and_then(|of_kind| of_kind.get(namespace));
        objects.and_then(|objects| objects.get(name)).is_some_and(|nodes| nodes.contains_key(node))
    }

    pub fn has_pod(&self, node: &str, namespace: &str, name: &str) -> bool {
        self.pods.get(namespace).and_then(|pods| pods.get(name)).is_some_and(|pod| *pod.node == *node)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_object_stays_referenced_until_the_last_pod_is_removed() {
        let pod = |name: &str, node: &str| {
            Arc::new(json!({"metadata": {"namespace": "a", "name": name}, "spec": {"nodeName": node,
                "serviceAccountName": "default", "volumes": [{"name": "s", "secret": {"secretName": "key"}},
                {"name": "scratch", "ephemeral": {}}]}}))
        };
        let mut references = References::default();
        references.insert(&pod("one", "n1"));
        references.insert(&pod("two", "n1"));
        references.insert(&pod("two", "n1"));
        assert!(references.has("n1", Kind::Secret, "a", "key") && !references.has("n2", Kind::Secret, "a", "key"));
        assert!(references.has("n1", Kind::Claim, "a", "one-scratch") && references.has_pod("n1", "a", "one"));
        references.remove("a", "one");
        assert!(references.has("n1", Kind::Secret, "a", "key"));
        references.remove("a", "two");
        assert!(references.pods.is_empty() && references.nodes.values().all(HashMap::is_empty));
    }
}
