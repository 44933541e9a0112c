//! Validation of pods and pod templates (`pkg/apis/core/validation`).

mod container;
mod env;
mod handler;
mod mounts;
mod placement;
mod projected;
mod resize;
mod rules;
mod security;
mod status;
mod update;
mod volume;

use serde_json::Value;

use super::at::At;
use super::{amounts, formats, ip, meta};
use crate::ObjectExt;
pub use container::{containers, protocol};
pub use handler::port;
pub use placement::{node_selector, taint_effect, tolerations};
pub use resize::resized;
pub use rules::{Rules, has_invalid_node_values};
pub use status::status_updated;
pub use update::{ephemeral_updated, keep, updated};
pub use volume::{driver_name, kind_in_messages, path_without_backsteps, source};

pub const MIRROR: &str = "kubernetes.io/config.mirror";

/// Validates a new pod.
pub fn created(pod: At<'_>) {
    let rules = Rules::of_pod(None);
    whole(pod, &rules);
    let spec = pod.at("spec");
    if !spec.at("ephemeralContainers").is_empty() {
        spec.at("ephemeralContainers").forbidden("cannot be set on create");
    }
    if !spec.at("nodeName").is_empty() && !spec.at("schedulingGates").is_empty() {
        spec.at("nodeName").forbidden("cannot be set until all schedulingGates have been cleared");
    }
    security::annotations_agree(pod.at("metadata").at("annotations"), spec);
}

/// Validates a pod's metadata and spec, on create and on update.
fn whole(pod: At<'_>, rules: &Rules<'_>) {
    let (metadata, spec_at) = (pod.at("metadata"), pod.at("spec"));
    meta::created(metadata, true, formats::dns_subdomain);
    annotations(metadata.at("annotations"), spec_at, rules);
    spec(spec_at, Some(metadata), rules);
    if spec_at.at("serviceAccountName").is_empty() {
        for volume in spec_at.at("volumes").items() {
            for source in volume.at("projected").at("sources").items() {
                if source.at("serviceAccountToken").is_set() {
                    source
                        .at("serviceAccountToken")
                        .forbidden("must not be specified when serviceAccountName is not set");
                }
            }
        }
    }
    for kind in ["containers", "initContainers"] {
        spec_at.at(kind).items().for_each(container::trimmed_image);
    }
}

/// Validates a workload's pod template. `old` is the template before the update.
pub fn template(template: At<'_>, old: Option<&Value>) {
    let rules = Rules::of_template(old);
    template_by(template, &rules);
}

fn template_by(template: At<'_>, rules: &Rules<'_>) {
    let metadata = template.at("metadata");
    // Upstream's field paths for labels and annotations omit `metadata`.
    meta::labels(metadata.at("labels").under(template, "labels"));
    let notes = metadata.at("annotations").under(template, "annotations");
    meta::annotations(notes);
    annotations(notes, template.at("spec"), rules);
    spec(template.at("spec"), None, rules);
    security::annotations_agree(metadata.at("annotations"), template.at("spec"));
    let ephemeral = template.at("spec").at("ephemeralContainers");
    if !ephemeral.is_empty() {
        ephemeral.forbidden("ephemeral containers not allowed in pod template");
    }
}

/// Validates the pod annotations that Kubernetes interprets.
fn annotations(at: At<'_>, spec: At<'_>, rules: &Rules<'_>) {
    let mirror = at.key(MIRROR);
    if mirror.is_set() && spec.at("nodeName").is_empty() {
        mirror.invalid("must set spec.nodeName if mirror pod annotation is set");
    }
    let tolerated = at.at("scheduler.alpha.kubernetes.io/tolerations");
    if !tolerated.is_empty()
        && let Err(error) = serde_json::from_str::<Vec<Value>>(tolerated.text())
    {
        at.invalid_as("scheduler.alpha.kubernetes.io/tolerations", &error.to_string());
    }
    let cost = at.key("controller.kubernetes.io/pod-deletion-cost");
    if cost.is_set() && !rules.allows_invalid_deletion_cost && !is_deletion_cost(cost.text()) {
        cost.invalid("must be a 32bit integer");
    }
    security::annotations(at, spec);
}

pub fn is_deletion_cost(text: &str) -> bool {
    (text == "0" || text.starts_with(|c| matches!(c, '-' | '1'..='9'))) && text.parse::<i32>().is_ok()
}

