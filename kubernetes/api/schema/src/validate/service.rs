//! Validation of Service and Endpoints.

use std::collections::HashSet;

use serde_json::Value;

use super::at::At;
use super::pod::protocol;
use super::{formats, ip, meta};
use crate::ObjectExt;

const HINTS: &str = "service.kubernetes.io/topology-aware-hints";
const TOPOLOGY: &str = "service.kubernetes.io/topology-mode";
const RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

pub fn create(service: At<'_>) {
    meta::create(service.at("metadata"), true, formats::dns_label);
    annotations_and_spec(service, None);
}

fn is_headless(service: &Value) -> bool {
    matches!(service.items("/spec/clusterIPs"), [address] if address == "None")
}

fn annotations_and_spec(service: At<'_>, old: Option<&Value>) {
    let annotations = service.at("metadata").at("annotations");
    let spec = service.at("spec");
    let hints = annotations.key(HINTS);
    let mode = annotations.key(TOPOLOGY);
    if hints.is_set() && mode.is_set() && hints.text() != mode.text() {
        mode.invalid(&format!("must match annotations[{HINTS}] when both are specified"));
    }
    let kind = spec.at("type").text();
    let addresses = spec.at("clusterIPs");
    let ports = spec.at("ports");
    let is_headless = is_headless(service.value);
    if ports.is_empty() && !is_headless && kind != "ExternalName" {
        ports.required("");
    }
    match kind {
        "LoadBalancer" | "NodePort" if is_headless => {
            addresses.item(0).invalid(&format!("may not be set to 'None' for {kind} services"));
        }
        "ExternalName" => {
            for name in ["clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
                if !spec.at(name).is_empty() {
                    spec.at(name).forbidden("may not be set for ExternalName services");
                }
            }
            let name = spec.at("externalName");
            let text = name.text().strip_suffix('.').unwrap_or(name.text());
            if text.is_empty() {
                name.required("");
            } else {
                formats::dns_subdomain(text).iter().for_each(|error| name.invalid_as(text, error));
            }
        }
        _ => {}
    }
    service_ports(ports);
    meta::labels(spec.at("selector"));
    affinity(spec);
    cluster_ips(service, old);
    let before: HashSet<&str> =
        old.map(|old| old.items("/spec/externalIPs")).unwrap_or_default().iter().filter_map(Value::as_str).collect();
    for address in spec.at("externalIPs").items() {
        if ip::legacy_address(address, &before) {
            ip::endpoint_address(address);
        }
    }
    if spec.at("type").require() {
        spec.at("type").one_of(&["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"]);
    }
    if kind == "ClusterIP" {
        for port in ports.items().filter(|port| !port.at("nodePort").is_empty()) {
            port.at("nodePort").forbidden("may not be used when `type` is 'ClusterIP'");
        }
    }
    unique_ports(ports);
    source_ranges(service, old);
    let allocates = spec.at("allocateLoadBalancerNodePorts");
    if allocates.is_set() && kind != "LoadBalancer" {
        allocates.forbidden("may only be used when `type` is 'LoadBalancer'");
    }
    if kind == "LoadBalancer" && !allocates.is_set() {
        service.at("allocateLoadBalancerNodePorts").required("");
    }
    let class = spec.at("loadBalancerClass");
    if class.is_set() {
        if kind == "LoadBalancer" {
            class.check_format(formats::qualified_name);
        } else {
            class.forbidden("may only be used when `type` is 'LoadBalancer'");
        }
    }
    traffic(spec);
}

fn service_ports(ports: At<'_>) {
    let mut names: HashSet<&str> = HashSet::new();
    for port in ports.items() {
        let name = port.at("name");
        if name.is_empty() {
            if ports.len() > 1 {
                name.required("");
            }
        } else {
            name.check_format(formats::dns_label);
            if !names.insert(name.text()) {
                name.duplicate();
            }
        }
        port.at("port").within(1, 65535);
        protocol(port.at("protocol"));
        super::pod::port(port.at("targetPort"));
        if port.at("appProtocol").is_set() {
            port.at("appProtocol").check_format(formats::qualified_name);
        }
    }
}

