//! Validation of pods and pod templates (`pkg/apis/core/validation`).

mod container;
mod env;
mod handler;
mod mounts;
mod options;
mod projected;
mod resize;
mod scheduling;
mod security;
mod status;
#[cfg(test)]
mod tests;
mod update;
mod volume;

use std::collections::{BTreeSet, HashSet};

use serde_json::Value;

use super::at::At;
use super::{formats, ip, meta, resources};
use crate::ObjectExt;
use crate::go_format::quote;
pub use container::{containers, protocol};
pub use handler::port;
pub use options::{Options, has_invalid_node_values};
pub use resize::resize;
pub use scheduling::{node_selector, taint_effect, tolerations};
pub use status::status_update;
pub use update::{ephemeral_containers_update, reset_field, update};
pub use volume::{driver_name, path_without_backsteps, source, source_name_in_errors};

pub const MIRROR: &str = "kubernetes.io/config.mirror";

/// Validates a new pod.
pub fn create(pod: At<'_>) {
    let options = Options::of_pod(None);
    metadata_and_spec(pod, &options);
    let spec = pod.at("spec");
    if !spec.at("ephemeralContainers").is_empty() {
        spec.at("ephemeralContainers").forbidden("cannot be set on create");
    }
    if !spec.at("nodeName").is_empty() && !spec.at("schedulingGates").is_empty() {
        spec.at("nodeName").forbidden("cannot be set until all schedulingGates have been cleared");
    }
    security::annotations_match_fields(pod.at("metadata").at("annotations"), spec);
}

/// Validates a pod's metadata and spec, on create and on update.
fn metadata_and_spec(pod: At<'_>, options: &Options<'_>) {
    let metadata = pod.at("metadata");
    let spec_at = pod.at("spec");
    meta::create(metadata, true, formats::dns_subdomain);
    annotations(metadata.at("annotations"), spec_at, options);
    spec(spec_at, Some(metadata), options);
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
    let options = Options::of_template(old);
    template_with_options(template, &options);
}

fn template_with_options(template: At<'_>, options: &Options<'_>) {
    let metadata = template.at("metadata");
    // Upstream's field paths for labels and annotations omit `metadata`.
    meta::labels(metadata.at("labels").under(template, "labels"));
    let pod_annotations = metadata.at("annotations").under(template, "annotations");
    meta::annotations(pod_annotations);
    annotations(pod_annotations, template.at("spec"), options);
    spec(template.at("spec"), None, options);
    security::annotations_match_fields(metadata.at("annotations"), template.at("spec"));
    let ephemeral = template.at("spec").at("ephemeralContainers");
    if !ephemeral.is_empty() {
        ephemeral.forbidden("ephemeral containers not allowed in pod template");
    }
}

/// Validates the pod annotations that Kubernetes interprets.
fn annotations(at: At<'_>, spec: At<'_>, options: &Options<'_>) {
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
    if cost.is_set() && !options.allows_invalid_deletion_cost && !is_deletion_cost(cost.text()) {
        cost.invalid("must be a 32bit integer");
    }
    security::annotations(at, spec);
}

pub fn is_deletion_cost(text: &str) -> bool {
    (text == "0" || text.starts_with(|c| matches!(c, '-' | '1'..='9'))) && text.parse::<i32>().is_ok()
}

pub fn spec<'a>(at: At<'a>, metadata: Option<At<'a>>, options: &Options<'_>) {
    let grace = at.at("terminationGracePeriodSeconds");
    if !grace.is_set() {
        grace.required("");
    }
    let volumes = volume::volumes(at.at("volumes"), metadata, options);
    let claims: BTreeSet<&str> =
        at.at("resourceClaims").items().map(|claim| claim.at("name").text()).filter(|name| !name.is_empty()).collect();
    resource_claims(at.at("resourceClaims"), metadata);
    let pod = container::Pod { spec: at, volumes: &volumes, claims: &claims, options };
    containers(&pod);
    container::init_containers(&pod);
    container::ephemeral_containers(&pod);
    pod_resources(at, &claims, options);
    host_ports(at, options);
    let restart = at.at("restartPolicy");
    if restart.require() {
        restart.one_of(&["Always", "OnFailure", "Never"]);
    }
    if at.at("dnsPolicy").require() {
        at.at("dnsPolicy").one_of(&["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"]);
    }
    meta::labels(at.at("nodeSelector"));
    security::of_pod(at, options);
    scheduling::affinity(at.at("affinity"), options);
    dns_config(at);
    for gate in at.at("readinessGates").items() {
        gate.at("conditionType").check_format(formats::qualified_name);
    }
    scheduling_gates(at.at("schedulingGates"));
    scheduling::spread_constraints(at.at("topologySpreadConstraints"), options);
    security::host_process(at);
    security::host_users(at, options);
    hostname_override(at);
    at.at("serviceAccountName").check_format_if_set(formats::dns_subdomain);
    at.at("nodeName").check_format_if_set(formats::dns_subdomain);
    if at.at("activeDeadlineSeconds").is_set() {
        at.at("activeDeadlineSeconds").within(1, i64::from(i32::MAX));
    }
    at.at("hostname").check_format_if_set(formats::dns_label);
    at.at("subdomain").check_format_if_set(formats::dns_label);
    tolerations(at.at("tolerations"));
    for alias in at.at("hostAliases").items() {
        ip::legacy_address(alias.at("ip"), &HashSet::new());
        alias.at("hostnames").items().for_each(|name| name.check_format(formats::dns_subdomain));
    }
    at.at("priorityClassName").check_format_if_set(formats::dns_subdomain);
    if at.at("runtimeClassName").is_set() {
        at.at("runtimeClassName").check_format(formats::dns_subdomain);
    }
    if at.at("preemptionPolicy").is_set() && at.at("preemptionPolicy").require() {
        at.at("preemptionPolicy").one_of(&["PreemptLowerPriority", "Never"]);
    }
    overhead(at.at("overhead"));
    operating_system(at);
    if at.at("schedulingGroup").is_set() {
        let group = at.at("schedulingGroup").at("podGroupName");
        if group.is_set() {
            group.check_format(formats::dns_subdomain);
        } else {
            group.invalid_as(Value::Null, "must specify one of: `podGroupName`");
        }
    }
    env::file_volumes(at);
}

