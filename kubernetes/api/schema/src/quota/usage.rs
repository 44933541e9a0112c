//! An object's quota usage, and the quota scopes that it matches (`pkg/quota/v1/evaluator/core`).

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::amounts::{self, Amounts, Side, quantity};
use crate::pod_resources::{JsonPod, PodResourcesOptions, QosClass, compute_qos_class};
use crate::{Format, Object, ObjectExt, Quantity, time::Time};

const CLASS: &str = ".storageclass.storage.k8s.io/";
const DEVICES: &str = ".deviceclass.resource.k8s.io/devices";
const DEVICE_CLASS: &str = "deviceclass.resource.kubernetes.io/";
/// The number of devices charged for a request with allocation mode `All`.
const DEVICES_MAX: i64 = 32;

/// The quota evaluator for a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    Pods,
    Services,
    Claims,
    ResourceClaims,
    /// Resources that have only an object count quota.
    Others {
        names: Vec<String>,
    },
}

/// An object's usage and scopes.
#[derive(Debug, Clone)]
pub struct Usage {
    pub amounts: Amounts,
    /// For quota resources such as `cpu` or `limits.memory`, the containers that do not specify them.
    pub missing: BTreeMap<&'static str, BTreeSet<String>>,
    scopes: Scopes,
}

#[derive(Debug, Clone, Default)]
struct Scopes {
    is_pod: bool,
    is_terminating: bool,
    is_best_effort: bool,
    has_cross_namespace_affinity: bool,
    priority_class: String,
    attribute_classes: Option<BTreeSet<String>>,
}

impl Kind {
    pub fn of(group: &str, resource: &str) -> Self {
        match (group, resource) {
            ("", "pods") => Self::Pods,
            ("", "services") => Self::Services,
            ("", "persistentvolumeclaims") => Self::Claims,
            ("resource.k8s.io", "resourceclaims") => Self::ResourceClaims,
            _ => {
                let mut names = vec![match group {
                    "" => format!("count/{resource}"),
                    _ => format!("count/{resource}.{group}"),
                }];
                if group.is_empty()
                    && ["configmaps", "resourcequotas", "replicationcontrollers", "secrets"].contains(&resource)
                {
                    names.push(resource.to_owned());
                }
                Self::Others { names }
            }
        }
    }

    /// Whether this evaluator tracks the quota resource `name`.
    pub fn has(&self, name: &str) -> bool {
        let storage = ["persistentvolumeclaims", "requests.storage"];
        match self {
            Self::Pods => {
                let plain = name.strip_prefix("requests.").or_else(|| name.strip_prefix("limits.")).unwrap_or(name);
                let is_extended = name.strip_prefix("requests.").is_some_and(is_extended);
                ["count/pods", "pods"].contains(&name)
                    || ["cpu", "memory", "ephemeral-storage"].contains(&plain)
                    || name.starts_with("hugepages-")
                    || name.starts_with("requests.hugepages-")
                    || is_extended
            }
            Self::Services => {
                ["count/services", "services", "services.nodeports", "services.loadbalancers"].contains(&name)
            }
            Self::Claims => {
                let of_class = name.split_once(CLASS).map(|(_, resource)| resource);
                name == "count/persistentvolumeclaims" || storage.contains(&of_class.unwrap_or(name))
            }
            Self::ResourceClaims => name == "count/resourceclaims.resource.k8s.io" || name.ends_with(DEVICES),
            Self::Others { names } => names.iter().any(|own| own == name),
        }
    }

