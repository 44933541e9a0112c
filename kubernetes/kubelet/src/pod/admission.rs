//! Whether a pod that was sent here may begin. The scheduler has looked before, but not everyone asks it, and two of its
//! decisions may cross.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use api_client::resource::NODES;
use parking_lot::Mutex;
use schema::{
    Object, ObjectExt,
    taints::{NO_EXECUTE, NO_SCHEDULE, Taint, Toleration, untolerated},
};

use super::{manifest, memory::Verdict, resources, security, spec};
use crate::host::Host;

const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// Admission cannot be decided now. A rejection is final, so it is never based on a guess.
#[derive(Debug, thiserror::Error)]
pub enum Undecided {
    #[error("cannot read the node: {0}")]
    Node(#[from] api_client::Error),
    #[error("cannot read the node: {0}")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("cannot ask the runtime for its features: {0}")]
    Runtime(#[from] tonic::Status),
}

/// Admits the pod, or returns why it is rejected.
pub async fn decide(host: &Host, pod: &Object) -> Result<Option<Verdict>, Undecided> {
    if pod.text("/spec/securityContext/supplementalGroupsPolicy") == "Strict"
        && !host.runtime.status().await?.features.is_some_and(|features| features.supplemental_groups_policy)
    {
        let message = "SupplementalGroupsPolicy=Strict is not supported in this node";
        return Ok(Some(rejection("SupplementalGroupsPolicyNotSupported".into(), message)));
    }
    if security::needs_apparmor(pod) && !security::has_apparmor() {
        return Ok(Some(rejection("AppArmor".into(), "Cannot enforce AppArmor: AppArmor is not enabled on the host")));
    }
    let admit = |node: &Object| {
        let pressure = host.pressure.borrow().clone();
        let shutting_down = *host.shutting_down.borrow();
        let place = Place { node, pressure: &pressure, unsafe_sysctls: &host.options.unsafe_sysctls, shutting_down };
        host.admitted.admit(pod, &place).err()
    };
    let Some(rejected) = admit(&host.node_now()) else { return Ok(None) };
    // The scheduler may have seen a label, a removed taint or a resource that the cached node does not show yet.
    let read =
        async { Ok(tokio::time::timeout(NODE_TIMEOUT, host.client.get(&NODES, "", &host.options.node_name)).await??) };
    match read.await {
        Ok(node) => Ok(admit(&node)),
        Err(Undecided::Node(error)) if error.is_not_found() => Ok(Some(rejected)),
        // Static pods do not depend on the API server.
        Err(_) if manifest::is_static(pod) => Ok(Some(rejected)),
        Err(error) => Err(error),
    }
}

fn rejection(reason: String, message: &str) -> Verdict {
    Verdict { reason, message: format!("Pod was rejected: {message}"), refused: true, ..Verdict::default() }
}

/// What the node is like when a pod asks.
pub struct Place<'a> {
    pub node: &'a Object,
    /// Conditions like `MemoryPressure` that hold.
    pub pressure: &'a [&'static str],
    pub unsafe_sysctls: &'a [String],
    pub shutting_down: bool,
}

/// By uid: the pods whose requests count.
#[derive(Default)]
pub struct Admitted(Mutex<HashMap<String, Arc<Object>>>);

impl Admitted {
    /// One after the other, so that of two that fit only alone one gets in.
    pub fn admit(&self, pod: &Object, place: &Place) -> Result<(), Verdict> {
        let mut admitted = self.0.lock();
        let others: Vec<Arc<Object>> =
            admitted.iter().filter(|(uid, _)| *uid != pod.uid()).map(|(_, pod)| pod.clone()).collect();
        match refusal(pod, place, &others) {
            None => {
                admitted.insert(pod.uid().to_owned(), Arc::new(pod.clone()));
                Ok(())
            }
            Some((reason, message)) => Err(rejection(reason, &message)),
        }
    }

    /// A pod that runs already, or whose requests have changed.
    pub fn put(&self, pod: &Object) {
        self.0.lock().insert(pod.uid().to_owned(), Arc::new(pod.clone()));
    }

    /// A pod that uses nothing any more.
    pub fn remove(&self, uid: &str) {
        self.0.lock().remove(uid);
    }

    pub fn others(&self, uid: &str) -> Vec<Arc<Object>> {
        self.0.lock().iter().filter(|(other, _)| *other != uid).map(|(_, pod)| pod.clone()).collect()
    }
}

fn failed(predicate: &str, why: &str) -> Option<(String, String)> {
    Some((predicate.to_owned(), format!("Predicate {predicate} failed: {why}")))
}