fn unique_ports(ports: At<'_>) {
    let mut seen: HashSet<(&str, i64)> = HashSet::new();
    for port in ports.items() {
        let protocol = port.at("protocol").text();
        let number = port.at("nodePort");
        if number.is_empty() {
            continue;
        }
        if !seen.insert((protocol, number.int())) {
            number.duplicate();
        }
    }
    seen.clear();
    for port in ports.items() {
        let key = (port.at("protocol").text(), port.at("port").int());
        if !seen.insert(key) {
            // Upstream shows its internal `ServicePort` with only the protocol and port set.
            let rendered = format!(
                "{{\"Name\":\"\",\"Protocol\":\"{}\",\"AppProtocol\":null,\"Port\":{},\"TargetPort\":0,\"NodePort\":0}}",
                key.0, key.1
            );
            port.duplicate_text(&rendered);
        }
    }
}

fn affinity(spec: At<'_>) {
    let affinity = spec.at("sessionAffinity");
    let config = spec.at("sessionAffinityConfig");
    if affinity.require() {
        affinity.one_of(&["ClientIP", "None"]);
    }
    match affinity.text() {
        "ClientIP" => {
            let seconds = config.at("clientIP").at("timeoutSeconds");
            for field_path in [config, config.at("clientIP"), seconds] {
                if !field_path.is_set() {
                    return field_path.required("when session affinity type is ClientIP");
                }
            }
            if !(1..=86400).contains(&seconds.int()) {
                seconds.invalid("must be greater than 0 and less than 86400");
            }
        }
        "None" if config.is_set() => config.forbidden("must not be set when session affinity is None"),
        _ => {}
    }
}

pub fn cluster_ips(service: At<'_>, old: Option<&Value>) {
    let spec = service.at("spec");
    if spec.at("type").text() == "ExternalName" {
        return;
    }
    let single = spec.at("clusterIP");
    let addresses = spec.at("clusterIPs");
    if single.is_empty() {
        if !addresses.is_empty() {
            addresses.invalid("must be empty when `clusterIP` is not specified");
        }
    } else if addresses.is_empty() {
        addresses.required("");
    } else if addresses.item(0).text() != single.text() {
        addresses.invalid("first value must match `clusterIP`");
    }
    let mut seen: HashSet<&str> = HashSet::new();
    for family in spec.at("ipFamilies").items() {
        family.one_of(&["IPv4", "IPv6"]);
        if !seen.insert(family.text()) {
            family.duplicate();
        }
    }
    if spec.at("ipFamilyPolicy").is_set() {
        spec.at("ipFamilyPolicy").one_of(&["PreferDualStack", "RequireDualStack", "SingleStack"]);
    }
    let before: HashSet<&str> =
        old.map(|old| old.items("/spec/clusterIPs")).unwrap_or_default().iter().filter_map(Value::as_str).collect();
    let mut is_valid = true;
    for (index, address) in addresses.items().enumerate() {
        if index == 0 && address.text() == "None" {
            if addresses.len() > 1 {
                is_valid = false;
                addresses.invalid("'None' must be the first and only value");
            }
            continue;
        }
        is_valid &= ip::legacy_address(address, &before);
    }
    if addresses.len() > 2 {
        addresses.invalid("may only hold up to 2 values");
    }
    if !is_valid {
        return;
    }
    if addresses.len() > 1 && !ip::is_dual_stack(addresses.texts()) {
        addresses.invalid("may specify no more than one IP for each IP family");
    }
    if is_headless(service.value) {
        return;
    }
    for (index, (address, family)) in addresses.items().zip(spec.at("ipFamilies").texts()).enumerate() {
        let is_ipv4 = ip::parse(address.text()).is_some_and(ip::is_ipv4);
        if (family == "IPv4" && !is_ipv4) || (family == "IPv6" && is_ipv4) {
            let family = if is_ipv4 { "an IPv6" } else { "an IPv4" };
            address.invalid(&format!("expected {family} value as indicated by `ipFamilies[{index}]`"));
        }
    }
}