    pub fn usage(&self, object: &Object, now: Time) -> Usage {
        let mut usage = Usage { amounts: Amounts::new(), missing: BTreeMap::new(), scopes: Scopes::default() };
        let mut count = |name: &str, amount: i64| {
            usage.amounts.insert(name.to_owned(), Quantity::new(amount, Format::Decimal));
        };
        match self {
            Self::Pods => {
                count("count/pods", 1);
                if is_counted(object, now) {
                    count("pods", 1);
                    let options = PodResourcesOptions { use_status_resources: true, ..Default::default() };
                    let requests = amounts::pod_total(object, Side::Requests, &options);
                    let limits = amounts::pod_total(object, Side::Limits, &options);
                    usage.amounts.extend(compute_usage(&requests, &limits));
                }
                usage.missing = missing(object);
                usage.scopes = Scopes::of_pod(object);
            }
            Self::Services => {
                let ports = object.items("/spec/ports");
                let (is_load_balancer, allocates_node_ports) = match object.text("/spec/type") {
                    "LoadBalancer" => (true, object["spec"]["allocateLoadBalancerNodePorts"] != false),
                    kind => (false, kind == "NodePort"),
                };
                let chosen = ports.iter().filter(|port| port.int("/nodePort").is_some_and(|port| port != 0));
                let node_ports = match (allocates_node_ports, is_load_balancer) {
                    (true, _) => ports.len(),
                    (false, true) => chosen.count(),
                    (false, false) => 0,
                };
                count("count/services", 1);
                count("services", 1);
                count("services.loadbalancers", is_load_balancer.into());
                count("services.nodeports", i64::try_from(node_ports).unwrap_or(i64::MAX));
            }
            Self::Claims => {
                count("count/persistentvolumeclaims", 1);
                let class = object.annotation("volume.beta.kubernetes.io/storage-class");
                let class = class.unwrap_or_else(|| object.text("/spec/storageClassName"));
                let storage = |place: &str| object.pointer(place).map(quantity);
                let size = storage("/spec/resources/requests/storage");
                let size = size.max(storage("/status/allocatedResources/storage").filter(|_| size.is_some()));
                let one = Quantity::new(1, Format::Decimal);
                for (name, amount) in [("persistentvolumeclaims", Some(one)), ("requests.storage", size)] {
                    let Some(amount) = amount else { continue };
                    usage.amounts.insert(name.to_owned(), amount);
                    if !class.is_empty() {
                        usage.amounts.insert(format!("{class}{CLASS}{name}"), amount);
                    }
                }
                usage.scopes.attribute_classes = Some(attribute_classes(object));
            }
            Self::ResourceClaims => {
                count("count/resourceclaims.resource.k8s.io", 1);
                let mut devices: BTreeMap<String, i64> = BTreeMap::new();
                for request in object.items("/spec/devices/requests") {
                    // Only one subrequest is allocated, so each class is charged for its largest one.
                    let mut largest: BTreeMap<&str, i64> = BTreeMap::new();
                    for one in request.items("/firstAvailable").iter().chain(request.get("exactly")) {
                        let wanted = match one.text("/allocationMode") {
                            "All" => DEVICES_MAX,
                            _ => one.int("/count").unwrap_or(1),
                        };
                        let known = largest.entry(one.text("/deviceClassName")).or_default();
                        *known = (*known).max(wanted);
                    }
                    for (class, wanted) in largest {
                        *devices.entry(format!("{class}{DEVICES}")).or_default() += wanted;
                    }
                }
                devices.iter().for_each(|(name, wanted)| count(name, *wanted));
            }
            Self::Others { names } => names.iter().for_each(|name| count(name, 1)),
        }
        usage
    }
}

/// Whether this is an extended resource. Quota tracks those only with the `requests.` prefix.
fn is_extended(name: &str) -> bool {
    name.starts_with(DEVICE_CLASS) || name.contains('/') && !name.contains("kubernetes.io/")
}

/// Terminal pods, and pods whose deletion grace period has passed, use no quota (upstream's `QuotaV1Pod`).
fn is_counted(pod: &Object, now: Time) -> bool {
    if ["Failed", "Succeeded"].contains(&pod.text("/status/phase")) {
        return false;
    }
    let deleted = crate::time::parse(pod.text("/metadata/deletionTimestamp"));
    let grace = pod.int("/metadata/deletionGracePeriodSeconds");
    deleted.zip(grace).is_none_or(|(at, grace)| (now - at).whole_seconds() <= grace)
}

/// Maps requests and limits to quota resource names.
fn compute_usage(requests: &Amounts, limits: &Amounts) -> Amounts {
    let mut named = Amounts::new();
    let plain = ["cpu", "memory", "ephemeral-storage"];
    for (name, amount) in requests {
        let is_plain = plain.contains(&name.as_str()) || name.starts_with("hugepages-");
        if is_plain {
            named.insert(name.clone(), *amount);
        }
        if is_plain || is_extended(name) {
            named.insert(format!("requests.{name}"), *amount);
        }
    }
    for (name, amount) in limits.iter().filter(|(name, _)| plain.contains(&name.as_str())) {
        named.insert(format!("limits.{name}"), *amount);
    }
    named
}

