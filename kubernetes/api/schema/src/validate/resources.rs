//! Validation of resource names and quantities: CPU, memory, storage and a quota's object counts.

use std::collections::{BTreeSet, HashMap, HashSet};

use serde_json::Value;

use super::at::{At, quantity};
use super::formats;
use crate::Quantity;
use crate::go_format::quote;

const CONTAINER_RESOURCES: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
const OBJECT_COUNTS: [&str; 9] = [
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];
const QUOTA_RESOURCES: [&str; 7] = [
    "requests.cpu",
    "requests.memory",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
    "requests.storage",
];

pub fn is_huge_page(name: &str) -> bool {
    name.starts_with("hugepages-")
}

fn is_quota_huge_page(name: &str) -> bool {
    is_huge_page(name) || name.starts_with("requests.hugepages-")
}

pub fn is_quota_resource(name: &str) -> bool {
    CONTAINER_RESOURCES.contains(&name)
        || OBJECT_COUNTS.contains(&name)
        || QUOTA_RESOURCES.contains(&name)
        || is_quota_huge_page(name)
}

/// Whether Kubernetes itself defines the resource, as opposed to a device plugin (`IsNativeResource`).
pub fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

pub fn is_extended(name: &str) -> bool {
    !is_native(name)
        && !name.starts_with("requests.")
        && formats::qualified_name(&format!("requests.{name}")).is_empty()
}

/// Whether the resource's limit may exceed its request.
pub fn is_overcommit_allowed(name: &str) -> bool {
    is_native(name) && !is_huge_page(name)
}

/// Validates a resource name and returns whether it is valid. `at` is the quantity stored under that name.
pub fn resource_name(at: At<'_>, name: &str) -> bool {
    let before = at.count();
    for error in formats::qualified_name(name) {
        at.invalid_as(name, &error);
    }
    if at.count() == before && !name.contains('/') && !is_quota_resource(name) && name != "storage" {
        at.invalid_as(name, "must be a standard resource type or fully qualified");
    }
    at.count() == before
}

pub fn container_resource_name(at: At<'_>, name: &str) {
    resource_name(at, name);
    if !name.contains('/') {
        if !CONTAINER_RESOURCES.contains(&name) && !is_huge_page(name) {
            at.invalid_as(name, "must be a standard resource for containers");
        }
    } else if !is_native(name) && !is_extended(name) {
        at.invalid_as(name, "doesn't follow extended resource name standard");
    }
}

fn pod_resource_name(at: At<'_>, name: &str) {
    if resource_name(at, name) && !["cpu", "memory"].contains(&name) && !is_huge_page(name) {
        at.unsupported_as(quote(name), &["cpu", "hugepages-", "memory"]);
    }
}

pub fn quota_resource_name(at: At<'_>, name: &str) {
    resource_name(at, name);
    if !name.contains('/') && !is_quota_resource(name) {
        at.invalid_as(name, "must be a standard resource for quota");
    }
}

pub fn not_negative(at: At<'_>) {
    if at.quantity().is_negative() {
        at.invalid("must be greater than or equal to 0");
    }
}

pub fn positive(at: At<'_>) {
    let amount = at.quantity();
    if amount.is_negative() || amount.is_zero() {
        at.invalid("must be greater than zero");
    }
}

/// Validates a resource quantity: it must be non-negative, and an integer for object counts and extended resources.
pub fn quantity_value(at: At<'_>, name: &str) {
    not_negative(at);
    if (OBJECT_COUNTS.contains(&name) || is_extended(name)) && at.quantity().milli_value() % 1000 != 0 {
        at.invalid("must be an integer");
    }
}

/// Rejects a negative quantity with the message of upstream's `validateBasicResource`.
pub fn basic_resource(at: At<'_>) {
    if at.quantity().value() < 0 {
        at.invalid_as(at.quantity().value(), "must be a valid resource quantity");
    }
}

/// Checks that are relaxed because the old pod already violates them.
#[derive(Clone, Copy, Default)]
pub struct Options {
    pub indivisible_huge_pages: bool,
}

