//! The objects that a cluster has in addition to the API server's own. Missing ones are created at each start, and the
//! rules of roles and the subjects of bindings are brought up to date.

mod rbac;
mod reconcile;

use std::net::IpAddr;

use api_client::{Client, DeleteOptions, Error, Selection};
use api_types::{
    ApiObject as _, BuiltIn, Json as _,
    meta::ObjectMeta,
    rbac::{ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, Subject},
    storage::StorageClass,
};
use cluster_config::cluster_info;
use credentials::{certificates::KUBELET_CLIENT_USER, kubeconfig::ADMIN_GROUP};
use local_volume::image::Kind;

use self::{
    rbac::{cluster_role, cluster_role_binding, group, role_ref, rule, service_account, user},
    reconcile::reconcile,
};

/// Raise this in each release that changes an object below. During a rolling upgrade, it keeps an older server that
/// restarts from changing the object back.
const REVISION: u32 = 3;

/// The user of the cluster DNS and of network policy enforcement. Workers are bound to the ClusterRole of this name.
pub const NETWORK_USER: &str = "rudder:network";
/// The user that reads resource usage for `metrics.k8s.io`.
pub const METRICS_USER: &str = "rudder:metrics";
/// The group of join tokens, under kubeadm's name.
pub const BOOTSTRAP_GROUP: &str = "system:bootstrappers:kubeadm:default-node-token";
/// The ClusterRole and its binding with which releases up to 0.4.0 let the workers of the first release list all pods.
const RETIRED_ROLE: &str = "rudder:old-nodes-list-pods";
/// The annotation of a default StorageClass, and its older form.
const DEFAULT_CLASS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

fn cluster_roles() -> [ClusterRole; 4] {
    let network = [
        rule(&["list", "watch"], "", &["namespaces", "nodes", "services"]),
        rule(&["list", "watch"], "rudder.io", &["podnetworks"]),
        rule(&["list", "watch"], "discovery.k8s.io", &["endpointslices"]),
        rule(&["list", "watch"], "networking.k8s.io", &["networkpolicies", "servicecidrs"]),
        rule(&["create", "patch"], "", &["events"]),
    ];
    // `edit` and `admin` include `view`. Helm would refuse metrics-server's chart if this had the name of its role.
    let usage = rule(&["get", "list", "watch"], "metrics.k8s.io", &["nodes", "pods"]);
    let mut usage_reader = cluster_role("rudder:aggregated-metrics-reader", [usage]);
    usage_reader.metadata.labels.insert("rbac.authorization.k8s.io/aggregate-to-view", "true");
    [
        usage_reader,
        cluster_role(NETWORK_USER, network),
        cluster_role(METRICS_USER, [rule(&["list"], "", &["nodes", "pods"]), rule(&["get"], "", &["nodes/proxy"])]),
        // A machine that joins checks whether its name is taken.
        cluster_role("kubeadm:get-nodes", [rule(&["get"], "", &["nodes"])]),
    ]
}

/// The bindings for join tokens and workers have kubeadm's names where kubeadm has them.
fn cluster_role_bindings() -> Vec<ClusterRoleBinding> {
    let requests = "system:certificates.k8s.io:certificatesigningrequests";
    let node_client = format!("{requests}:nodeclient");
    let self_node_client = format!("{requests}:selfnodeclient");
    let bindings = [
        (NETWORK_USER, NETWORK_USER, user(NETWORK_USER)),
        (METRICS_USER, METRICS_USER, user(METRICS_USER)),
        ("rudder:apiserver-kubelet-client", "system:kubelet-api-admin", user(KUBELET_CLIENT_USER)),
        (
            "rudder:kubelet-serving-approver",
            "system:certificates.k8s.io:kubelet-serving-approver",
            user("system:serviceaccount:kube-system:certificate-controller"),
        ),
        ("kubeadm:get-nodes", "kubeadm:get-nodes", group(BOOTSTRAP_GROUP)),
        ("kubeadm:kubelet-bootstrap", "system:node-bootstrapper", group(BOOTSTRAP_GROUP)),
        ("kubeadm:node-autoapprove-bootstrap", &node_client, group(BOOTSTRAP_GROUP)),
        ("kubeadm:node-autoapprove-certificate-rotation", &self_node_client, group("system:nodes")),
        // On a worker, all components and their shared informers use the node's identity.
        ("rudder:nodes-network", NETWORK_USER, group("system:nodes")),
        ("rudder:nodes-proxy", "system:node-proxier", group("system:nodes")),
    ];
    bindings.into_iter().map(|(name, role, subject)| cluster_role_binding(name, role, [subject])).collect()
}

