//! The objects that a cluster has in addition to the API server's own. Missing ones are created at each start, and the
//! rules of roles and the subjects of bindings are brought up to date.

pub mod old_nodes;

use std::net::IpAddr;

use api_client::{
    Client, DeleteOptions, Error,
    resource::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES, Resource, SERVICES, STORAGE_CLASSES},
};
use schema::{Object, ObjectExt as _};
use serde_json::{Value, json};

use crate::{cluster_info, kubeconfig::ADMIN_GROUP};

/// The user of the cluster DNS and of network policy enforcement.
pub const NETWORK_USER: &str = "rudder:network";

/// The user that reads resource usage for `metrics.k8s.io`.
pub const METRICS_USER: &str = "rudder:metrics";
/// The API server as a client of kubelets.
pub const KUBELET_CLIENT_USER: &str = "kube-apiserver-kubelet-client";

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
/// The group of join tokens, under kubeadm's name.
pub const BOOTSTRAP_GROUP: &str = "system:bootstrappers:kubeadm:default-node-token";

fn binding(name: &str, role: &str, kind: &str, subject: &str) -> (Resource, Object) {
    let binding = json!({
        "apiVersion": format!("{RBAC_GROUP}/v1"), "kind": "ClusterRoleBinding", "metadata": {"name": name},
        "roleRef": {"apiGroup": RBAC_GROUP, "kind": "ClusterRole", "name": role},
        "subjects": [{"apiGroup": RBAC_GROUP, "kind": kind, "name": subject}],
    });
    (CLUSTER_ROLE_BINDINGS, binding)
}

fn role(name: &str, rules: &[Value]) -> (Resource, Object) {
    let role = json!({"apiVersion": format!("{RBAC_GROUP}/v1"), "kind": "ClusterRole", "metadata": {"name": name}, "rules": rules});
    (CLUSTER_ROLES, role)
}

fn rule(verbs: &[&str], group: &str, resources: &[&str]) -> Value {
    json!({"apiGroups": [group], "resources": resources, "verbs": verbs})
}

fn all(dns: IpAddr) -> Vec<(Resource, Object)> {
    let network = [
        rule(&["list", "watch"], "", &["namespaces", "nodes", "services"]),
        rule(&["list", "watch"], "rudder.io", &["podnetworks"]),
        rule(&["list", "watch"], "discovery.k8s.io", &["endpointslices"]),
        rule(&["list", "watch"], "networking.k8s.io", &["networkpolicies"]),
    ];
    let mut all = vec![
        role(NETWORK_USER, &network),
        binding(NETWORK_USER, NETWORK_USER, "User", NETWORK_USER),
        role(METRICS_USER, &[rule(&["list"], "", &["nodes", "pods"]), rule(&["get"], "", &["nodes/proxy"])]),
        binding(METRICS_USER, METRICS_USER, "User", METRICS_USER),
        binding("rudder:apiserver-kubelet-client", "system:kubelet-api-admin", "User", KUBELET_CLIENT_USER),
        (STORAGE_CLASSES, controllers::local_path_class()),
        (SERVICES, network::dns::dns_service(&network::dns::Options::new(dns))),
    ];
    all.extend(for_workers());
    all
}

