//! Validation of Ingress, IngressClass, NetworkPolicy, EndpointSlice, IPAddress and ServiceCIDR
//! (`pkg/apis/networking/validation`).

use std::collections::HashSet;

use serde_json::Value;

use super::at::At;
use super::{formats, internal, ip, meta};
use crate::ObjectExt;

fn metadata(object: At<'_>, old: Option<At<'_>>, is_namespaced: bool, name: meta::Name) {
    match old {
        Some(old) => meta::update(object.at("metadata"), old.at("metadata")),
        None => meta::create(object.at("metadata"), is_namespaced, name),
    }
}

pub fn network_policy(policy: At<'_>, old: Option<At<'_>>) {
    metadata(policy, old, true, formats::dns_subdomain);
    let spec = policy.at("spec");
    let before = old.map(|old| old.at("spec").value);
    let options = meta::Options {
        invalid_values: before.is_some_and(|before| meta::has_invalid_values(before.get("podSelector"))),
    };
    let blocks: HashSet<&str> = before.map(ip_blocks).unwrap_or_default();
    meta::label_selector(spec.at("podSelector"), options);
    for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
        for rule in spec.at(direction).items() {
            rule.at("ports").items().for_each(port);
            for peer in rule.at(peers).items() {
                self::peer(peer, options, &blocks);
            }
        }
    }
    let types = spec.at("policyTypes");
    if types.len() > 2 {
        return types.invalid("may not specify more than two policyTypes");
    }
    for kind in types.items() {
        kind.one_of(&["Ingress", "Egress"]);
    }
}

fn ip_blocks(spec: &Value) -> HashSet<&str> {
    let peers = [("/ingress", "/from"), ("/egress", "/to")]
        .into_iter()
        .flat_map(|(rules, peers)| spec.items(rules).iter().flat_map(move |rule| rule.items(peers)));
    peers
        .filter(|peer| peer["ipBlock"].is_object())
        .flat_map(|peer| {
            let except = peer.items("/ipBlock/except").iter().filter_map(Value::as_str);
            std::iter::once(peer.text("/ipBlock/cidr")).chain(except)
        })
        .collect()
}

fn port(at: At<'_>) {
    let protocol = at.at("protocol");
    let port = at.at("port");
    let end = at.at("endPort");
    if protocol.is_set() {
        protocol.one_of(&["TCP", "UDP", "SCTP"]);
    }
    match port.value {
        Value::Number(_) => {
            port.within(1, 65535);
            if end.is_set() {
                if end.int() < port.int() {
                    end.invalid_as(port.int(), "must be greater than or equal to `port`");
                }
                end.within(1, 65535);
            }
        }
        Value::String(name) => {
            if end.is_set() {
                end.invalid("may not be specified when `port` is non-numeric");
            }
            port.each(formats::port_name(name));
        }
        _ if end.is_set() => end.invalid("may not be specified when `port` is not specified"),
        _ => {}
    }
}

fn peer(at: At<'_>, options: meta::Options, old: &HashSet<&str>) {
    let block = at.at("ipBlock");
    let mut count = 0;
    for selector in [at.at("podSelector"), at.at("namespaceSelector")].into_iter().filter(|selector| selector.is_set())
    {
        count += 1;
        meta::label_selector(selector, options);
    }
    if block.is_set() {
        count += 1;
        ip_block(block, old);
    }
    if count == 0 {
        at.required("must specify a peer");
    } else if count > 1 && block.is_set() {
        at.forbidden("may not specify both ipBlock and another peer");
    }
}

fn ip_block(at: At<'_>, old: &HashSet<&str>) {
    let network = at.at("cidr");
    if !network.require() {
        return;
    }
    ip::legacy_cidr(network, network.text(), old);
    let Some((address, length)) = ip::parse_cidr(network.text()) else { return };
    for except in at.at("except").items() {
        ip::legacy_cidr(except, except.text(), old);
        let Some((inner, inner_length)) = ip::parse_cidr(except.text()) else { continue };
        let is_inside =
            inner.is_ipv4() == address.is_ipv4() && ip::masked(inner, length) == ip::masked(address, length);
        if !is_inside || length >= inner_length {
            except.invalid("must be a strict subset of `cidr`");
        }
    }
}

