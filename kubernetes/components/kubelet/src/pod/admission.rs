//! Admission: whether a pod that is bound to this node may start. It repeats some of the scheduler's checks, because a
//! pod can be bound without the scheduler, and two bindings can race.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
    time::Duration,
};

use api_types::{
    ApiObject,
    core::{Node, NodeConditionType, OSName, Pod, PodQOSClass, Protocol, SupplementalGroupsPolicy, Taint, TaintEffect},
    rules::{PodResourcesOptions, RequiredNodeAffinity, find_untolerated_taint},
};

use super::cri_config::security;
use crate::{
    host::Host,
    spec::{self, resources::amount},
    termination::Termination,
};

const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// A worker looks at all containers of its pod before each step, so starting them takes quadratic time.
const MAX_CONTAINERS: usize = 1000;
/// The API server signs each token, and the pod's worker keeps and renews it.
const MAX_TOKENS: usize = 256;

/// Sysctls that are namespaced and cannot affect other pods or the node.
const SAFE_SYSCTLS: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.ping_group_range",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_wmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_notsent_lowat",
];

/// Admission cannot be decided now. A rejection is final, so it is never based on a guess.
#[derive(Debug, thiserror::Error)]
pub enum Undecided {
    #[error("cannot read the node: {0}")]
    Node(#[from] api_client::Error),
    #[error("cannot read the node: {0}")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("cannot get the runtime's features: {0}")]
    Runtime(#[from] tonic::Status),
    #[error("other pods are being evicted to make room")]
    Preempting,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Rejection {
    pub reason: String,
    pub message: String,
}

impl Rejection {
    fn new(reason: impl Into<String>, message: impl Into<String>) -> Self {
        Self { reason: reason.into(), message: message.into() }
    }

    fn predicate(name: &str, message: &str) -> Self {
        Self::new(name, format!("Predicate {name} failed: {message}"))
    }
}

impl From<Rejection> for Termination {
    fn from(Rejection { reason, message }: Rejection) -> Self {
        Self { reason, message: format!("Pod was rejected: {message}"), rejected: true, ..Self::default() }
    }
}

/// The state of the node at the time of an admission.
struct NodeState<'a> {
    node: &'a Node,
    /// The pressure conditions that are true.
    pressure: &'a [NodeConditionType],
    allowed_unsafe_sysctls: &'a [String],
    shutting_down: bool,
}

/// Adds the pod to the admitted pods and allocates its devices, CPUs and memory, or returns why it is rejected. It may
/// wait for device plugins.
pub async fn admit(host: &Host, pod: &Pod) -> Result<Option<Rejection>, Undecided> {
    if let Some(rejection) = admit_to_node(host, pod).await? {
        return Ok(Some(rejection));
    }
    let rejection = host.devices.admit(pod).await.err().map(|error| error.rejection());
    Ok(rejection.map(|(reason, message)| Rejection::new(reason, message)))
}

async fn admit_to_node(host: &Host, pod: &Pod) -> Result<Option<Rejection>, Undecided> {
    let groups_policy = pod.spec.security_context.as_ref().and_then(|pod| pod.supplemental_groups_policy.as_ref());
    if groups_policy == Some(&SupplementalGroupsPolicy::Strict)
        && !host.runtime.status().await?.features.is_some_and(|features| features.supplemental_groups_policy)
    {
        let message = "SupplementalGroupsPolicy=Strict is not supported in this node";
        return Ok(Some(Rejection::new("SupplementalGroupsPolicyNotSupported", message)));
    }
    if security::needs_apparmor(pod) && !security::has_apparmor() {
        return Ok(Some(Rejection::new("AppArmor", "Cannot enforce AppArmor: AppArmor is not enabled on the host")));
    }
    let admit_to = |node: &Node| {
        let pressure = host.pressure.borrow().clone();
        let shutting_down = *host.shutting_down.borrow();
        let allowed_unsafe_sysctls = &host.options.unsafe_sysctls;
        let node = &host.devices.without_devices(node, pod);
        let state = NodeState { node, pressure: &pressure, allowed_unsafe_sysctls, shutting_down };
        host.admitted.admit(pod, |others| check(pod, &state, others)).err()
    };
    let Some(rejection) = admit_to(&host.cached_node()) else { return Ok(None) };
    // The scheduler may have seen a label, a removed taint or a resource that the cached node does not show yet.
    let get = host.client.api::<Node>().get("", &host.options.node_name);
    match async { Ok(tokio::time::timeout(NODE_TIMEOUT, get).await??) }.await {
        Ok(node) => Ok(admit_to(&node)),
        Err(Undecided::Node(error)) if error.is_not_found() => Ok(Some(rejection)),
        // Static pods do not depend on the API server.
        Err(_) if spec::is_static(pod) => Ok(Some(rejection)),
        Err(error) => Err(error),
    }
}

fn check(pod: &Pod, state: &NodeState, others: &[Arc<Pod>]) -> Result<(), Rejection> {
    if state.shutting_down {
        return Err(Rejection::new("NodeShutdown", "Pod was rejected as the node is shutting down."));
    }
    let containers = pod.spec.all_containers().count();
    if containers > MAX_CONTAINERS {
        let message = format!("Pod has {containers} containers, and the limit is {MAX_CONTAINERS}");
        return Err(Rejection::new("TooManyContainers", message));
    }
    let sources = pod.spec.volumes.iter().filter_map(|volume| volume.projected.as_ref()).flat_map(|it| &it.sources);
    let tokens = sources.filter(|source| source.service_account_token.is_some()).count();
    if tokens > MAX_TOKENS {
        let message = format!("Pod has {tokens} service account tokens, and the limit is {MAX_TOKENS}");
        return Err(Rejection::new("TooManyTokens", message));
    }
    check_pressure(pod, state.pressure)?;
    check_sysctls(pod, state.allowed_unsafe_sysctls)?;
    if pod.spec.os.as_ref().is_some_and(|os| os.name != OSName::Linux) {
        return Err(Rejection::new("PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS"));
    }
    if pod.label("kubernetes.io/os").is_some_and(|name| name != "linux") {
        let message = "the pod's kubernetes.io/os label differs from the node's";
        return Err(Rejection::new("PodOSSelectorNodeLabelDoesNotMatch", message));
    }
    // This is the only feature that a pod can require and that the node does not declare.
    if pod.spec.host_network && pod.spec.host_users == Some(false) {
        let message = "Pod requires node features that are not available: UserNamespacesHostNetworkSupport";
        return Err(Rejection::new("PodFeatureUnsupported", message));
    }
    // A critical pod evicts others for their resources, which is of no use if it is rejected for another reason.
    let fits = check_resources(pod, state.node, others);
    if fits.is_err() && !spec::is_critical(pod) {
        return fits;
    }
    if !RequiredNodeAffinity::new(&pod.spec).matches(state.node) {
        return Err(Rejection::predicate("NodeAffinity", "node(s) didn't match Pod's node affinity/selector"));
    }
    if ports_conflict(pod, others) {
        return Err(Rejection::predicate("NodePorts", "node(s) didn't have free ports for the requested pod ports"));
    }
    let no_execute = |taint: &Taint| taint.effect == TaintEffect::NoExecute;
    let untolerated = find_untolerated_taint(&state.node.spec.taints, &pod.spec.tolerations, no_execute);
    if untolerated.is_some() && !spec::is_static(pod) {
        return Err(Rejection::predicate("TaintToleration", "node(s) had taints that the pod didn't tolerate"));
    }
    fits
}

/// Memory pressure rejects BestEffort pods that do not tolerate it. Disk and PID pressure reject all but critical pods.
fn check_pressure(pod: &Pod, pressure: &[NodeConditionType]) -> Result<(), Rejection> {
    if pressure.is_empty() || spec::is_critical(pod) {
        return Ok(());
    }
    let key = "node.kubernetes.io/memory-pressure".into();
    let taint = Taint { key, effect: TaintEffect::NoSchedule, ..Taint::default() };
    if pressure == [NodeConditionType::MemoryPressure]
        && (pod.qos_class() != PodQOSClass::BestEffort || taint.is_tolerated_by(&pod.spec.tolerations))
    {
        return Ok(());
    }
    let conditions: Vec<&str> = pressure.iter().map(NodeConditionType::as_str).collect();
    Err(Rejection::new("Evicted", format!("The node had condition: [{}]. ", conditions.join(" "))))
}

fn check_sysctls(pod: &Pod, allowed_unsafe: &[String]) -> Result<(), Rejection> {
    let is_allowed = |name: &str| {
        let matches =
            |pattern: &String| pattern.strip_suffix('*').map_or(name == pattern, |prefix| name.starts_with(prefix));
        SAFE_SYSCTLS.contains(&name) || allowed_unsafe.iter().any(matches)
    };
    for sysctl in pod.spec.security_context.iter().flat_map(|context| &context.sysctls) {
        let name = security::sysctl_name(&sysctl.name);
        let in_host_namespace = (name.starts_with("net.") && pod.spec.host_network)
            || ((name.starts_with("kernel.") || name.starts_with("fs.mqueue.")) && pod.spec.host_ipc);
        let why = if in_host_namespace {
            "not allowed with host net or host ipc enabled"
        } else if !is_allowed(&name) {
            "not allowlisted"
        } else {
            continue;
        };
        return Err(Rejection::new("SysctlForbidden", format!("forbidden sysctl: \"{name}\" {why}")));
    }
    Ok(())
}

/// Checks that the pod's requests fit into the node's allocatable resources beside those of `others`.
pub fn check_resources(pod: &Pod, node: &Node, others: &[Arc<Pod>]) -> Result<(), Rejection> {
    let check = |resource: &str, requested: i64, used: i64, capacity: i64| {
        if requested == 0 || requested <= capacity.saturating_sub(used) {
            return Ok(());
        }
        let amounts = format!("requested: {requested}, used: {used}, capacity: {capacity}");
        let message = format!("Node didn't have enough resource: {resource}, {amounts}");
        Err(Rejection::new(format!("OutOf{resource}"), message))
    };
    let allocatable = &node.status.allocatable;
    if let Some(capacity) = amount(allocatable, "pods") {
        check("pods", spec::pod_slots(pod), others.iter().map(|other| spec::pod_slots(other)).sum(), capacity)?;
    }
    let requests = |pod: &Pod| pod.requests(&PodResourcesOptions::default());
    let requested = requests(pod);
    let used = others.iter().map(|other| requests(other)).collect::<Vec<_>>();
    let requirements = pod.spec.all_containers().map(|container| &container.resources);
    let requirements = requirements.chain(pod.spec.resources.as_deref());
    for resource in requirements.flat_map(|requirements| requirements.requests.keys()).collect::<BTreeSet<_>>() {
        // An extended resource that the node does not list is managed elsewhere in the cluster. Huge pages never are.
        let capacity = amount(allocatable, resource).or_else(|| resource.starts_with("hugepages-").then_some(0));
        let Some(capacity) = capacity else { continue };
        let used = used.iter().filter_map(|requests| amount(requests, resource)).fold(0, i64::saturating_add);
        check(resource, amount(&requested, resource).unwrap_or(0), used, capacity)?;
    }
    Ok(())
}

/// The number and protocol of each host port, with its address. `None` stands for all addresses.
fn host_ports(pod: &Pod) -> impl Iterator<Item = ((i32, &str), Option<&str>)> {
    spec::host_ports(pod).map(|port| {
        let protocol = if port.protocol == Protocol::Unset { "TCP" } else { port.protocol.as_str() };
        ((port.host_port, protocol), Some(port.host_ip.as_str()).filter(|address| !matches!(*address, "" | "0.0.0.0")))
    })
}

fn ports_conflict(pod: &Pod, others: &[Arc<Pod>]) -> bool {
    let wanted: HashSet<_> = host_ports(pod).collect();
    let on_any_address: HashSet<_> = wanted.iter().map(|(port, _)| *port).collect();
    others.iter().flat_map(|other| host_ports(other)).any(|(port, address)| match address {
        None => on_any_address.contains(&port),
        Some(_) => wanted.contains(&(port, address)) || wanted.contains(&(port, None)),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{host::AdmittedPods, spec::fixture};

    fn pod(uid: &str, cpu: &str, mut spec: Value) -> Pod {
        spec["containers"] = json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
        fixture(json!({"metadata": {"uid": uid}, "spec": spec}))
    }

    fn state(node: &Node) -> NodeState<'_> {
        NodeState { node, pressure: &[], allowed_unsafe_sysctls: &[], shutting_down: false }
    }

    #[test]
    fn only_pods_that_fit_are_admitted() {
        let node = fixture(json!({
            "metadata": {"labels": {"disk": "ssd"}}, "status": {"allocatable": {"cpu": "2", "pods": "2"}},
        }));
        let admitted = AdmittedPods::default();
        let admit = |pod: Pod| {
            let result = admitted.admit(&pod, |others| check(&pod, &state(&node), others));
            result.map_err(Termination::from).map_err(|termination| (termination.reason, termination.message))
        };
        assert_eq!(admit(pod("a", "1500m", json!({}))), Ok(()));
        let text = "Node didn't have enough resource: cpu, requested: 1000, used: 1500, capacity: 2000";
        assert_eq!(admit(pod("b", "1", json!({}))), Err(("OutOfcpu".into(), format!("Pod was rejected: {text}"))));
        let (reason, message) = admit(pod("c", "0", json!({"nodeSelector": {"disk": "hdd"}}))).unwrap_err();
        assert_eq!(reason, "NodeAffinity");
        assert!(message.ends_with("node(s) didn't match Pod's node affinity/selector"));
        assert_eq!(admit(pod("d", "0", json!({"nodeSelector": {"disk": "ssd"}}))), Ok(()));
        assert_eq!(admit(pod("e", "0", json!({}))).unwrap_err().0, "OutOfpods");
        admitted.remove("a");
        assert_eq!(admit(pod("e", "0", json!({}))), Ok(()));
    }

    #[test]
    fn unsafe_sysctls_must_be_allowed() {
        let node = Node::default();
        let with = |name: &str| pod("a", "0", json!({"securityContext": {"sysctls": [{"name": name, "value": "1"}]}}));
        for name in ["net.ipv4.tcp_syncookies", "net.ipv4.tcp_slow_start_after_idle", "net.ipv4.tcp_notsent_lowat"] {
            assert_eq!(check(&with(name), &state(&node), &[]), Ok(()));
        }
        let text = "forbidden sysctl: \"kernel.msgmax\" not allowlisted";
        assert_eq!(check(&with("kernel.msgmax"), &state(&node), &[]), Err(Rejection::new("SysctlForbidden", text)));
        let allowing = NodeState { allowed_unsafe_sysctls: &["kernel.msg*".into()], ..state(&node) };
        assert_eq!(check(&with("kernel.msgmax"), &allowing, &[]), Ok(()));
    }

    #[test]
    fn a_user_namespace_in_the_hosts_network_is_not_declared() {
        let pod = pod("a", "0", json!({"hostNetwork": true, "hostUsers": false}));
        assert_eq!(check(&pod, &state(&Node::default()), &[]).unwrap_err().reason, "PodFeatureUnsupported");
    }

    #[test]
    fn memory_pressure_rejects_best_effort_pods() {
        let node = Node::default();
        let pressure = NodeState { pressure: &[NodeConditionType::MemoryPressure], ..state(&node) };
        assert_eq!(check(&pod("a", "1", json!({})), &pressure, &[]), Ok(()));
        let text = "The node had condition: [MemoryPressure]. ";
        assert_eq!(check(&pod("a", "0", json!({})), &pressure, &[]), Err(Rejection::new("Evicted", text)));
    }

    #[test]
    fn host_ports_collide_through_the_wildcard_address() {
        let with = |ip: &str| fixture(json!({"spec": {"containers": [{"ports": [{"hostPort": 80, "hostIP": ip}]}]}}));
        let collides = |one, other| check(&with(one), &state(&Node::default()), &[Arc::new(with(other))]).is_err();
        assert!(collides("", "10.0.0.1") && collides("10.0.0.1", "0.0.0.0") && !collides("10.0.0.1", "10.0.0.2"));
    }

    #[test]
    fn huge_pages_of_an_unlisted_size_do_not_fit() {
        let pod = fixture(json!({"spec": {"containers": [{"resources": {"requests": {"hugepages-32Mi": "32Mi"}}}]}}));
        assert_eq!(check_resources(&pod, &Node::default(), &[]).unwrap_err().reason, "OutOfhugepages-32Mi");
    }

    #[test]
    fn a_remover_needs_no_pod_slot_and_takes_none() {
        let node = fixture(json!({"status": {"allocatable": {"pods": "1"}}}));
        let exempt = |namespace: &str, priority: i64| -> Pod {
            let metadata = json!({"namespace": namespace, "annotations": {"rudder.io/exempt-from-max-pods": "true"}});
            fixture(json!({"metadata": metadata, "spec": {"priority": priority}}))
        };
        let fits = |pod: Pod, other: Pod| check_resources(&pod, &node, &[Arc::new(other)]).is_ok();
        let remover = exempt("kube-system", 2_000_000_000);
        assert!(fits(remover.clone(), Pod::default()) && fits(Pod::default(), remover));
        assert!(
            !fits(exempt("tenant", 2_000_000_000), Pod::default()) && !fits(exempt("kube-system", 0), Pod::default())
        );
    }

    #[test]
    fn huge_pods_are_rejected() {
        let node = fixture(json!({"status": {"allocatable": {"cpu": "2"}}}));
        let huge = Arc::new(pod("huge", "9e18", json!({})));
        let rejection = check(&pod("a", "1", json!({})), &state(&node), &[huge.clone(), huge]).unwrap_err();
        assert_eq!(rejection.reason, "OutOfcpu");
        let with = |count| check(&fixture(json!({"spec": {"containers": vec![json!({}); count]}})), &state(&node), &[]);
        assert_eq!((with(1000), with(1001).unwrap_err().reason.as_str()), (Ok(()), "TooManyContainers"));
        let volume = json!({"projected": {"sources": [{"serviceAccountToken": {}}, {"serviceAccountToken": {}}, {}]}});
        let with = |count| check(&fixture(json!({"spec": {"volumes": vec![&volume; count]}})), &state(&node), &[]);
        assert_eq!((with(128), with(129).unwrap_err().reason.as_str()), (Ok(()), "TooManyTokens"));
    }

    #[test]
    fn of_the_init_containers_only_sidecars_hold_host_ports() {
        let ports = json!([{"hostPort": 80}]);
        let collides = |container: Value| {
            let pod: Pod = fixture(json!({"spec": {"initContainers": [container]}}));
            ports_conflict(&pod, &[Arc::new(pod.clone())])
        };
        assert!(collides(json!({"ports": ports, "restartPolicy": "Always"})));
        assert!(!collides(json!({"ports": ports})));
    }
}
