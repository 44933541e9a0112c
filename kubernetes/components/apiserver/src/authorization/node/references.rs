//! The Node authorizer's graph: for each node, the objects that its pods reference.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use api_types::{Json, Str, core};
use schema::{Object, ObjectExt};
use tracing::warn;

use crate::{api::pod_references, loopback::informer::Indexer};

/// The kind of object that a pod references.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    Secret,
    ConfigMap,
    Claim,
    ResourceClaim,
    ServiceAccount,
}

/// The objects that one pod references. The pods of a workload usually share it.
#[derive(PartialEq, Eq, Hash)]
struct Names {
    namespace: Box<str>,
    objects: Box<[(Kind, String)]>,
}

/// A scheduled pod.
struct Pod {
    node: Arc<str>,
    names: Arc<Names>,
}

/// The references of all scheduled pods. A lookup reads only those of one node.
#[derive(Default)]
pub struct References {
    /// Indexed by namespace and name.
    pods: HashMap<Box<str>, HashMap<Box<str>, Pod>>,
    /// The references of each node's pods, with the number of pods that have them.
    nodes: HashMap<Arc<str>, HashMap<Arc<Names>, u32>>,
    interned: HashSet<Arc<Names>>,
}

/// The references, sorted.
fn names(pod: &core::Pod) -> Vec<(Kind, String)> {
    let core::Pod { metadata, spec, status, .. } = pod;
    // A node creates its mirror pods itself, so they must not grant it access.
    if metadata.annotations.contains_key("kubernetes.io/config.mirror") {
        return Vec::new();
    }
    let mut names: Vec<(Kind, String)> = Vec::new();
    let mut add = |kind: Kind, name: &str| names.extend((!name.is_empty()).then(|| (kind, name.to_owned())));
    add(Kind::ServiceAccount, &spec.service_account_name);
    pod_references::secrets(spec).for_each(|name| add(Kind::Secret, name));
    pod_references::config_maps(spec).for_each(|name| add(Kind::ConfigMap, name));
    for claim in spec.volumes.iter().filter_map(|volume| pod_references::claim(&metadata.name, volume)) {
        add(Kind::Claim, &claim);
    }
    let generated: HashMap<&str, &Option<Str>> =
        status.resource_claim_statuses.iter().map(|claim| (&*claim.name, &claim.resource_claim_name)).collect();
    for claim in &spec.resource_claims {
        let name = match &claim.resource_claim_name {
            None => generated.get(&*claim.name).and_then(|name| name.as_ref()),
            name => name.as_ref(),
        };
        add(Kind::ResourceClaim, name.map_or("", Str::as_str));
    }
    if let Some(extended) = &status.extended_resource_claim_status {
        add(Kind::ResourceClaim, &extended.resource_claim_name);
    }
    names.sort_unstable();
    names.dedup();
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
        let namespace = object.namespace();
        let name = object.name();
        let pod = core::Pod::from_json(object).unwrap_or_else(|error| {
            warn!(namespace, name, %error, "a pod cannot be decoded, so its node may read nothing that it references");
            core::Pod::default()
        });
        let Some(node) = pod.spec.node_name.non_empty() else { return self.remove(namespace, name) };
        let names = Names { namespace: namespace.into(), objects: names(&pod).into() };
        // Most pod updates change only the status and leave the references as they are.
        if self.pod(namespace, name).is_some_and(|known| *known.node == *node && *known.names == names) {
            return;
        }
        self.remove(namespace, name);
        let names = self.interned.get(&names).cloned().unwrap_or_else(|| Arc::new(names));
        self.interned.insert(names.clone());
        let node = self.nodes.get_key_value(node).map_or_else(|| node.into(), |(known, _)| known.clone());
        *self.nodes.entry(node.clone()).or_default().entry(names.clone()).or_default() += 1;
        self.pods.entry(namespace.into()).or_default().insert(name.into(), Pod { node, names });
    }

    fn remove(&mut self, namespace: &str, name: &str) {
        let Some(pods) = self.pods.get_mut(namespace) else { return };
        let Some(Pod { node, names }) = pods.remove(name) else { return };
        if pods.is_empty() {
            self.pods.remove(namespace);
        }
        let of_node = self.nodes.get_mut(&node).expect("a known pod's node is known");
        let count = of_node.get_mut(&names).expect("a known pod's references are counted");
        *count -= 1;
        if *count == 0 {
            of_node.remove(&names);
        }
        if of_node.is_empty() {
            self.nodes.remove(&node);
        }
        // The two remaining owners are this function and the set.
        if Arc::strong_count(&names) == 2 {
            self.interned.remove(&names);
        }
    }
}

impl References {
    fn pod(&self, namespace: &str, name: &str) -> Option<&Pod> {
        self.pods.get(namespace)?.get(name)
    }

    /// The namespace and name of each object of this kind that the node's pods reference, possibly repeated.
    pub fn of_kind(&self, node: &str, kind: Kind) -> impl Iterator<Item = (&str, &str)> {
        self.nodes.get(node).into_iter().flat_map(HashMap::keys).flat_map(move |names| {
            let objects = names.objects.iter().filter(move |(known, _)| *known == kind);
            objects.map(move |(_, name)| (&*names.namespace, name.as_str()))
        })
    }

    pub fn has(&self, node: &str, kind: Kind, namespace: &str, name: &str) -> bool {
        let mut of_pods = self.nodes.get(node).into_iter().flat_map(HashMap::keys);
        of_pods.any(|names| {
            *names.namespace == *namespace
                && names.objects.binary_search_by(|known| (known.0, known.1.as_str()).cmp(&(kind, name))).is_ok()
        })
    }

    pub fn has_pod(&self, node: &str, namespace: &str, name: &str) -> bool {
        self.pod(namespace, name).is_some_and(|pod| *pod.node == *node)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_claims_of_a_decodable_spec_are_referenced() {
        let mut pod = json!({"metadata": {"namespace": "a", "name": "p"},
            "spec": {"nodeName": "n", "resourceClaims": [
                {"name": "made", "resourceClaimTemplateName": "t"}, {"name": "given", "resourceClaimName": "shared"}]},
            "status": {"resourceClaimStatuses": [
                {"name": "made", "resourceClaimName": "p-made"}, {"name": "given", "resourceClaimName": "other"}]}});
        let mut references = References::default();
        references.insert(&Arc::new(pod.clone()));
        let has = ["p-made", "shared", "other"].map(|name| references.has("n", Kind::ResourceClaim, "a", name));
        assert_eq!(has, [true, true, false]);
        pod["spec"]["volumes"] = 1.into();
        references.insert(&Arc::new(pod));
        assert!(references.nodes.is_empty());
    }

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
        assert!(references.pods.is_empty() && references.nodes.is_empty() && references.interned.is_empty());
    }
}
