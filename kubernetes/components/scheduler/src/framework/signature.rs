//! The pod signature: everything that node-local plugins may read of a pod.

use std::hash::{Hash, Hasher};

use api_types::{
    List, Str,
    core::{ContainerPort, ContainerRestartRuleAction, Pod, PodSpec, Protocol, Toleration},
    rules::{PreferredSchedulingTerms, RequiredNodeAffinity},
};

use super::Resource;

/// Pods with equal signatures get equal results from the node-local plugins, so they share an equivalence class.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Signature {
    pub requests: Resource,
    /// Only for a pod with pod-level resources: what NodeResourcesFit scores in place of `requests`.
    pub container_requests: Option<Resource>,
    /// Sorted by number.
    pub host_ports: Vec<HostPort>,
    /// The pod's namespace, if it asks for a port of the built-in Ingress proxy.
    pub ingress_port_namespace: Option<Str>,
    pub disks: Vec<Disk>,
    /// The features that the node must have in `status.declaredFeatures`.
    pub required_features: Vec<&'static str>,
    pub tolerations: Tolerations,
    pub required_node_affinity: RequiredNodeAffinity,
    /// The only candidate nodes, if the node affinity names them.
    pub node_names: Option<Vec<Str>>,
    pub preferred_node_affinity: PreferredSchedulingTerms,
    /// It decides which nominated pods count, and which pods may be victims.
    pub priority: i32,
}

impl Signature {
    /// For an assigned pod, only what it uses on its node is filled in. The rest would keep the pods of a DaemonSet,
    /// which each name their node, from sharing one signature.
    pub fn new(pod: &Pod) -> Self {
        let spec = &pod.spec;
        let ports = spec.sidecars().chain(&spec.containers).flat_map(|container| &container.ports);
        let mut host_ports: Vec<_> = ports.filter(|port| port.host_port > 0).map(HostPort::new).collect();
        host_ports.sort_by_key(|own| own.port);
        let usage =
            Self { requests: Resource::requested_by(pod), host_ports, disks: Disk::used_by(spec), ..Self::default() };
        if !spec.node_name.is_empty() {
            return usage;
        }
        let node_names = spec.required_node_affinity().and_then(|selector| selector.node_names());
        let has_ingress_port =
            usage.host_ports.iter().any(|it| it.protocol == Protocol::TCP && matches!(it.port, 80 | 443));
        Self {
            ingress_port_namespace: has_ingress_port.then(|| pod.metadata.namespace.clone()),
            container_requests: spec.resources.is_some().then(|| Resource::requested_by_containers(pod)),
            required_features: required_features(spec),
            tolerations: Tolerations(spec.tolerations.clone()),
            required_node_affinity: RequiredNodeAffinity::new(spec),
            node_names: node_names.map(|names| names.into_iter().map(Str::from).collect()),
            preferred_node_affinity: PreferredSchedulingTerms::lazy(spec.preferred_node_affinity()),
            priority: pod.priority(),
            ..usage
        }
    }

    pub(crate) fn conflicts_with_port(&self, used: &HostPort) -> bool {
        let from = &self.host_ports[self.host_ports.partition_point(|own| own.port < used.port)..];
        from.iter().take_while(|own| own.port == used.port).any(|own| own.conflicts_with(used))
    }
}

/// A pod's tolerations, made hashable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tolerations(pub List<Toleration>);

impl Hash for Tolerations {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.iter().for_each(|toleration| (&toleration.key, &toleration.value).hash(state));
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HostPort {
    /// `None` stands for all addresses of the node.
    ip: Option<Str>,
    protocol: Protocol,
    port: i32,
}

impl HostPort {
    fn new(port: &ContainerPort) -> Self {
        let ip = port.host_ip.as_str();
        Self {
            ip: (!matches!(ip, "" | "0.0.0.0")).then(|| ip.into()),
            protocol: if port.protocol == Protocol::Unset { Protocol::TCP } else { port.protocol.clone() },
            port: port.host_port,
        }
    }