fn source_ranges(service: At<'_>, old: Option<&Value>) {
    let spec = service.at("spec");
    let is_load_balancer = spec.at("type").text() == "LoadBalancer";
    let list = spec.at("loadBalancerSourceRanges").renamed("LoadBalancerSourceRanges");
    let annotation = service.at("metadata").at("annotations").key(RANGES);
    const ONLY: &str = "may only be used when `type` is 'LoadBalancer'";
    if !list.is_empty() {
        if !is_load_balancer {
            list.forbidden(ONLY);
        }
        let before = old.map(|old| old.items("/spec/loadBalancerSourceRanges")).unwrap_or_default();
        let before: HashSet<&str> = before.iter().filter_map(Value::as_str).map(str::trim).collect();
        for range in list.items() {
            ip::legacy_cidr(range, range.text().trim(), &before);
        }
    } else if annotation.is_set() {
        if !is_load_balancer {
            annotation.forbidden(ONLY);
        }
        let is_old = old.and_then(|old| old.annotation(RANGES)) == Some(annotation.text());
        if !is_old && !annotation.text().trim().is_empty() {
            for range in annotation.text().split(',') {
                ip::legacy_cidr(annotation, range.trim(), &HashSet::new());
            }
        }
    }
}

fn needs_health_check(spec: &Value) -> bool {
    spec["type"] == "LoadBalancer" && spec["externalTrafficPolicy"] == "Local"
}

fn traffic(spec: At<'_>) {
    let kind = spec.at("type").text();
    let external = spec.at("externalTrafficPolicy");
    let check = spec.at("healthCheckNodePort");
    let is_reachable =
        matches!(kind, "LoadBalancer" | "NodePort") || (kind == "ClusterIP" && !spec.at("externalIPs").is_empty());
    if !is_reachable {
        if !external.is_empty() {
            external.invalid("may only be set for externally-accessible services");
        }
    } else if external.require() {
        external.one_of(&["Cluster", "Local"]);
    }
    if !needs_health_check(spec.value) {
        if !check.is_empty() {
            check.invalid("may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'");
        }
    } else if check.require() {
        check.within(1, 65535);
    }
    let internal = spec.at("internalTrafficPolicy");
    if internal.is_set() {
        internal.one_of(&["Cluster", "Local"]);
    } else if matches!(kind, "NodePort" | "LoadBalancer" | "ClusterIP") {
        internal.required("");
    }
    if spec.at("trafficDistribution").is_set() {
        spec.at("trafficDistribution").one_of(&["PreferClose", "PreferSameZone", "PreferSameNode"]);
    }
}

pub fn update(service: At<'_>, old: At<'_>) {
    meta::update(service.at("metadata"), old.at("metadata"));
    let spec = service.at("spec");
    let before = old.at("spec");
    let kinds = [spec.at("type").text(), before.at("type").text()];
    let headless = [is_headless(service.value), is_headless(old.value)];
    if !kinds.contains(&"ExternalName") {
        if headless != [true, true] {
            cluster_ips_update(spec, before);
        }
        if headless == [false, false] {
            ip_families_update(spec, before);
        }
    }
    let class = spec.at("loadBalancerClass");
    if kinds == ["LoadBalancer"; 2] && class.value != before.at("loadBalancerClass").value {
        class.invalid_as(class.value.clone(), "may not change once set");
    }
    if class.is_set() {
        if kinds[0] == "LoadBalancer" {
            class.check_format(formats::qualified_name);
        } else {
            class.forbidden("may only be used when `type` is 'LoadBalancer'");
        }
    }
    let check = spec.at("healthCheckNodePort");
    if needs_health_check(spec.value)
        && needs_health_check(before.value)
        && check.int() != before.at("healthCheckNodePort").int()
    {
        check.forbidden("field is immutable");
    }
    annotations_and_spec(service, Some(old.value));
}

const SET_ONCE: &str = "may not change once set";

fn cluster_ips_update(spec: At<'_>, before: At<'_>) {
    let new = spec.at("clusterIPs");
    let old = before.at("clusterIPs");
    let all = if new.is_set() { new.value.clone() } else { Value::Null };
    if new.len() == old.len() {
        for (new, old) in new.items().zip(old.items()).filter(|(new, old)| new.text() != old.text()) {
            let _ = old;
            new.invalid_as(all.clone(), SET_ONCE);
        }
        return;
    }
    if new.is_empty() {
        new.item(0).invalid_as(all, "primary clusterIP can not be unset");
    } else if !old.is_empty() && new.item(0).text() != old.item(0).text() {
        new.item(0).invalid_as(all, SET_ONCE);
    }
    let policy = spec.at("ipFamilyPolicy");
    if old.len() > new.len() && new.len() == 1 && policy.text() != "SingleStack" {
        policy.invalid_as(policy.value.clone(), "must be set to 'SingleStack' when releasing the secondary clusterIP");
    }
}