pub fn spec<'a>(at: At<'a>, metadata: Option<At<'a>>, rules: &Rules<'_>) {
    let grace = at.at("terminationGracePeriodSeconds");
    if !grace.is_set() {
        grace.required("");
    }
    let volumes = volume::volumes(at.at("volumes"), metadata, rules);
    let claims: Vec<&str> =
        at.at("resourceClaims").items().map(|claim| claim.at("name").text()).filter(|name| !name.is_empty()).collect();
    resource_claims(at.at("resourceClaims"), metadata);
    let pod = container::Pod { spec: at, volumes: &volumes, claims: &claims, rules };
    containers(&pod);
    container::init_containers(&pod);
    container::ephemeral_containers(&pod);
    pod_resources(at, &claims, rules);
    host_ports(at, rules);
    let restart = at.at("restartPolicy");
    if restart.need() {
        restart.one_of(&["Always", "OnFailure", "Never"]);
    }
    if at.at("dnsPolicy").need() {
        at.at("dnsPolicy").one_of(&["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"]);
    }
    meta::labels(at.at("nodeSelector"));
    security::of_pod(at, rules);
    placement::affinity(at.at("affinity"), rules);
    dns_config(at);
    for gate in at.at("readinessGates").items() {
        gate.at("conditionType").checked(formats::qualified_name);
    }
    scheduling_gates(at.at("schedulingGates"));
    placement::spread_constraints(at.at("topologySpreadConstraints"), rules);
    security::host_process(at);
    security::host_users(at, rules);
    hostname_override(at);
    at.at("serviceAccountName").if_set(formats::dns_subdomain);
    at.at("nodeName").if_set(formats::dns_subdomain);
    if at.at("activeDeadlineSeconds").is_set() {
        at.at("activeDeadlineSeconds").within(1, i64::from(i32::MAX));
    }
    at.at("hostname").if_set(formats::dns_label);
    at.at("subdomain").if_set(formats::dns_label);
    tolerations(at.at("tolerations"));
    for alias in at.at("hostAliases").items() {
        ip::legacy_address(alias.at("ip"), &[]);
        alias.at("hostnames").items().for_each(|name| name.checked(formats::dns_subdomain));
    }
    at.at("priorityClassName").if_set(formats::dns_subdomain);
    if at.at("runtimeClassName").is_set() {
        at.at("runtimeClassName").checked(formats::dns_subdomain);
    }
    if at.at("preemptionPolicy").is_set() && at.at("preemptionPolicy").need() {
        at.at("preemptionPolicy").one_of(&["PreemptLowerPriority", "Never"]);
    }
    overhead(at.at("overhead"));
    operating_system(at);
    if at.at("schedulingGroup").is_set() {
        let group = at.at("schedulingGroup").at("podGroupName");
        if group.is_set() {
            group.checked(formats::dns_subdomain);
        } else {
            group.invalid_as(Value::Null, "must specify one of: `podGroupName`");
        }
    }
    env::file_volumes(at);
}

fn overhead(at: At<'_>) {
    for (name, amount) in at.entries() {
        let amount = amount.under(at.at("limits"), name).as_key(name);
        amounts::container_resource_name(amount, name);
        amounts::amount(amount, name);
    }
}

fn resource_claims(at: At<'_>, metadata: Option<At<'_>>) {
    let mut seen: Vec<&str> = Vec::new();
    let is_mirror = metadata.is_some_and(|metadata| metadata.at("annotations").at(MIRROR).is_set());
    for claim in at.items() {
        if is_mirror {
            claim.nowhere().forbidden("static pods do not support resource claims");
            continue;
        }
        let name = claim.at("name");
        if name.is_empty() {
            name.required("");
        } else if seen.contains(&name.text()) {
            name.duplicate();
        } else {
            name.checked(formats::dns_label);
            seen.push(name.text());
        }
        let (direct, template) = (claim.at("resourceClaimName"), claim.at("resourceClaimTemplateName"));
        let shown = || serde_json::json!({"Name": name.text(), "ResourceClaimName": direct.value, "ResourceClaimTemplateName": template.value});
        if direct.is_set() && template.is_set() {
            claim.invalid_as(
                shown(),
                "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified",
            );
        }
        if !direct.is_set() && !template.is_set() {
            claim.invalid_as(shown(), "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`");
        }
        for name in [direct, template] {
            if name.is_set() {
                name.checked(formats::dns_subdomain);
            }
        }
    }
}

