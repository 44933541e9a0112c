//! The API's resources and their paths.

use std::borrow::Cow;

use api_types::BuiltIn;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use schema::Object;

/// One resource of the API. The built-in ones that the cluster's own parts use are constants here; others are made at
/// run time, as from a discovery document.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Resource {
    /// Empty for the core group.
    pub group: Cow<'static, str>,
    pub version: Cow<'static, str>,
    pub plural: Cow<'static, str>,
    pub kind: Cow<'static, str>,
    pub namespaced: bool,
}

/// The characters that are escaped in a path segment.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b':');

impl Resource {
    const fn built_in(
        group: &'static str,
        version: &'static str,
        plural: &'static str,
        kind: &'static str,
        namespaced: bool,
    ) -> Self {
        Self {
            group: Cow::Borrowed(group),
            version: Cow::Borrowed(version),
            plural: Cow::Borrowed(plural),
            kind: Cow::Borrowed(kind),
            namespaced,
        }
    }

    /// The resource of a typed kind.
    pub const fn of<K: BuiltIn>() -> Self {
        Self::built_in(K::GROUP, K::VERSION, K::PLURAL, K::KIND, K::NAMESPACED)
    }

    /// The value of `apiVersion`.
    pub fn api_version(&self) -> Cow<'_, str> {
        if self.group.is_empty() {
            Cow::Borrowed(&self.version)
        } else {
            Cow::Owned(format!("{}/{}", self.group, self.version))
        }
    }

    /// The path of the collection, of one namespace if `namespace` is not empty; with `name`, of the object.
    pub fn path(&self, namespace: &str, name: &str) -> String {
        let mut path = if self.group.is_empty() { "/api/".to_owned() } else { format!("/apis/{}/", self.group) };
        path.push_str(&self.version);
        let mut segment = |text: &str| {
            path.push('/');
            path.extend(utf8_percent_encode(text, SEGMENT));
        };
        if self.namespaced && !namespace.is_empty() {
            segment("namespaces");
            segment(namespace);
        }
        segment(&self.plural);
        if !name.is_empty() {
            segment(name);
        }
        path
    }

    /// An owner reference to an object of this resource; `controller` marks the owner that manages the object.
    pub fn owner_reference(&self, owner: &Object, controller: bool) -> Object {
        let mut reference = serde_json::json!({
            "apiVersion": self.api_version(),
            "kind": self.kind,
            "name": owner["metadata"]["name"],
            "uid": owner["metadata"]["uid"],
        });
        if controller {
            reference["controller"] = true.into();
            reference["blockOwnerDeletion"] = true.into();
        }
        reference
    }
}

pub const PODS: Resource = Resource::built_in("", "v1", "pods", "Pod", true);
/// Pods with only the fields that NetworkPolicy needs, to list and watch. Only Rudder's API server has it: where it
/// is missing or forbidden, a cache of it holds whole pods.
pub const POD_NETWORKS: Resource = Resource::built_in("rudder.io", "v1", "podnetworks", "Pod", true);
pub const NODES: Resource = Resource::built_in("", "v1", "nodes", "Node", false);
pub const NAMESPACES: Resource = Resource::built_in("", "v1", "namespaces", "Namespace", false);
pub const SERVICES: Resource = Resource::built_in("", "v1", "services", "Service", true);
pub const ENDPOINTS: Resource = Resource::built_in("", "v1", "endpoints", "Endpoints", true);
pub const CONFIG_MAPS: Resource = Resource::built_in("", "v1", "configmaps", "ConfigMap", true);
pub const SECRETS: Resource = Resource::built_in("", "v1", "secrets", "Secret", true);
pub const SERVICE_ACCOUNTS: Resource = Resource::built_in("", "v1", "serviceaccounts", "ServiceAccount", true);
pub const EVENTS: Resource = Resource::built_in("", "v1", "events", "Event", true);
pub const RESOURCE_QUOTAS: Resource = Resource::built_in("", "v1", "resourcequotas", "ResourceQuota", true);
pub const REPLICATION_CONTROLLERS: Resource =
    Resource::built_in("", "v1", "replicationcontrollers", "ReplicationController", true);
pub const PERSISTENT_VOLUMES: Resource = Resource::built_in("", "v1", "persistentvolumes", "PersistentVolume", false);
pub const PERSISTENT_VOLUME_CLAIMS: Resource =
    Resource::built_in("", "v1", "persistentvolumeclaims", "PersistentVolumeClaim", true);