    pub fn conflicts_with(&self, other: &Self) -> bool {
        self.port == other.port
            && self.protocol == other.protocol
            && (self.ip.is_none() || other.ip.is_none() || self.ip == other.ip)
    }
}

/// A disk that a pod mounts without a claim, and that two pods on a node cannot both write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Disk {
    id: DiskId,
    is_shareable: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum DiskId {
    Gce(Str),
    Ebs(Str),
    Iscsi(Str),
    /// One monitor in common identifies the same Ceph cluster.
    Rbd {
        monitor: Str,
        pool: Str,
        image: Str,
    },
}

impl Disk {
    fn used_by(spec: &PodSpec) -> Vec<Self> {
        let mut disks = Vec::new();
        let mut add = |id, is_shareable| disks.push(Self { id, is_shareable });
        for volume in &spec.volumes {
            if let Some(gce) = &volume.gce_persistent_disk {
                add(DiskId::Gce(gce.pd_name.clone()), gce.read_only);
            }
            if let Some(ebs) = &volume.aws_elastic_block_store {
                add(DiskId::Ebs(ebs.volume_id.clone()), false);
            }
            if let Some(iscsi) = &volume.iscsi {
                add(DiskId::Iscsi(iscsi.iqn.clone()), iscsi.read_only);
            }
            if let Some(rbd) = &volume.rbd {
                for monitor in rbd.monitors.iter().cloned() {
                    add(DiskId::Rbd { monitor, pool: rbd.pool.clone(), image: rbd.image.clone() }, rbd.read_only);
                }
            }
        }
        disks
    }

    pub fn conflicts_with(&self, other: &Self) -> bool {
        self.id == other.id && !(self.is_shareable && other.is_shareable)
    }
}

/// An ordinary pod requires no feature, so it fits a node that declares none.
fn required_features(spec: &PodSpec) -> Vec<&'static str> {
    let containers = spec.containers.iter().chain(&spec.init_containers);
    let mut rules = containers.flat_map(|container| &container.restart_policy_rules);
    let restarts_all = rules.any(|rule| rule.action == ContainerRestartRuleAction::RestartAllContainers);
    let features = [
        ("RestartAllContainersOnContainerExits", restarts_all),
        ("UserNamespacesHostNetworkSupport", spec.host_network && spec.host_users == Some(false)),
    ];
    features.into_iter().filter_map(|(name, is_required)| is_required.then_some(name)).collect()
}

#[cfg(test)]
mod tests {
    use api_types::core::Node;
    use serde_json::{Value, json};

    use super::*;
    use crate::framework::fixtures::decode;

    #[test]
    fn host_ports_conflict_on_a_common_address() {
        let port = |address: &str, protocol: &str| {
            let port = json!({"hostPort": 80, "hostIP": address, "protocol": protocol});
            let pod = json!({"spec": {"containers": [{"ports": [port, {"containerPort": 9}]}]}});
            let ports = Signature::new(&decode(&pod)).host_ports;
            assert_eq!(ports.len(), 1);
            ports[0].clone()
        };
        assert!(port("0.0.0.0", "").conflicts_with(&port("10.0.0.1", "TCP")));
        assert!(!port("10.0.0.2", "TCP").conflicts_with(&port("10.0.0.1", "TCP")));
        assert!(!port("", "UDP").conflicts_with(&port("", "TCP")));
    }

    fn with_required_affinity(required: Value) -> Signature {
        let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}});
        Signature::new(&decode(&json!({"spec": {"nodeSelector": {"zone": "a"}, "affinity": affinity}})))
    }

    fn matches(term: Value) -> bool {
        let node = decode::<Node>(&json!({"metadata": {"name": "n1", "labels": {"zone": "a", "cores": "8"}}}));
        with_required_affinity(json!({"nodeSelectorTerms": [term]})).required_node_affinity.matches(&node)
    }

    #[test]
    fn node_affinity_matches_labels() {
        let label = |key: &str, operator: &str, values: &[&str]| {
            matches(json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]}))
        };
        assert!(label("zone", "In", &["a", "b"]) && !label("zone", "NotIn", &["a"]) && label("gpu", "NotIn", &["x"]));
        assert!(label("zone", "Exists", &[]) && !label("zone", "DoesNotExist", &[]));
        let cores = |operator: &str, count: &str| label("cores", operator, &[count]);
        assert!(cores("Gt", "7") && !cores("Gt", "8") && cores("Lt", "9") && !cores("Lt", "many"));
        assert!(!matches(json!({})));
    }

    #[test]
    fn node_affinity_can_name_the_candidates() {
        let named = |name: &str| json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [name]}]});
        assert!(matches(named("n1")) && !matches(named("n2")));
        let signature = with_required_affinity(json!({"nodeSelectorTerms": [named("n2")]}));
        assert_eq!(signature.node_names, Some(vec!["n2".into()]));
        assert_eq!(with_required_affinity(Value::Null).node_names, None);
    }
}