fn overhead(at: At<'_>) {
    for (name, amount) in at.entries() {
        let amount = amount.under(at.at("limits"), name).as_key(name);
        resources::container_resource_name(amount, name);
        resources::quantity_value(amount, name);
    }
}

fn resource_claims(at: At<'_>, metadata: Option<At<'_>>) {
    let mut seen: HashSet<&str> = HashSet::new();
    let is_mirror = metadata.is_some_and(|metadata| metadata.at("annotations").at(MIRROR).is_set());
    for claim in at.items() {
        if is_mirror {
            claim.at_root().forbidden("static pods do not support resource claims");
            continue;
        }
        let name = claim.at("name");
        if name.is_empty() {
            name.required("");
        } else if seen.contains(&name.text()) {
            name.duplicate();
        } else {
            name.check_format(formats::dns_label);
            seen.insert(name.text());
        }
        let direct = claim.at("resourceClaimName");
        let template = claim.at("resourceClaimTemplateName");
        let rendered = || serde_json::json!({"Name": name.text(), "ResourceClaimName": direct.value, "ResourceClaimTemplateName": template.value});
        if direct.is_set() && template.is_set() {
            claim.invalid_as(
                rendered(),
                "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified",
            );
        }
        if !direct.is_set() && !template.is_set() {
            claim.invalid_as(rendered(), "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`");
        }
        for name in [direct, template] {
            if name.is_set() {
                name.check_format(formats::dns_subdomain);
            }
        }
    }
}

fn pod_resources(spec: At<'_>, claims: &BTreeSet<&str>, options: &Options<'_>) {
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
    resources::requirements(at, true, claims, options.resources());
    for (name, request) in at.at("requests").entries() {
        let sum = resources::container_total(spec.value, "requests", name);
        if sum > request.quantity() {
            request.invalid(&format!("must be greater than or equal to aggregate container requests of {sum}"));
        }
    }
    for (name, limit) in at.at("limits").entries().filter(|(name, _)| resources::is_huge_page(name)) {
        let sum = resources::container_total(spec.value, "limits", name);
        if sum > limit.quantity() {
            limit.invalid(&format!("must be greater than or equal to aggregate container limits of {sum}"));
        }
    }
    for (index, container) in spec.at("containers").items().enumerate() {
        for (name, limit) in container.at("resources").at("limits").entries() {
            let max = at.at("limits").at(name);
            if max.is_set() && limit.quantity() > max.quantity() {
                let field_path = at.at_unchecked("containers").item(index).key(name).at("limits");
                field_path
                    .invalid_as(limit.text(), &format!("must be less than or equal to pod limits of {}", max.text()));
            }
        }
    }
}

fn host_ports(spec: At<'_>, options: &Options<'_>) {
    if !spec.at("hostNetwork").flag() {
        return;
    }
    for container in spec.at("containers").items() {
        for port in container.at("ports").items() {
            let host = port.at("hostPort");
            let inside = port.at("containerPort");
            if (options.is_pod || host.int() != 0) && host.int() != inside.int() {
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
            let detail = "must provide at least one DNS nameserver when `dnsPolicy` is None";
            return at.at("nameservers").required(detail);
        }
    }
    let servers = at.at("nameservers");
    let searches = at.at("searches");
    if servers.len() > 3 {
        servers.invalid("must not have more than 3 nameservers");
    }
    servers.items().for_each(|server| {
        ip::legacy_address(server, &HashSet::new());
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
        for error in formats::dns_subdomain_with_underscore(text) {
            search.invalid_as(text, &error);
        }
    }
    for option in at.at("options").items().filter(|option| option.at("name").is_empty()) {
        option.required("must not be empty");
    }
}

fn scheduling_gates(at: At<'_>) {
    let mut seen: HashSet<&str> = HashSet::new();
    for gate in at.items() {
        let name = gate.at("name").text();
        for error in formats::qualified_name(name) {
            gate.invalid_as(name, &error);
        }
        if !seen.insert(name) {
            gate.duplicate_as(name, "");
        }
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
    at.check_format(formats::dns_subdomain);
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
        name => at.unsupported_as(quote(name), &["linux", "windows"]),
    }
}

/// Iterates over init, regular and ephemeral containers, in the order of upstream's `VisitContainers`.
pub fn all_containers<'a>(spec: At<'a>) -> impl Iterator<Item = At<'a>> {
    ["initContainers", "containers", "ephemeralContainers"].into_iter().flat_map(move |kind| spec.at(kind).items())
}

/// Like [`all_containers`], for a plain JSON value.
pub fn all_container_values(spec: &Value) -> impl Iterator<Item = &Value> {
    ["/initContainers", "/containers", "/ephemeralContainers"].into_iter().flat_map(move |kind| spec.items(kind))
}