pub fn ingress(ingress: At<'_>, old: Option<At<'_>>) {
    if let Some(old) = old {
        meta::update(ingress.at("metadata"), old.at("metadata"));
    }
    meta::create(ingress.at("metadata"), true, formats::dns_subdomain);
    let spec = ingress.at("spec");
    let rules = spec.at("rules");
    let default = spec.at("defaultBackend");
    let class = spec.at("ingressClassName");
    if rules.is_empty() && !default.is_set() {
        spec.invalid_as(rules.value.clone(), "either `defaultBackend` or `rules` must be specified");
    }
    if default.is_set() {
        backend(default);
    }
    for rule in rules.items() {
        let host = rule.at("host");
        if !host.is_empty() {
            if ip::parse(host.text()).is_some() {
                host.invalid("must be a DNS name, not an IP address");
            }
            self::host(host);
        }
        let http = rule.at("http");
        if http.is_set() {
            http.at("paths").require();
            http.at("paths").items().for_each(path);
        }
    }
    let is_secret = |name: &str| name.is_empty() || formats::dns_subdomain(name).is_empty();
    let had_invalid_secret_name =
        old.is_some_and(|old| old.value.items("/spec/tls").iter().any(|tls| !is_secret(tls.text("/secretName"))));
    for tls in spec.at("tls").items() {
        tls.at("hosts").items().for_each(host);
        if !had_invalid_secret_name {
            tls.at("secretName").check_format_if_set(formats::dns_subdomain);
        }
    }
    if class.is_set() {
        class.check_format(formats::dns_subdomain);
    }
    let annotation = ingress.value.annotation("kubernetes.io/ingress.class");
    if let Some(annotation) =
        annotation.filter(|annotation| old.is_none() && class.is_set() && *annotation != class.text())
    {
        let field_path = ingress.at_unchecked("annotations").at("kubernetes.io/ingress.class");
        field_path.invalid_as(annotation, "must match `ingressClassName` when both are specified");
    }
}

fn host(at: At<'_>) {
    at.check_format(if at.text().contains('*') { formats::wildcard_subdomain } else { formats::dns_subdomain });
}

fn path(at: At<'_>) {
    let kind = at.at("pathType");
    let path = at.at("path");
    let text = path.text();
    match kind.text() {
        _ if !kind.is_set() => return kind.required("pathType must be specified"),
        "Exact" | "Prefix" => {
            if !text.starts_with('/') {
                path.invalid("must be an absolute path");
            }
            for part in ["//", "/./", "/../", "%2f", "%2F"].into_iter().filter(|part| text.contains(part)) {
                path.invalid(&format!("must not contain '{part}'"));
            }
            for end in ["/..", "/."].into_iter().filter(|end| text.ends_with(end)) {
                path.invalid(&format!("cannot end with '{end}'"));
            }
        }
        "ImplementationSpecific" => {
            if !text.is_empty() && !text.starts_with('/') {
                path.invalid("must be an absolute path");
            }
        }
        _ => kind.unsupported(&["Exact", "ImplementationSpecific", "Prefix"]),
    }
    backend(at.at("backend"));
}

fn backend(at: At<'_>) {
    let resource = at.at("resource");
    let service = at.at("service");
    match (resource.is_set(), service.is_set()) {
        (true, true) => return at.invalid_as("", "cannot set both resource and service backends"),
        (false, false) => return at.invalid_as("", "resource or service backend is required"),
        (true, false) => return reference(resource),
        (false, true) => {}
    }
    if service.at("name").require() {
        service.at("name").check_format(formats::dns_label);
    }
    let name = service.at("port").at("name");
    let number = service.at("port").at("number");
    match (!name.is_empty(), !number.is_empty()) {
        (true, true) => at.invalid_as("", "cannot set both port name & port number"),
        (true, false) => name.check_format(formats::port_name),
        (false, true) => number.within(1, 65535),
        (false, false) => at.required("port name or number is required"),
    }
}