pub fn requirements(at: At<'_>, is_pod_level: bool, claims: &BTreeSet<&str>, options: Options) {
    let name = if is_pod_level { pod_resource_name } else { container_resource_name };
    let limits = at.at("limits");
    let requests = at.at("requests");
    let mut has_compute = false;
    let mut has_huge_pages = false;
    let mut note = |resource: &str, amount: At<'_>| {
        if is_huge_page(resource) {
            has_huge_pages = true;
            if !options.indivisible_huge_pages && !is_divisible(resource, amount.quantity()) {
                let text = amount.text();
                amount.invalid(&format!("{text} is not positive integer multiple of {resource}"));
            }
        }
        has_compute |= ["cpu", "memory"].contains(&resource);
    };
    for (resource, limit) in limits.entries() {
        name(limit, resource);
        quantity_value(limit, resource);
        note(resource, limit);
    }
    for (resource, request) in requests.entries() {
        name(request, resource);
        quantity_value(request, resource);
        match limits.value.get(resource) {
            Some(limit) => {
                let requested = request.quantity();
                let max = quantity(limit);
                let max_text = limit.as_str().unwrap_or("");
                if requested != max && !is_overcommit_allowed(resource) {
                    requests.invalid_as(request.text(), &format!("must be equal to {resource} limit of {max_text}"));
                } else if requested > max {
                    let detail = format!("must be less than or equal to {resource} limit of {max_text}");
                    requests.invalid_as(request.text(), &detail);
                }
            }
            None if !is_overcommit_allowed(resource) => {
                limits.required("Limit must be set for non overcommitable resources")
            }
            None => {}
        }
        note(resource, request);
    }
    if has_huge_pages && !has_compute {
        at.forbidden("HugePages require cpu or memory");
    }
    resource_claims(at.at("claims"), claims);
}

fn is_divisible(resource: &str, amount: Quantity) -> bool {
    let Ok(page) = resource.trim_start_matches("hugepages-").parse::<Quantity>() else { return false };
    page.value() > 0 && page.milli_value() % 1000 == 0 && amount.value() % page.value() == 0
}

/// Checks that a container refers only to resource claims of its pod.
fn resource_claims(at: At<'_>, pod_claims: &BTreeSet<&str>) {
    let mut seen: HashSet<String> = HashSet::new();
    // How many entries name one request of each claim.
    let mut partial: HashMap<&str, usize> = HashMap::new();
    for claim in at.items() {
        let name = claim.at("name").text();
        let request = claim.at("request");
        if name.is_empty() {
            claim.required("");
            continue;
        }
        if seen.contains(name) {
            claim.duplicate_as(name, "");
        } else {
            let mut key = name.to_owned();
            if !request.is_empty() {
                request.check_format(formats::dns_label);
                key = format!("{name}/{}", request.text());
                *partial.entry(name).or_default() += 1;
            }
            if seen.contains(&key) {
                claim.duplicate_as(key.as_str(), "");
            } else if request.is_empty() {
                for _ in 0..partial.get(name).copied().unwrap_or(0) {
                    claim.duplicate_as(name, "");
                }
            }
            seen.insert(key);
        }
        if !pod_claims.contains(name) {
            let known: Vec<&str> = pod_claims.iter().copied().collect();
            let which = if known.is_empty() { " which is empty".to_owned() } else { format!(": {}", known.join(", ")) };
            claim.not_found(name, &format!("must be one of the names in pod.spec.resourceClaims{which}"));
        }
    }
}

/// Returns the peak total of a pod's container requests or limits (`kind`), including init containers and sidecars.
pub fn container_total(spec: &Value, kind: &str, resource: &str) -> Quantity {
    let of = |container: &Value| {
        container.pointer(&format!("/resources/{kind}/{}", resource.replace('/', "~1"))).map(quantity)
    };
    let zero = Quantity::new(0, crate::Format::Decimal);
    let containers = |name: &str| spec.get(name).and_then(Value::as_array).into_iter().flatten();
    let mut sidecars = zero;
    let mut peak = zero;
    for container in containers("initContainers") {
        let amount = of(container).unwrap_or(zero);
        if container["restartPolicy"] == "Always" {
            sidecars += amount;
            peak = peak.max(sidecars);
        } else {
            peak = peak.max(sidecars + amount);
        }
    }
    let running = containers("containers").filter_map(of).fold(sidecars, |sum, amount| sum + amount);
    running.max(peak)
}