fn ip_families_update(spec: At<'_>, before: At<'_>) {
    let new = spec.at("ipFamilies");
    let old = before.at("ipFamilies");
    let first = new.item(0);
    let addresses = spec.at("clusterIPs");
    if new.len() == old.len() {
        for _ in new.texts().zip(old.texts()).filter(|(new, old)| new != old) {
            first.invalid_as(new.value.clone(), SET_ONCE);
        }
        return;
    }
    if old.len() > new.len() && addresses.is_empty() {
        first.invalid_as(new.value.clone(), "primary ipFamily can not be unset");
    }
    if !new.is_empty() && !old.is_empty() && first.text() != old.item(0).text() {
        first.invalid_as(addresses.value.clone(), SET_ONCE);
    }
    let policy = spec.at("ipFamilyPolicy");
    if old.len() > new.len() && new.len() == 1 && policy.text() != "SingleStack" {
        policy.invalid_as(policy.value.clone(), "must be set to 'SingleStack' when releasing the secondary ipFamily");
    }
}

pub fn status_update(service: At<'_>, old: At<'_>) {
    meta::update(service.at("metadata"), old.at("metadata"));
    let before = old.at("status").at("loadBalancer");
    load_balancer(service.at("status").at("loadBalancer"), before, service.at("spec").at("type").text());
}

fn load_balancer(at: At<'_>, before: At<'_>, kind: &str) {
    let list = at.at("ingress");
    if kind != "LoadBalancer" && !list.is_empty() {
        return list.forbidden("may only be used when `spec.type` is 'LoadBalancer'");
    }
    let old = before.at("ingress").texts_of("ip");
    for item in list.items() {
        let address = item.at("ip");
        let mode = item.at("ipMode");
        let name = item.at("hostname");
        if !address.is_empty() {
            ip::legacy_address(address, &old);
        }
        match (mode.is_set(), address.is_empty()) {
            (false, false) => mode.required("must be specified when `ip` is set"),
            (true, true) => mode.forbidden("may not be specified when `ip` is not set"),
            (true, false) => {
                mode.one_of(&["Proxy", "VIP"]);
            }
            (false, true) => {}
        }
        if !name.is_empty() {
            name.check_format(formats::dns_subdomain);
            if ip::parse(name.text()).is_some() {
                name.invalid("must be a DNS name, not an IP address");
            }
        }
    }
}

pub fn endpoints(endpoints: At<'_>, old: Option<At<'_>>) {
    if let Some(old) = old {
        meta::update(endpoints.at("metadata"), old.at("metadata"));
    }
    meta::create(endpoints.at("metadata"), true, formats::dns_subdomain);
    let subsets = endpoints.at("subsets");
    // Unchanged subsets are not validated again.
    if old.is_some_and(|old| old.at("subsets").value == subsets.value) {
        return;
    }
    for subset in subsets.items() {
        let lists = [subset.at("addresses"), subset.at("notReadyAddresses")];
        if lists.iter().all(|list| list.is_empty()) {
            subset.required("must specify `addresses` or `notReadyAddresses`");
        }
        for address in lists.into_iter().flat_map(At::items) {
            ip::legacy_address(address.at("ip"), &HashSet::new());
            address.at("hostname").check_format_if_set(formats::dns_label);
            if address.at("nodeName").is_set() {
                address.at("nodeName").check_format(formats::dns_subdomain);
            }
            ip::endpoint_address(address.at("ip"));
        }
        let ports = subset.at("ports");
        for port in ports.items() {
            if !port.at("name").is_empty() || (ports.len() > 1 && port.at("name").require()) {
                port.at("name").check_format(formats::dns_label);
            }
            port.at("port").within(1, 65535);
            protocol(port.at("protocol"));
            if port.at("appProtocol").is_set() {
                port.at("appProtocol").check_format(formats::qualified_name);
            }
        }
    }
}