fn reference(at: At<'_>) {
    if at.at("apiGroup").is_set() {
        at.at("apiGroup").check_format(formats::dns_subdomain);
    }
    for name in ["kind", "name"] {
        if at.at(name).require() {
            at.at(name).check_format(formats::path_segment);
        }
    }
}

pub fn ingress_status(ingress: At<'_>, old: At<'_>) {
    meta::update(ingress.at("metadata"), old.at("metadata"));
    let before = old.value.items("/status/loadBalancer/ingress");
    let before: HashSet<&str> = before.iter().map(|item| item.text("/ip")).filter(|ip| !ip.is_empty()).collect();
    for item in ingress.at("status").at("loadBalancer").at("ingress").items() {
        if !item.at("ip").is_empty() {
            ip::legacy_address(item.at("ip"), &before);
        }
        let name = item.at("hostname");
        if !name.is_empty() {
            name.check_format(formats::dns_subdomain);
            if ip::parse(name.text()).is_some() {
                name.invalid("must be a DNS name, not an IP address");
            }
        }
    }
}

pub fn ingress_class(class: At<'_>, old: Option<At<'_>>) {
    let spec = class.at("spec");
    let controller = class.at("spec").at("controller");
    if let Some(old) = old {
        meta::update(class.at("metadata"), old.at("metadata"));
        controller.immutable_string(old.at("spec").at("controller"));
    }
    meta::create(class.at("metadata"), false, formats::dns_subdomain);
    if controller.len() > 250 {
        controller.too_long(250);
    }
    formats::domain_prefixed_path(controller);
    let parameters = spec.at("parameters");
    if !parameters.is_set() {
        return;
    }
    reference(parameters);
    let scope = parameters.at("scope");
    let namespace = parameters.at("namespace");
    match scope.text() {
        _ if !scope.is_set() => scope.required(""),
        "Namespace" if !namespace.is_set() => namespace.required("`parameters.scope` is set to 'Namespace'"),
        "Namespace" => namespace.check_format(formats::dns_label),
        "Cluster" if namespace.is_set() => namespace.forbidden("`parameters.scope` is set to 'Cluster'"),
        "Cluster" => {}
        _ => scope.unsupported(&["Cluster", "Namespace"]),
    }
}

pub fn ip_address(address: At<'_>, old: Option<At<'_>>) {
    let name: meta::Name = |text| ip::address_error(text).into_iter().collect();
    metadata(address, old, false, name);
    let parent = address.at("spec").at("parentRef");
    if let Some(old) = old {
        return internal::immutable(parent, old.at("spec").at("parentRef"), "*networking.k8s.io/v1.ParentReference");
    }
    if !parent.is_set() {
        return parent.required("");
    }
    parent.at("group").check_format_if_set(formats::dns_subdomain);
    for name in ["resource", "name"] {
        if parent.at(name).require() {
            parent.at(name).check_format(formats::path_segment);
        }
    }
    parent.at("namespace").check_format_if_set(formats::path_segment);
}

