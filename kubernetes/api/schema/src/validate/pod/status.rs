//! Validation of pod status updates.

use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::Options;
use super::update::annotations_update;
use crate::ObjectExt;
use crate::validate::at::At;
use crate::validate::{formats, ip, meta};

const STATUSES: [(&str, &str); 3] = [
    ("containerStatuses", "containers"),
    ("initContainerStatuses", "initContainers"),
    ("ephemeralContainerStatuses", "ephemeralContainers"),
];

pub fn status_update<'a>(pod: At<'a>, old: At<'a>) {
    let options = Options::of_pod(Some(old.value));
    meta::update(pod.at("metadata"), old.at("metadata"));
    annotations_update(pod, old, &options);
    let status = pod.at("status");
    let before = old.at("status");
    for condition in status.at("conditions").items() {
        observed_generation(condition.at("observedGeneration"));
        let kind = condition.at("type");
        if !["PodScheduled", "Ready", "Initialized"].contains(&kind.text()) {
            kind.renamed("Type").check_format(formats::qualified_name);
        }
    }
    if pod.at("spec").at("nodeName").text() != old.at("spec").at("nodeName").text() {
        status.at("nodeName").forbidden("may not be changed directly");
    }
    let node = status.at("nominatedNodeName");
    if !node.is_empty() && node.text() != before.at("nominatedNodeName").text() {
        node.check_format(formats::dns_subdomain);
        if !old.at("spec").at("nodeName").is_empty() {
            node.forbidden("may not be set on pods that are already bound to a node");
        }
    }
    observed_generation(status.at("observedGeneration"));
    status.at("qosClass").immutable_string(before.at("qosClass"));
    for (kind, containers) in STATUSES {
        container_state_transitions(status.at(kind), before.at(kind), old.at("spec"), containers);
    }
    claims(pod);
    addresses(status, before);
    for (kind, _) in STATUSES {
        users(status.at(kind), pod.at("spec").at("os"));
    }
    for (kind, containers) in STATUSES {
        let extended = status.at("extendedResourceClaimStatus");
        allocated_resources_status(status.at(kind), pod.at("spec").at(containers), extended);
    }
}

fn observed_generation(at: At<'_>) {
    if at.int() < 0 {
        at.invalid("must be a non-negative integer");
    }
}

/// Checks that a terminated container stays terminated unless it may restart (`ValidateContainerStateTransition`).
fn container_state_transitions(new: At<'_>, old: At<'_>, spec: At<'_>, kind: &'static str) {
    let containers = || spec.value.items("/containers").iter().chain(spec.value.items("/initContainers"));
    let restarts_all = |container: &Value| {
        container.items("/restartPolicyRules").iter().any(|rule| rule["action"] == "RestartAllContainers")
    };
    let is_ephemeral = kind == "ephemeralContainers";
    if !is_ephemeral && containers().any(restarts_all) {
        return;
    }
    let running = LazyCell::new(|| {
        let running = new.items().filter(|status| !status.at("state").at("terminated").is_set());
        running.map(|status| status.at("name").text()).collect::<HashSet<&str>>()
    });
    let specs = LazyCell::new(|| spec.at(kind).by_name());
    for (index, before) in old.items().enumerate() {
        let ended = before.at("state").at("terminated");
        if !ended.is_set() {
            continue;
        }
        let name = before.at("name").text();
        if !running.contains(name) {
            continue;
        }
        let code = ended.at("exitCode").int();
        if is_ephemeral || !specs.get(name).is_some_and(|container| restarts(container.value, spec, code)) {
            new.item(index).at("state").forbidden("may not be transitioned to non-terminated state");
        }
    }
}

/// Whether a container restarts after it exits with this code.
fn restarts(container: &Value, spec: At<'_>, code: i64) -> bool {
    for rule in container.items("/restartPolicyRules").iter().filter(|rule| rule["action"] == "Restart") {
        let is_listed = rule.items("/exitCodes/values").iter().any(|value| value.as_i64() == Some(code));
        if (rule.text("/exitCodes/operator") == "In") == is_listed {
            return true;
        }
    }
    let policy = match container.text("/restartPolicy") {
        "" => spec.at("restartPolicy").text(),
        policy => policy,
    };
    policy == "Always" || (policy == "OnFailure" && code != 0)
}