/// Lets everyone read the ConfigMap `cluster-info` and nodes watch it for new keys, and lets cluster DNS and the load
/// balancer watch their settings.
fn config_map_access() -> [(Role, RoleBinding); 5] {
    const SYSTEM: &str = "kube-system";
    const WATCH: &[&str] = &["list", "watch"];
    let everyone = [user("system:anonymous"), group("system:authenticated")];
    let info = (cluster_info::NAMESPACE, cluster_info::NAME);
    let dns = (SYSTEM, network::dns::CONFIG_MAP);
    let coredns = (SYSTEM, network::dns::COREDNS_CONFIG_MAP);
    let pool = (SYSTEM, network::balancer::POOL_CONFIG_MAP);
    [
        config_map_role("kubeadm:bootstrap-signer-clusterinfo", info, &["get"], &everyone),
        config_map_role("rudder:nodes-cluster-info", info, WATCH, &[group("system:nodes")]),
        config_map_role("rudder:dns", dns, WATCH, &[user(NETWORK_USER), group("system:nodes")]),
        config_map_role("rudder:coredns-custom", coredns, WATCH, &[user(NETWORK_USER), group("system:nodes")]),
        config_map_role("rudder:load-balancer", pool, WATCH, &[service_account(SYSTEM, "service-controller")]),
    ]
}

fn config_map_role(
    name: &str,
    (namespace, map): (&str, &str),
    verbs: &[&str],
    subjects: &[Subject],
) -> (Role, RoleBinding) {
    let metadata = ObjectMeta::named(namespace, name);
    let rule = PolicyRule { resource_names: [map.into()].into(), ..rule(verbs, "", &["configmaps"]) };
    let role = Role { metadata: metadata.clone(), rules: [rule].into(), ..Role::default() };
    let subjects = subjects.iter().cloned().collect();
    (role, RoleBinding { metadata, role_ref: role_ref("Role", name), subjects, ..RoleBinding::default() })
}

/// Grants the group of `admin.conf` its permissions.
pub async fn reconcile_admins(client: &Client) -> Result<(), Error> {
    reconcile(client, &cluster_role_binding(ADMIN_GROUP, "cluster-admin", [group(ADMIN_GROUP)])).await
}

/// Reconciles the other RBAC objects. One that is rejected does not hold up the rest; the first error is returned.
pub async fn reconcile_all(client: &Client) -> Result<(), Error> {
    let mut results = Vec::new();
    for role in cluster_roles() {
        results.push(reconcile(client, &role).await);
    }
    for binding in cluster_role_bindings() {
        results.push(reconcile(client, &binding).await);
    }
    for (role, binding) in config_map_access() {
        results.push(reconcile(client, &role).await);
        results.push(reconcile(client, &binding).await);
    }
    results.push(delete_retired::<ClusterRoleBinding>(client).await);
    results.push(delete_retired::<ClusterRole>(client).await);
    results.into_iter().collect()
}

async fn delete_retired<K: BuiltIn>(client: &Client) -> Result<(), Error> {
    // The read spares most starts a write, which admission webhooks would see.
    let deleted = async {
        client.api::<K>().get("", RETIRED_ROLE).await?;
        client.api::<K>().delete("", RETIRED_ROLE, &DeleteOptions::default()).await
    };
    match deleted.await {
        Err(error) if error.is_not_found() => Ok(()),
        result => result,
    }
}

pub async fn reconcile_storage_class(client: Client) -> Result<(), Error> {
    let mut class = StorageClass::from_json(&controllers::storage_class(Kind::Directory))?;
    // Of several default classes the newest wins, so this one would take new claims from the administrator's.
    let is_default = |other: &StorageClass| DEFAULT_CLASS.iter().any(|key| other.annotation(key) == Some("true"));
    if client.api::<StorageClass>().list(&Selection::all()).await?.iter().any(is_default) {
        class.metadata.annotations.remove(DEFAULT_CLASS[0]);
    }
    reconcile(&client, &class).await
}

/// The default class, and those whose volumes a server provisions.
pub async fn reconcile_storage_classes(client: Client) -> Result<(), Error> {
    reconcile_storage_class(client.clone()).await?;
    for kind in [Kind::Disk, Kind::Replicated] {
        reconcile(&client, &StorageClass::from_json(&controllers::storage_class(kind))?).await?;
    }
    Ok(())
}

pub async fn reconcile_dns_service(client: Client, addresses: Vec<IpAddr>) -> Result<(), Error> {
    let defaults = network::dns::Options::new(addresses[0]);
    reconcile(&client, &network::dns::service(&network::dns::Options { addresses, ..defaults })).await
}