/// The permissions of join tokens and workers, under kubeadm's names where it has them.
fn for_workers() -> Vec<(Resource, Object)> {
    let requests = "system:certificates.k8s.io:certificatesigningrequests";
    let meta = |name: &str| json!({"namespace": cluster_info::NAMESPACE, "name": name});
    let reader = "kubeadm:bootstrap-signer-clusterinfo";
    let info_reader = json!({
        "apiVersion": format!("{RBAC_GROUP}/v1"), "kind": "Role", "metadata": meta(reader),
        "rules": [{"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [cluster_info::NAME], "verbs": ["get"]}],
    });
    let everybody = json!({
        "apiVersion": format!("{RBAC_GROUP}/v1"), "kind": "RoleBinding", "metadata": meta(reader),
        "roleRef": {"apiGroup": RBAC_GROUP, "kind": "Role", "name": reader},
        "subjects": [
            {"apiGroup": RBAC_GROUP, "kind": "User", "name": "system:anonymous"},
            {"apiGroup": RBAC_GROUP, "kind": "Group", "name": "system:authenticated"},
        ],
    });
    vec![
        (ROLES, info_reader),
        (ROLE_BINDINGS, everybody),
        binding(
            "rudder:kubelet-serving-approver",
            "system:certificates.k8s.io:kubelet-serving-approver",
            "User",
            "system:serviceaccount:kube-system:certificate-controller",
        ),
        // A machine that joins checks whether its name is taken.
        role("kubeadm:get-nodes", &[rule(&["get"], "", &["nodes"])]),
        binding("kubeadm:get-nodes", "kubeadm:get-nodes", "Group", BOOTSTRAP_GROUP),
        binding("kubeadm:kubelet-bootstrap", "system:node-bootstrapper", "Group", BOOTSTRAP_GROUP),
        binding("kubeadm:node-autoapprove-bootstrap", &format!("{requests}:nodeclient"), "Group", BOOTSTRAP_GROUP),
        binding(
            "kubeadm:node-autoapprove-certificate-rotation",
            &format!("{requests}:selfnodeclient"),
            "Group",
            "system:nodes",
        ),
        // On a worker, all components use the node's identity.
        binding("rudder:nodes-network", NETWORK_USER, "Group", "system:nodes"),
        binding("rudder:nodes-proxy", "system:node-proxier", "Group", "system:nodes"),
    ]
}

/// Grants the group of `admin.conf` its permissions.
pub async fn reconcile_admins(client: &Client) -> Result<(), Error> {
    let (resource, object) = binding(ADMIN_GROUP, "cluster-admin", "Group", ADMIN_GROUP);
    reconcile(client, &resource, &object).await
}

/// Reconciles all other objects. One that is refused does not hold up the rest; the first error is returned.
pub async fn reconcile_all(client: &Client, dns: IpAddr) -> Result<(), Error> {
    let mut result = Ok(());
    for (resource, object) in all(dns) {
        result = result.and(reconcile(client, &resource, &object).await);
    }
    result
}

async fn reconcile(client: &Client, resource: &Resource, wanted: &Object) -> Result<(), Error> {
    match client.get(resource, wanted.namespace(), wanted.name()).await {
        Err(error) if error.is_not_found() => {
            client.create(resource, wanted).await?;
            tracing::info!(kind = %resource.kind, name = wanted.name(), "created");
        }
        found => {
            let found = found?;
            if found.annotation("rbac.authorization.kubernetes.io/autoupdate") == Some("false") {
                return Ok(());
            }
            if found["roleRef"] != wanted["roleRef"] {
                // The field is immutable.
                client.delete(resource, wanted.namespace(), wanted.name(), &DeleteOptions::default()).await?;
                client.create(resource, wanted).await?;
            } else if let Some(updated) = updated(&found, wanted) {
                client.update(resource, &updated).await?;
                tracing::info!(kind = %resource.kind, name = wanted.name(), "updated");
            }
        }
    }
    Ok(())
}

/// A role with the wanted rules, or a binding with the wanted subjects added. None if nothing changes.
fn updated(found: &Object, wanted: &Object) -> Option<Object> {
    let mut updated = found.clone();
    let subjects = found.items("/subjects");
    if found["rules"] != wanted["rules"] {
        updated["rules"] = wanted["rules"].clone();
    } else {
        let missing: Vec<&Value> =
            wanted.items("/subjects").iter().filter(|subject| !subjects.contains(subject)).collect();
        missing.first()?;
        updated["subjects"] = subjects.iter().chain(missing).cloned().collect();
    }
    Some(updated)
}