fn refusal(pod: &Object, place: &Place, others: &[Arc<Object>]) -> Option<(String, String)> {
    if place.shutting_down {
        return Some(("NodeShutdown".into(), "Pod was rejected as the node is shutting down.".into()));
    }
    under_pressure(pod, place.pressure)
        .or_else(|| sysctls(pod, place.unsafe_sysctls))
        .or_else(|| {
            let other = pod.pointer("/spec/os/name").is_some_and(|name| name != "linux");
            let text = "Failed to admit pod as the OS field doesn't match node OS";
            other.then(|| ("PodOSNotSupported".into(), text.into()))
        })
        .or_else(|| {
            let other = pod.label("kubernetes.io/os").is_some_and(|name| name != "linux");
            let text = "the pod's kubernetes.io/os label differs from the node's";
            other.then(|| ("PodOSSelectorNodeLabelDoesNotMatch".into(), text.into()))
        })
        .or_else(|| fits(pod, place.node, others))
        .or_else(|| {
            let free = selected(pod, place.node);
            if free { None } else { failed("NodeAffinity", "node(s) didn't match Pod's node affinity/selector") }
        })
        .or_else(|| {
            let taken: BTreeSet<_> = others.iter().flat_map(|other| ports(other)).collect();
            let free = !ports(pod).iter().any(|port| taken.iter().any(|other| collide(port, other)));
            if free { None } else { failed("NodePorts", "node(s) didn't have free ports for the requested pod ports") }
        })
        .or_else(|| {
            let (taints, tolerations) = (Taint::of_node(place.node), Toleration::of_pod(pod));
            let bad = untolerated(&taints, &tolerations, &[NO_EXECUTE]).is_some() && !manifest::is_static(pod);
            if bad { failed("TaintToleration", "node(s) had taints that the pod didn't tolerate") } else { None }
        })
}

/// Short memory keeps out those who ask for none; a short disk or few process numbers all but the critical.
fn under_pressure(pod: &Object, pressure: &[&str]) -> Option<(String, String)> {
    if pressure.is_empty() || spec::is_critical(pod) {
        return None;
    }
    let taint = Taint::new("node.kubernetes.io/memory-pressure", "", NO_SCHEDULE);
    let tolerates = Toleration::of_pod(pod).iter().any(|toleration| toleration.tolerates(&taint));
    let modest = resources::Qos::of(pod) != resources::Qos::BestEffort || tolerates;
    if pressure == ["MemoryPressure"] && modest {
        return None;
    }
    Some(("Evicted".into(), format!("The node had condition: [{}]. ", pressure.join(" "))))
}

/// Kernel settings that belong to a pod's own namespaces and harm nobody else.
const SAFE: [&str; 12] = [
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
];

fn sysctls(pod: &Object, unsafe_ones: &[String]) -> Option<(String, String)> {
    let may = |name: &str| {
        let listed = |entry: &String| match entry.strip_suffix('*') {
            Some(start) => name.starts_with(start),
            None => name == entry,
        };
        SAFE.contains(&name) || unsafe_ones.iter().any(listed)
    };
    for sysctl in pod.items("/spec/securityContext/sysctls") {
        let name = security::sysctl_name(sysctl.text("/name"));
        let shared = (name.starts_with("net.") && spec::is_host_network(pod))
            || ((name.starts_with("kernel.") || name.starts_with("fs.mqueue.")) && pod.flag("/spec/hostIPC"));
        let why = if shared {
            "not allowed with host net or host ipc enabled"
        } else if !may(&name) {
            "not allowlisted"
        } else {
            continue;
        };
        return Some(("SysctlForbidden".into(), format!("forbidden sysctl: \"{name}\" {why}")));
    }
    None
}

pub fn fits(pod: &Object, node: &Object, others: &[Arc<Object>]) -> Option<(String, String)> {
    let lacks = |resource: &str, requested: i64, used: i64, capacity: i64| {
        let text = "Node didn't have enough resource";
        let text = format!("{text}: {resource}, requested: {requested}, used: {used}, capacity: {capacity}");
        (requested > capacity - used).then(|| (format!("OutOf{resource}"), text))
    };
    let allocatable = |resource: &str| match &node["status"]["allocatable"][resource] {
        Object::String(text) => resources::parse(resource, text),
        _ => None,
    };
    if let Some(most) = allocatable("pods") {
        let running = i64::try_from(others.len()).unwrap_or(i64::MAX);
        if let Some(lack) = lacks("pods", 1, running, most) {
            return Some(lack);
        }
    }
    let containers = spec::containers(pod).filter_map(|(_, container)| container.map("/resources/requests"));
    let own = pod.map("/spec/resources/requests");
    let names: BTreeSet<&String> = containers.chain(own).flatten().map(|(name, _)| name).collect();
    names.into_iter().find_map(|resource| {
        let requested = resources::total(pod, "requests", resource);
        // An extended resource that the node does not list is managed elsewhere in the cluster. Huge pages never are.
        let capacity = allocatable(resource).or_else(|| resource.starts_with("hugepages-").then_some(0))?;
        let used = others.iter().map(|other| resources::total(other, "requests", resource)).sum();
        if requested == 0 { None } else { lacks(resource, requested, used, capacity) }
    })
}