pub fn service_cidr(range: At<'_>, old: Option<At<'_>>) {
    metadata(range, old, false, formats::dns_subdomain);
    let networks = range.at("spec").at("cidrs");
    if let Some(old) = old {
        const DETAIL: &str = "field is immutable";
        let before = old.at("spec").at("cidrs");
        if before.len() == networks.len() || (before.len(), networks.len()) == (1, 2) {
            for (new, _) in networks.items().zip(before.texts()).filter(|(new, old)| new.text() != *old) {
                new.invalid(DETAIL);
            }
        } else {
            return networks.invalid_as(networks.value.clone(), DETAIL);
        }
        if before.len() == networks.len() {
            return;
        }
    }
    if networks.is_empty() {
        return networks.required("at least one CIDR required");
    }
    if networks.len() > 2 {
        let rendered = internal::rendered(range.at("spec").value, "networking.k8s.io/v1.ServiceCIDRSpec");
        return networks.invalid_text(&rendered, "may only hold up to 2 values");
    }
    networks.items().for_each(|network| {
        ip::cidr(network);
    });
    let families: Vec<bool> = networks.texts().filter_map(ip::parse_cidr).map(|(ip, _)| ip.is_ipv4()).collect();
    if let [a, b] = families.as_slice()
        && a == b
    {
        networks.invalid("may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64");
    }
}

pub fn endpoint_slice(slice: At<'_>, old: Option<At<'_>>) {
    meta::create(slice.at("metadata"), true, formats::dns_subdomain);
    let kind = slice.at("addressType");
    if kind.require() {
        kind.one_of(&["FQDN", "IPv4", "IPv6"]);
    }
    let ports = slice.at("ports");
    if ports.len() > 20000 {
        ports.too_many(20000);
    } else {
        let mut names: HashSet<&str> = HashSet::new();
        for port in ports.items() {
            port.at("name").check_format_if_set(formats::dns_label);
            if !names.insert(port.at("name").text()) {
                port.at("name").duplicate();
            }
            if port.at("protocol").is_set() {
                port.at("protocol").one_of(&["SCTP", "TCP", "UDP"]);
            } else {
                port.at("protocol").required("");
            }
            if port.at("appProtocol").is_set() {
                port.at("appProtocol").check_format(formats::qualified_name);
            }
        }
    }
    let endpoints = slice.at("endpoints");
    if old.is_none_or(|old| old.at("endpoints").value != endpoints.value) {
        if endpoints.len() > 1000 {
            endpoints.too_many(1000);
        } else {
            endpoints.items().for_each(|endpoint| self::endpoint(endpoint, kind.text()));
        }
    }
    if let Some(old) = old {
        kind.immutable_string(old.at("addressType"));
    }
}

fn endpoint(at: At<'_>, kind: &str) {
    let addresses = at.at("addresses");
    if addresses.is_empty() {
        addresses.required("must contain at least 1 address");
    } else if addresses.len() > 100 {
        addresses.too_many(100);
    }
    for address in addresses.items() {
        if kind == "FQDN" {
            formats::fully_qualified_domain(address);
            continue;
        }
        let is_ok = if kind == "IPv4" {
            ip::legacy_address(address, &HashSet::new())
        } else {
            kind == "IPv6" && ip::address(address)
        };
        if !is_ok {
            continue;
        }
        if ip::parse(address.text()).is_some_and(|ip| ip.is_ipv4() != (kind == "IPv4")) {
            addresses.invalid_as(address.text(), &format!("must be an {kind} address"));
        }
        ip::endpoint_address(address);
    }
    if at.at("nodeName").is_set() {
        at.at("nodeName").check_format(formats::dns_subdomain);
    }
    let topology = at.at("deprecatedTopology");
    if topology.len() > 16 {
        topology.too_many(16);
    }
    meta::labels(topology);
    if at.at("hostname").is_set() {
        at.at("hostname").check_format(formats::dns_label);
    }
    for (list, format) in [("forZones", formats::label_value as meta::Name), ("forNodes", formats::dns_subdomain)] {
        let list = at.at("hints").at(list);
        if list.len() > 8 {
            return list.too_many(8);
        }
        let mut seen: HashSet<&str> = HashSet::new();
        for name in list.items().map(|hint| hint.at("name")) {
            if !seen.insert(name.text()) {
                name.duplicate();
            }
            name.check_format(format);
        }
    }
}