pub const DEPLOYMENTS: Resource = Resource::built_in("apps", "v1", "deployments", "Deployment", true);
pub const REPLICA_SETS: Resource = Resource::built_in("apps", "v1", "replicasets", "ReplicaSet", true);
pub const STATEFUL_SETS: Resource = Resource::built_in("apps", "v1", "statefulsets", "StatefulSet", true);
pub const DAEMON_SETS: Resource = Resource::built_in("apps", "v1", "daemonsets", "DaemonSet", true);
pub const JOBS: Resource = Resource::built_in("batch", "v1", "jobs", "Job", true);
pub const CRON_JOBS: Resource = Resource::built_in("batch", "v1", "cronjobs", "CronJob", true);
pub const HORIZONTAL_POD_AUTOSCALERS: Resource =
    Resource::built_in("autoscaling", "v2", "horizontalpodautoscalers", "HorizontalPodAutoscaler", true);
pub const POD_DISRUPTION_BUDGETS: Resource =
    Resource::built_in("policy", "v1", "poddisruptionbudgets", "PodDisruptionBudget", true);
pub const ENDPOINT_SLICES: Resource =
    Resource::built_in("discovery.k8s.io", "v1", "endpointslices", "EndpointSlice", true);
pub const LEASES: Resource = Resource::built_in("coordination.k8s.io", "v1", "leases", "Lease", true);
pub const NETWORK_POLICIES: Resource =
    Resource::built_in("networking.k8s.io", "v1", "networkpolicies", "NetworkPolicy", true);
pub const INGRESSES: Resource = Resource::built_in("networking.k8s.io", "v1", "ingresses", "Ingress", true);
pub const INGRESS_CLASSES: Resource =
    Resource::built_in("networking.k8s.io", "v1", "ingressclasses", "IngressClass", false);
pub const IP_ADDRESSES: Resource = Resource::built_in("networking.k8s.io", "v1", "ipaddresses", "IPAddress", false);
pub const STORAGE_CLASSES: Resource =
    Resource::built_in("storage.k8s.io", "v1", "storageclasses", "StorageClass", false);
pub const ROLES: Resource = Resource::built_in("rbac.authorization.k8s.io", "v1", "roles", "Role", true);
pub const ROLE_BINDINGS: Resource =
    Resource::built_in("rbac.authorization.k8s.io", "v1", "rolebindings", "RoleBinding", true);
pub const CLUSTER_ROLES: Resource =
    Resource::built_in("rbac.authorization.k8s.io", "v1", "clusterroles", "ClusterRole", false);
pub const CLUSTER_ROLE_BINDINGS: Resource =
    Resource::built_in("rbac.authorization.k8s.io", "v1", "clusterrolebindings", "ClusterRoleBinding", false);
pub const CERTIFICATE_SIGNING_REQUESTS: Resource =
    Resource::built_in("certificates.k8s.io", "v1", "certificatesigningrequests", "CertificateSigningRequest", false);
pub const CUSTOM_RESOURCE_DEFINITIONS: Resource =
    Resource::built_in("apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", false);
pub const API_SERVICES: Resource =
    Resource::built_in("apiregistration.k8s.io", "v1", "apiservices", "APIService", false);
pub const TOKEN_REVIEWS: Resource =
    Resource::built_in("authentication.k8s.io", "v1", "tokenreviews", "TokenReview", false);
pub const SUBJECT_ACCESS_REVIEWS: Resource =
    Resource::built_in("authorization.k8s.io", "v1", "subjectaccessreviews", "SubjectAccessReview", false);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths() {
        assert_eq!(PODS.path("default", "web"), "/api/v1/namespaces/default/pods/web");
        assert_eq!(PODS.path("", ""), "/api/v1/pods");
        assert_eq!(NODES.path("ignored", "a"), "/api/v1/nodes/a");
        assert_eq!(DEPLOYMENTS.path("a/b", "?"), "/apis/apps/v1/namespaces/a%2Fb/deployments/%3F");
        assert_eq!(
            CLUSTER_ROLES.path("", "system:node"),
            "/apis/rbac.authorization.k8s.io/v1/clusterroles/system:node"
        );
    }
}