fn pod_resources(spec: At<'_>, claims: &[&str], rules: &Rules<'_>) {
    let at = spec.at("resources");
    if !at.is_set() {
        return;
    }
    if spec.at("os").at("name").text() == "windows" {
        return at.forbidden("may not be set for a windows pod");
    }
    if at.at("claims").is_set() {
        at.at("claims").forbidden("claims may not be set for Resources at pod-level");
    }
    amounts::requirements(at, true, claims, rules.amounts());
    for (name, request) in at.at("requests").entries() {
        let sum = amounts::of_containers(spec.value, "requests", name);
        if sum > request.quantity() {
            request.invalid(&format!("must be greater than or equal to aggregate container requests of {sum}"));
        }
    }
    for (name, limit) in at.at("limits").entries().filter(|(name, _)| amounts::is_huge_page(name)) {
        let sum = amounts::of_containers(spec.value, "limits", name);
        if sum > limit.quantity() {
            limit.invalid(&format!("must be greater than or equal to aggregate container limits of {sum}"));
        }
    }
    for (index, container) in spec.at("containers").items().enumerate() {
        for (name, limit) in container.at("resources").at("limits").entries() {
            let most = at.at("limits").at(name);
            if most.is_set() && limit.quantity() > most.quantity() {
                let place = at.at("containers").item(index).key(name).at("limits");
                place.invalid_as(limit.text(), &format!("must be less than or equal to pod limits of {}", most.text()));
            }
        }
    }
}

fn host_ports(spec: At<'_>, rules: &Rules<'_>) {
    if !spec.at("hostNetwork").flag() {
        return;
    }
    for container in spec.at("containers").items() {
        for port in container.at("ports").items() {
            let (host, inside) = (port.at("hostPort"), port.at("containerPort"));
            if (rules.is_pod || host.int() != 0) && host.int() != inside.int() {
                host.invalid_as(host.int(), "must match `containerPort` when `hostNetwork` is true");
            }
        }
    }
}

fn dns_config(spec: At<'_>) {
    let at = spec.at("dnsConfig");
    if spec.at("dnsPolicy").text() == "None" {
        if !at.is_set() {
            return at.required("must provide `dnsConfig` when `dnsPolicy` is None");
        }
        if at.at("nameservers").is_empty() {
            let why = "must provide at least one DNS nameserver when `dnsPolicy` is None";
            return at.at("nameservers").required(why);
        }
    }
    let (servers, searches) = (at.at("nameservers"), at.at("searches"));
    if servers.len() > 3 {
        servers.invalid("must not have more than 3 nameservers");
    }
    servers.items().for_each(|server| {
        ip::legacy_address(server, &[]);
    });
    if searches.len() > 32 {
        searches.invalid("must not have more than 32 search paths");
    }
    let chars: usize = searches.texts().map(|text| text.len() + 1).sum();
    if chars > 2049 {
        searches.invalid("must not have more than 2048 characters (including spaces) in the search list");
    }
    for search in searches.items().filter(|search| search.text() != ".") {
        let text = search.text().strip_suffix('.').unwrap_or(search.text());
        for fault in formats::dns_subdomain_with_underscore(text) {
            search.invalid_as(text, &fault);
        }
    }
    for option in at.at("options").items().filter(|option| option.at("name").is_empty()) {
        option.required("must not be empty");
    }
}

fn scheduling_gates(at: At<'_>) {
    let mut seen: Vec<&str> = Vec::new();
    for gate in at.items() {
        let name = gate.at("name").text();
        for fault in formats::qualified_name(name) {
            gate.invalid_as(name, &fault);
        }
        if seen.contains(&name) {
            gate.duplicate_as(name, "");
        }
        seen.push(name);
    }
}

fn hostname_override(spec: At<'_>) {
    let at = spec.at("hostnameOverride");
    if !at.is_set() {
        return;
    }
    if spec.at("setHostnameAsFQDN").flag() {
        at.forbidden("may not be specified when setHostnameAsFQDN is true");
    }
    if spec.at("hostNetwork").flag() {
        at.forbidden("may not be specified when hostNetwork is true");
    }
    if at.len() > 64 {
        at.too_long(64);
    }
    at.checked(formats::dns_subdomain);
}

fn operating_system(spec: At<'_>) {
    let at = spec.at("os");
    if !at.is_set() {
        return;
    }
    match at.at("name").text() {
        "" => at.at("name").required(""),
        "linux" => security::only_linux(spec),
        "windows" => security::only_windows(spec),
        name => at.unsupported_as(super::quote(name), &["linux", "windows"]),
    }
}

/// Iterates over init, regular and ephemeral containers, in the order of upstream's `VisitContainers`.
pub fn all_containers<'a>(spec: At<'a>) -> impl Iterator<Item = At<'a>> {
    ["initContainers", "containers", "ephemeralContainers"].into_iter().flat_map(move |kind| spec.at(kind).items())
}

/// Like [`all_containers`], for a plain JSON value.
pub fn all_in(spec: &Value) -> impl Iterator<Item = &Value> {
    ["/initContainers", "/containers", "/ephemeralContainers"].into_iter().flat_map(move |kind| spec.items(kind))
}