fn missing(pod: &Object) -> BTreeMap<&'static str, BTreeSet<String>> {
    let mut missing: BTreeMap<&'static str, BTreeSet<String>> = BTreeMap::new();
    if pod["spec"]["resources"].as_object().is_some_and(|resources| !resources.is_empty()) {
        return missing;
    }
    for container in pod.items("/spec/containers").iter().chain(pod.items("/spec/initContainers")) {
        for (name, field, resource) in [
            ("cpu", "requests", "cpu"),
            ("memory", "requests", "memory"),
            ("requests.cpu", "requests", "cpu"),
            ("requests.memory", "requests", "memory"),
            ("limits.cpu", "limits", "cpu"),
            ("limits.memory", "limits", "memory"),
        ] {
            if container["resources"][field].get(resource).is_none() {
                missing.entry(name).or_default().insert(container.text("/name").to_owned());
            }
        }
    }
    missing
}

fn attribute_classes(claim: &Object) -> BTreeSet<String> {
    let places = [
        "/spec/volumeAttributesClassName",
        "/status/currentVolumeAttributesClassName",
        "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
    ];
    places.iter().map(|place| claim.text(place)).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// Whether a status update of a PersistentVolumeClaim changes its usage or scopes.
pub fn changes_claim(claim: &Object, old: &Object) -> bool {
    attribute_classes(claim) != attribute_classes(old)
        || claim["status"]["allocatedResources"]["storage"] != old["status"]["allocatedResources"]["storage"]
}

pub fn is_terminating(pod: &Object) -> bool {
    pod.int("/spec/activeDeadlineSeconds").is_some_and(|seconds| seconds >= 0)
}

impl Scopes {
    fn of_pod(pod: &Object) -> Self {
        let spec = &pod["spec"];
        let terms = ["podAffinity", "podAntiAffinity"].into_iter().flat_map(|kind| {
            let affinity = &spec["affinity"][kind];
            let required = affinity.items("/requiredDuringSchedulingIgnoredDuringExecution").iter();
            let preferred = affinity.items("/preferredDuringSchedulingIgnoredDuringExecution").iter();
            required.chain(preferred.map(|term| &term["podAffinityTerm"]))
        });
        let is_cross_namespace =
            |term: &Value| !term.items("/namespaces").is_empty() || term["namespaceSelector"].is_object();
        Self {
            is_pod: true,
            is_terminating: is_terminating(pod),
            is_best_effort: compute_qos_class(&JsonPod::new(pod)) == QosClass::BestEffort,
            has_cross_namespace_affinity: terms.into_iter().any(is_cross_namespace),
            priority_class: spec.text("/priorityClassName").to_owned(),
            attribute_classes: None,
        }
    }

    fn matches(&self, scope: &str, operator: &str, values: &[Value]) -> bool {
        let selects = |names: &BTreeSet<String>| match operator {
            "Exists" => !names.is_empty(),
            "DoesNotExist" => names.is_empty(),
            "In" => names.iter().any(|name| values.iter().any(|value| value == name)),
            "NotIn" => names.is_empty() || names.iter().any(|name| values.iter().all(|value| value != name)),
            _ => false,
        };
        if let Some(classes) = &self.attribute_classes {
            return scope == "VolumeAttributesClass" && selects(classes);
        }
        let class = (!self.priority_class.is_empty()).then(|| self.priority_class.clone());
        self.is_pod
            && match scope {
                "Terminating" => self.is_terminating,
                "NotTerminating" => !self.is_terminating,
                "BestEffort" => self.is_best_effort,
                "NotBestEffort" => !self.is_best_effort,
                "CrossNamespacePodAffinity" => self.has_cross_namespace_affinity,
                "PriorityClass" => selects(&class.into_iter().collect()),
                _ => false,
            }
    }
}

impl Usage {
    /// Whether the object matches all scopes of the quota.
    pub fn is_of(&self, quota: &Object) -> bool {
        let scopes = quota.items("/spec/scopes").iter().filter_map(Value::as_str);
        let mut selectors = quota.items("/spec/scopeSelector/matchExpressions").iter();
        scopes.into_iter().all(|scope| self.scopes.matches(scope, "Exists", &[]))
            && selectors.all(|selector| {
                let scope = selector.text("/scopeName");
                let operator = selector.text("/operator");
                self.scopes.matches(scope, operator, selector.items("/values"))
            })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pod_overhead_is_charged_to_requests_and_to_limits_that_are_set() {
        let pod = json!({"spec": {
            "containers": [{"name": "a", "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "2"}}}],
            "overhead": {"cpu": "100m", "memory": "1Mi"},
        }});
        assert_eq!(
            amounts::print(&Kind::Pods.usage(&pod, Time::UNIX_EPOCH).amounts),
            "count/pods=1,cpu=1100m,limits.cpu=2100m,memory=1Mi,pods=1,requests.cpu=1100m,requests.memory=1Mi"
        );
    }
}