fn selected(pod: &Object, node: &Object) -> bool {
    let plain = pod.map("/spec/nodeSelector").into_iter().flatten();
    if !plain.into_iter().all(|(key, value)| node.label(key) == value.as_str()) {
        return false;
    }
    let affinity = "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution";
    let Some(required) = pod.pointer(affinity).filter(|required| required.is_object()) else { return true };
    required.items("/nodeSelectorTerms").iter().any(|term| matches_term(term, node))
}

pub fn matches_term(term: &Object, node: &Object) -> bool {
    let (labels, fields) = (term.items("/matchExpressions"), term.items("/matchFields"));
    let nothing = labels.is_empty() && fields.is_empty();
    !nothing
        && labels.iter().all(|requirement| meets(requirement, node.label(requirement.text("/key"))))
        && fields.iter().all(|requirement| meets(requirement, Some(node.name())))
}

fn meets(requirement: &Object, value: Option<&str>) -> bool {
    let mut values = requirement.items("/values").iter().filter_map(Object::as_str);
    let number = |text: Option<&str>| text.and_then(|text| text.parse::<i64>().ok());
    match requirement.text("/operator") {
        "In" => value.is_some_and(|value| values.any(|other| other == value)),
        "NotIn" => value.is_none_or(|value| values.all(|other| other != value)),
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => number(value).zip(number(values.next())).is_some_and(|(value, least)| value > least),
        "Lt" => number(value).zip(number(values.next())).is_some_and(|(value, most)| value < most),
        _ => false,
    }
}

/// A port without an address, or with the wildcard address, is taken on all addresses.
fn collide(one: &(String, String, i64), other: &(String, String, i64)) -> bool {
    let any = |address: &str| matches!(address, "" | "0.0.0.0");
    (&one.0, one.2) == (&other.0, other.2) && (one.1 == other.1 || any(&one.1) || any(&other.1))
}

/// Protocol, address and number of the node's ports that a pod takes.
fn ports(pod: &Object) -> BTreeSet<(String, String, i64)> {
    let ports = spec::containers(pod).flat_map(|(_, container)| container.items("/ports"));
    let taken = ports.filter_map(|port| {
        let number = port.int("/hostPort").filter(|number| *number > 0)?;
        let protocol = port["protocol"].as_str().unwrap_or("TCP");
        Some((protocol.to_owned(), port.text("/hostIP").to_owned(), number))
    });
    taken.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(uid: &str, cpu: &str, spec: Value) -> Object {
        let mut pod = json!({"metadata": {"uid": uid}, "spec": spec});
        pod["spec"]["containers"] = json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
        pod
    }

    fn place(node: &Object) -> Place<'_> {
        Place { node, pressure: &[], unsafe_sysctls: &[], shutting_down: false }
    }

    #[test]
    fn only_what_fits() {
        let node = json!({
            "metadata": {"labels": {"disk": "ssd"}}, "status": {"allocatable": {"cpu": "2", "pods": "2"}},
        });
        let admitted = Admitted::default();
        let admit =
            |pod: Object| admitted.admit(&pod, &place(&node)).map_err(|verdict| (verdict.reason, verdict.message));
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
    fn kernel_settings_and_pressure() {
        let node = json!({});
        let with = |name: &str| pod("a", "0", json!({"securityContext": {"sysctls": [{"name": name, "value": "1"}]}}));
        assert_eq!(refusal(&with("net.ipv4.tcp_syncookies"), &place(&node), &[]), None);
        let text = "forbidden sysctl: \"kernel.msgmax\" not allowlisted";
        assert_eq!(refusal(&with("kernel.msgmax"), &place(&node), &[]), Some(("SysctlForbidden".into(), text.into())));
        let allowing = Place { unsafe_sysctls: &["kernel.msg*".into()], ..place(&node) };
        assert_eq!(refusal(&with("kernel.msgmax"), &allowing, &[]), None);

        let short = Place { pressure: &["MemoryPressure"], ..place(&node) };
        assert_eq!(refusal(&pod("a", "1", json!({})), &short, &[]), None);
        let text = "The node had condition: [MemoryPressure]. ";
        assert_eq!(refusal(&pod("a", "0", json!({})), &short, &[]), Some(("Evicted".into(), text.into())));
    }

    #[test]
    fn host_ports_collide_through_the_wildcard_address() {
        let with = |ip: &str| json!({"spec": {"containers": [{"ports": [{"hostPort": 80, "hostIP": ip}]}]}});
        let collides = |one, other| refusal(&with(one), &place(&json!({})), &[Arc::new(with(other))]).is_some();
        assert!(collides("", "10.0.0.1") && collides("10.0.0.1", "0.0.0.0") && !collides("10.0.0.1", "10.0.0.2"));
    }

    #[test]
    fn huge_pages_of_an_unlisted_size_do_not_fit() {
        let pod = json!({"spec": {"containers": [{"resources": {"requests": {"hugepages-32Mi": "32Mi"}}}]}});
        assert_eq!(fits(&pod, &json!({}), &[]).unwrap().0, "OutOfhugepages-32Mi");
    }
}