fn claims(pod: At<'_>) {
    let status = pod.at("status");
    let wanted = pod.at("spec").at("resourceClaims").texts_of("name");
    let mut seen: HashSet<&str> = HashSet::new();
    for claim in status.at("resourceClaimStatuses").items() {
        let name = claim.at("name");
        if !wanted.contains(name.text()) {
            name.invalid("must match the name of an entry in `spec.resourceClaims`");
        }
        if !seen.insert(name.text()) {
            name.duplicate();
        }
        if claim.at("resourceClaimName").is_set() {
            claim.at("resourceClaimName").check_format(formats::dns_subdomain);
        }
    }
    let extended = status.at("extendedResourceClaimStatus");
    if !extended.is_set() {
        return;
    }
    let mappings = extended.at("requestMappings");
    if mappings.is_empty() {
        mappings.required("at least one request mapping is required");
    }
    let mut mapped: HashSet<&Value> = HashSet::new();
    let mut containers: HashMap<&str, &Value> = HashMap::new();
    for container in super::all_container_values(pod.at("spec").value) {
        containers.entry(container.text("/name")).or_insert(container);
    }
    for mapping in mappings.items() {
        let container = mapping.at("containerName");
        let resource = mapping.at("resourceName");
        match containers.get(container.text()) {
            None => {
                container.invalid("must match the name of an entry in spec.initContainers.name or spec.containers.name")
            }
            Some(found) if found.map("/resources/requests").is_none_or(|all| !all.contains_key(resource.text())) => {
                resource.invalid("must match the extended resource name of an entry in spec.initContainers.resources.requests or spec.containers.resources.requests");
            }
            Some(_) => {}
        }
        mapping.at("requestName").under(extended, "requestName").check_format(formats::dns_label);
        if !mapped.insert(mapping.value) {
            [container, resource, mapping.at("requestName")].into_iter().for_each(At::duplicate);
        }
    }
    if extended.at("resourceClaimName").require() {
        extended.at("resourceClaimName").check_format(formats::dns_subdomain);
    }
}

fn addresses(status: At<'_>, before: At<'_>) {
    let first = status.at("hostIPs").item(0).at("ip");
    for kind in ["podIPs", "hostIPs"] {
        let list = status.at(kind);
        if kind == "hostIPs" && !list.is_empty() && first.text() != status.at("hostIP").text() {
            first.invalid("must be equal to `hostIP`");
        }
        let old = before.at(kind).texts_of("ip");
        for item in list.items() {
            ip::legacy_address(item.with(item.at("ip").value), &old);
        }
        let all = || list.items().map(|address| address.at("ip").text());
        if list.len() > 1 && (list.len() > 2 || !ip::is_dual_stack(all())) {
            let rendered: Vec<Value> = all().map(|ip| serde_json::json!({"IP": ip})).collect();
            list.invalid_as(rendered, "may specify no more than one IP for each IP family");
        }
    }
}

fn users(list: At<'_>, os: At<'_>) {
    for status in list.items() {
        let user = status.at("user").at("linux");
        if !user.is_set() {
            continue;
        }
        if os.at("name").text() == "windows" {
            user.forbidden("cannot be set for a windows pod");
            continue;
        }
        // An image may name any user that Linux allows, which is more than `runAsUser` does.
        let uid = user.at("uid");
        uid.each(formats::within(uid.int(), 0, u32::MAX.into()));
        for id in std::iter::once(user.at("gid")).chain(user.at("supplementalGroups").items()) {
            id.each(formats::user_id(id.int()));
        }
    }
}

/// Validates `allocatedResourcesStatus`, which may only name the container's own requests and claims.
fn allocated_resources_status(list: At<'_>, containers: At<'_>, extended: At<'_>) {
    let of_extended = LazyCell::new(|| {
        let claim = extended.at("resourceClaimName").text();
        let names = extended.at("requestMappings").items().map(|mapping| {
            (mapping.at("containerName").text(), format!("claim:{claim}/{}", mapping.at("requestName").text()))
        });
        names.collect::<HashSet<(&str, String)>>()
    });
    let containers = LazyCell::new(|| containers.by_name());
    for status in list.items() {
        let resources = status.at("allocatedResourcesStatus");
        if resources.is_empty() {
            continue;
        }
        let container = containers.get(status.at("name").text());
        let claims = container.into_iter().flat_map(|container| container.at("resources").at("claims").items());
        let claims: HashSet<String> = claims
            .map(|claim| match (claim.at("name").text(), claim.at("request").text()) {
                (of, "") => format!("claim:{of}"),
                (of, request) => format!("claim:{of}/{request}"),
            })
            .collect();
        for resource in resources.items() {
            let name = resource.at("name");
            if let Some(container) = container {
                let (is_known, detail) = if name.text().starts_with("claim:") {
                    (
                        claims.contains(name.text())
                            || of_extended.contains(&(status.at("name").text(), name.text().to_owned())),
                        "must match one of the container's resource claims in a format 'claim:<claimName>/<request>' or 'claim:<claimName>' if request is empty",
                    )
                } else {
                    let requests = container.at("resources").at("requests");
                    (requests.value.get(name.text()).is_some(), "must match one of the container's resource requests")
                };
                if !is_known {
                    name.invalid(detail);
                }
            }
            let mut seen: HashSet<&str> = HashSet::new();
            for device in resource.at("resources").items() {
                device.at("health").one_of(&["Healthy", "Unhealthy", "Unknown"]);
                match device.at("message") {
                    message if message.value == "" => message.required("must be non-empty if specified"),
                    message if message.len() > 1024 => message.too_long(1024),
                    _ => {}
                }
                let id = device.at("resourceID");
                if !seen.insert(id.text()) {
                    id.duplicate();
                }
            }
        }
    }
}
