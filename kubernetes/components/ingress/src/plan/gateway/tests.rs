use api_client::Key;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use super::*;
use crate::{
    certificate::self_signed,
    config::{Filter, PathMatch, Site, SiteKey, Trust},
    plan::fixture::{Cluster, decode},
};

fn key(name: &str) -> Key {
    name.split_once('/').map_or_else(|| Key::new("", name), |(namespace, name)| Key::new(namespace, name))
}

pub fn object(name: &str, spec: Value) -> Value {
    let Key { namespace, name } = key(name);
    json!({"metadata": {"uid": format!("{namespace}-{name}"), "namespace": namespace, "name": name, "generation": 1}, "spec": spec})
}

/// Objects are equally old, so their names give the precedence.
pub fn put(cluster: &mut Cluster, kind: Kind, name: &str, spec: Value) {
    cluster.gateways.set(kind, key(name), None);
    cluster.gateways.set(kind, key(name), Some(&object(name, spec)));
}

/// Has our class, and in the namespaces `a` and `b` the Service `web`, the Secret `tls` and the ConfigMap `ca`.
pub fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    let pem = self_signed("a.test").unwrap();
    put(&mut cluster, Kind::GatewayClass, "rudder", json!({"controllerName": CONTROLLER}));
    for namespace in ["a", "b"] {
        let ports = json!([
            {"name": "http", "port": 80, "protocol": "TCP"},
            {"name": "https", "port": 443, "protocol": "TCP", "appProtocol": "https"},
        ]);
        cluster.services.insert(Key::new(namespace, "web"), decode(&json!({"spec": {"ports": ports}})));
        let data = json!({"tls.crt": STANDARD.encode(&pem.chain), "tls.key": STANDARD.encode(&pem.key)});
        cluster.secrets.insert(Key::new(namespace, "tls"), decode(&json!({"data": data})));
        cluster.config_maps.insert(Key::new(namespace, "ca"), decode(&json!({"data": {"ca.crt": pem.chain}})));
    }
    cluster
}

pub fn listener(protocol: &str, port: u16, host: &str) -> Value {
    json!({
        "name": format!("{protocol}-{port}-{host}"), "protocol": protocol, "port": port, "hostname": host,
        "allowedRoutes": {"namespaces": {"from": "All"}}, "tls": {"certificateRefs": [{"name": "tls"}]},
    })
}

pub fn gateway(cluster: &mut Cluster, name: &str, listeners: &[Value]) {
    let allowed = json!({"namespaces": {"from": "Same"}});
    put(
        cluster,
        Kind::Gateway,
        name,
        json!({"gatewayClassName": "rudder", "listeners": listeners, "allowedListeners": allowed}),
    );
}

fn route_of(cluster: &mut Cluster, kind: Kind, name: &str, parent: &str, hosts: &[&str], rules: Value) {
    let parent = json!({"namespace": key(parent).namespace, "name": key(parent).name});
    put(cluster, kind, name, json!({"parentRefs": [parent], "hostnames": hosts, "rules": rules}));
}

pub fn route(cluster: &mut Cluster, name: &str, parent: &str, hosts: &[&str]) {
    route_of(cluster, Kind::HttpRoute, name, parent, hosts, json!([{"backendRefs": [{"name": "web", "port": 80}]}]));
}

fn ingress(cluster: &mut Cluster, name: &str, host: &str, path: &str) {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = json!([{"path": path, "pathType": "Exact", "backend": backend}]);
    cluster.ingresses.push(decode(&object(name, json!({"rules": [{"host": host, "http": {"paths": paths}}]}))));
}

fn site<'a>(plan: &'a Plan, port: u16, host: &str) -> &'a Site {
    &plan.config.sites[&SiteKey { port, host: host.into() }]
}

/// The objects whose routes a request for the host is tried on, in order.
fn tried(plan: &Plan, port: u16, host: &str) -> Vec<String> {
    let mut names = [host.to_owned()].into_iter().chain(hosts::wider(host));
    let first = names.find_map(|host| plan.config.sites.get(&SiteKey { port, host }));
    let sites = std::iter::successors(first, |it| Some(site(plan, port, it.fallback.as_ref()?)));
    sites.flat_map(|it| &it.routes).map(|it| format!("{}/{}", it.source.namespace, it.source.name)).collect()
}

fn reason(fault: &Option<Fault>) -> &str {
    fault.as_ref().map_or("", |fault| fault.reason)
}

fn parent<'a>(plan: &'a Plan, name: &str) -> &'a ParentOutcome {
    &plan.gateway.routes.values().find(|(route, _)| route.key == key(name)).unwrap().1[0]
}

#[test]
fn a_request_is_tried_on_exactly_the_routes_of_its_most_specific_listener() {
    let names = ["", "*.test", "*.b.test", "a.b.test"];
    let covers =
        |name: &str, host: &str| name.is_empty() || name == host || name.starts_with('*') && host.ends_with(&name[1..]);
    for chosen in 1..16 {
        let listeners: Vec<_> = (0..4).filter(|index| chosen >> index & 1 == 1).collect();
        let mut cluster = cluster();
        gateway(
            &mut cluster,
            "a/g",
            &Vec::from_iter(listeners.iter().map(|index| listener("HTTP", 80, names[*index]))),
        );
        for (listener, route) in listeners.iter().flat_map(|listener| (0..4).map(move |route| (*listener, route))) {
            let parents = json!([{"name": "g", "sectionName": format!("HTTP-80-{}", names[listener])}]);
            let hosts = Vec::from_iter((route > 0).then_some(names[route]));
            let spec = json!({"parentRefs": parents, "hostnames": hosts, "rules": [{}]});
            put(&mut cluster, Kind::HttpRoute, &format!("a/{listener}-{route}"), spec);
        }
        let plan = cluster.plan();
        for host in ["other", "test", "b.test", "x.y.test", "x.b.test", "a.b.test", "x.a.b.test"] {
            let listener = listeners.iter().rfind(|index| covers(names[**index], host));
            let routes = (0..4).filter(|route| covers(names[*route], host));
            let expected: Vec<_> = routes.filter_map(|route| Some(format!("a/{}-{route}", listener?))).collect();
            let mut found = tried(&plan, 80, host);
            found.sort();
            assert_eq!(found, expected, "{host} with the listeners {listeners:?}");
        }
    }
}

#[test]
fn matches_are_ordered_by_path_method_headers_and_query() {
    let path = |kind: &str, value: &str| json!({"path": {"type": kind, "value": value}});
    let pair = json!([{"name": "a", "value": "1"}]);
    let best_first = [
        path("Exact", "/a"),
        path("RegularExpression", "/a.*"),
        path("PathPrefix", "/a/b/"),
        path("PathPrefix", "/a"),
        json!({"method": "GET"}),
        json!({"headers": pair}),
        json!({"queryParams": pair}),
        json!({}),
    ];
    let rules =
        best_first.iter().enumerate().rev().map(|(index, it)| json!({"name": index.to_string(), "matches": [it]}));
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "")]);
    route_of(&mut cluster, Kind::HttpRoute, "a/r", "a/g", &[], rules.collect());
    let plan = cluster.plan();
    let routes = &site(&plan, 80, "").routes;
    assert_eq!(String::from_iter(routes.iter().map(|it| it.source.rule.as_str())), "01234567");
    assert_eq!(routes[2].path, PathMatch::Prefix(b"/a/b".into()));
}

#[test]
fn a_backend_in_another_namespace_needs_a_grant_that_fits_in_every_field() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "")]);
    let rules = json!([{"backendRefs": [{"namespace": "b", "name": "web", "port": 80}]}]);
    route_of(&mut cluster, Kind::HttpRoute, "a/r", "a/g", &[], rules);
    let grant = json!({
        "from": [{"group": GROUP, "kind": "HTTPRoute", "namespace": "a"}],
        "to": [{"group": "", "kind": "Service", "name": "web"}],
    });
    put(&mut cluster, Kind::ReferenceGrant, "a/misplaced", grant.clone());
    for field in ["/from/0/group", "/from/0/kind", "/from/0/namespace", "/to/0/group", "/to/0/kind", "/to/0/name"] {
        let mut wrong = grant.clone();
        *wrong.pointer_mut(field).unwrap() = "other".into();
        put(&mut cluster, Kind::ReferenceGrant, "b/grant", wrong);
        let plan = cluster.plan();
        assert_eq!(reason(&parent(&plan, "a/r").unresolved), "RefNotPermitted", "{field}");
        assert!(plan.backends.is_empty() && site(&plan, 80, "").routes[0].targets[0].backend.is_none());
    }
    put(&mut cluster, Kind::ReferenceGrant, "b/grant", grant);
    assert_eq!(Vec::from_iter(cluster.plan().backends.into_keys()), ["b/web:80"]);
}

#[test]
fn a_rule_with_an_unknown_filter_refuses_its_requests() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "")]);
    let web = json!([{"name": "web", "port": 80}]);
    for path in [json!({"value": "/admin"}), json!({"type": "RegularExpression", "value": "/admin("})] {
        let guarded = json!({"matches": [{"path": path}], "filters": [{"type": "ExternalAuth"}], "backendRefs": web});
        route_of(&mut cluster, Kind::HttpRoute, "a/r", "a/g", &[], json!([{"backendRefs": web}, guarded]));
        let plan = cluster.plan();
        assert!(matches!(site(&plan, 80, "").routes[0].filters[..], [Filter::Respond { status: 503, .. }]));
        assert!(parent(&plan, "a/r").dropped.as_ref().unwrap().message.starts_with("Dropped Rule 1"));
    }
}

#[test]
fn a_listener_without_its_client_ca_keeps_its_host_closed() {
    let mut cluster = cluster();
    let frontend = |name| json!({"frontend": {"default": {"validation": {"caCertificateRefs": [{"name": name}]}}}});
    route(&mut cluster, "a/r", "a/g", &[]);
    for (name, is_served) in [("ca", true), ("missing", false)] {
        let listeners = [listener("HTTPS", 443, "a.test")];
        put(
            &mut cluster,
            Kind::Gateway,
            "a/g",
            json!({"gatewayClassName": "rudder", "listeners": listeners, "tls": frontend(name)}),
        );
        let plan = cluster.plan();
        let site = site(&plan, 443, "a.test");
        assert_eq!(site.tls.as_ref().map(|it| it.client_auth.as_ref().unwrap().is_required), is_served.then_some(true));
        assert_eq!(site.routes.len(), usize::from(is_served));
    }
}

#[test]
fn a_backend_tls_policy_applies_by_precedence_and_never_falls_back_to_plain_text() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "")]);
    route(&mut cluster, "a/r", "a/g", &[]);
    let policy = |section: Option<&str>, ca: &str, host: &str| {
        let validation = json!({"caCertificateRefs": [{"kind": "ConfigMap", "name": ca}], "hostname": host});
        json!({"targetRefs": [{"kind": "Service", "name": "web", "sectionName": section}], "validation": validation})
    };
    put(&mut cluster, Kind::BackendTlsPolicy, "a/1", policy(None, "ca", "whole"));
    put(&mut cluster, Kind::BackendTlsPolicy, "a/2", policy(Some("http"), "ca", "port"));
    put(&mut cluster, Kind::BackendTlsPolicy, "a/3", policy(Some("http"), "ca", "late"));
    let plan = cluster.plan();
    let tls = plan.backends.values().next().unwrap().tls.as_ref().unwrap();
    assert_eq!((tls.server_name.as_deref(), matches!(tls.trust, Trust::Authority(_))), (Some("port"), true));
    assert_eq!(Vec::from_iter(plan.gateway.policies.values().map(|it| reason(&it.rejected))), ["", "", "Conflicted"]);

    let mut unreadable = policy(Some("http"), "ca", "port");
    unreadable["validation"] = 1.into();
    for (spec, expected) in [(policy(Some("http"), "missing", "port"), "NoValidCACertificate"), (unreadable, "Invalid")]
    {
        put(&mut cluster, Kind::BackendTlsPolicy, "a/2", spec);
        let plan = cluster.plan();
        assert!(plan.backends.is_empty());
        assert_eq!(reason(&plan.gateway.policies[&key("a/2")].rejected), expected);
    }
}

#[test]
fn passthrough_adds_no_tls_of_its_own() {
    let mut cluster = cluster();
    let mut listener = listener("TLS", 443, "*.test");
    listener["tls"] = json!({"mode": "Passthrough"});
    gateway(&mut cluster, "a/g", &[listener]);
    route_of(
        &mut cluster,
        Kind::TlsRoute,
        "a/r",
        "a/g",
        &["a.test"],
        json!([{"backendRefs": [{"name": "web", "port": 443}]}]),
    );
    let plan = cluster.plan();
    let served = site(&plan, 443, "a.test");
    let other = site(&plan, 443, "*.test");
    assert!(served.tls.is_none() && other.tls.is_none() && other.stream.is_none());
    let backend = &plan.backends[served.stream.as_ref().unwrap().targets[0].backend.as_ref().unwrap()];
    assert_eq!(backend.resolve(Some(&cluster.services[&key("a/web")]), &[]).unwrap().tls, None);
}

#[test]
fn only_its_own_service_gives_a_gateway_a_port() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 8080, "")]);
    for (uid, expected) in [("a-g", vec![(30001, 8080)]), ("other", vec![])] {
        let owners = json!([{"apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "uid": uid}]);
        let ports = json!([{"port": 8080, "nodePort": 30001, "protocol": "TCP"}]);
        let service =
            json!({"metadata": {"ownerReferences": owners}, "spec": {"type": "LoadBalancer", "ports": ports}});
        cluster.services.insert(service_key(&key("a/g")), decode(&service));
        assert_eq!(
            Vec::from_iter(cluster.plan().config.frontends.iter().map(|(port, it)| (*port, it.public_port))),
            expected
        );
    }
}

#[test]
fn another_namespace_gets_no_request_for_a_host_on_either_shared_port() {
    let mut cluster = cluster();
    gateway(&mut cluster, "b/g", &[listener("HTTPS", 443, "b.test")]);
    route(&mut cluster, "b/r", "b/g", &[]);
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, ""), listener("HTTPS", 443, "")]);
    route(&mut cluster, "a/all", "a/g", &[]);
    route(&mut cluster, "a/thief", "a/g", &["b.test"]);
    cluster.record = "b.test b\n".into();
    let plan = cluster.plan();
    assert_eq!((tried(&plan, 443, "b.test"), tried(&plan, 80, "b.test")), (vec!["b/r".to_owned()], vec![]));
    assert_eq!(tried(&plan, 80, "other.test"), ["a/all"]);
    assert_eq!(reason(&parent(&plan, "a/thief").rejected), "HostConflict");
}

#[test]
fn an_ingress_keeps_its_host_but_challenges_pass_both_ways() {
    let challenge = "/.well-known/acme-challenge/token";
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "*.test")]);
    route(&mut cluster, "a/r", "a/g", &[]);
    ingress(&mut cluster, "a/old", "old.test", "/");
    ingress(&mut cluster, "a/solver", "new.test", challenge);
    let rules = json!([{"matches": [{"path": {"type": "Exact", "value": challenge}}]}]);
    route_of(&mut cluster, Kind::HttpRoute, "a/solver-route", "a/g", &["old.test"], rules.clone());
    route_of(&mut cluster, Kind::HttpRoute, "b/foreign", "a/g", &["old.test"], rules);
    let plan = cluster.plan();
    let distinct = |host| {
        let mut names = tried(&plan, 80, host);
        names.dedup();
        names
    };
    assert_eq!(distinct("old.test"), ["a/solver-route", "a/old"]);
    assert_eq!(distinct("new.test"), ["a/solver", "a/r"]);
}

#[test]
fn a_namespace_over_its_limit_leaves_the_others_alone() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "")]);
    let headers = json!({"set": [{"name": "a", "value": "x".repeat(100_000)}]});
    let rule = json!({"matches": vec![json!({}); 64], "filters": [{"type": "RequestHeaderModifier", "requestHeaderModifier": headers}]});
    let hosts: Vec<_> = (0..16).map(|index| format!("{index}.test")).collect();
    route_of(
        &mut cluster,
        Kind::HttpRoute,
        "a/huge",
        "a/g",
        &Vec::from_iter(hosts.iter().map(String::as_str)),
        json!([rule]),
    );
    route(&mut cluster, "b/r", "a/g", &[]);
    let plan = cluster.plan();
    assert_eq!(reason(&parent(&plan, "a/huge").rejected), "LimitExceeded");
    assert_eq!(tried(&plan, 80, "0.test"), ["b/r"]);
}

#[test]
fn another_controllers_gateway_is_left_alone() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "a.test")]);
    route(&mut cluster, "a/r", "a/g", &[]);
    put(&mut cluster, Kind::GatewayClass, "rudder", json!({"controllerName": "example.org/other"}));
    let plan = cluster.plan();
    assert!(plan.config.frontends.is_empty() && plan.record().is_empty() && plan.gateway.routes.is_empty());
}

#[test]
fn unknown_hosts_stay_with_the_namespace_that_had_them_first() {
    let add_gateway = |cluster: &mut Cluster, namespace: &str| {
        gateway(cluster, &format!("{namespace}/g"), &[listener("HTTP", 80, "")]);
        route(cluster, &format!("{namespace}/r"), &format!("{namespace}/g"), &[]);
    };
    let served = |cluster: &mut Cluster| {
        let plan = cluster.plan();
        cluster.record = plan.record();
        tried(&plan, 80, "x.test")[0].clone()
    };
    let mut cluster = cluster();
    ingress(&mut cluster, "a/i", "", "/");
    add_gateway(&mut cluster, "b");
    assert_eq!(served(&mut cluster), "a/i");
    cluster.ingresses.clear();
    assert_eq!(served(&mut cluster), "b/r");
    ingress(&mut cluster, "a/i", "", "/");
    add_gateway(&mut cluster, "a");
    assert_eq!(served(&mut cluster), "b/r");
    assert!(cluster.plan().problems.iter().any(|it| it.subject.key == key("a/i") && it.reason == "HostConflict"));
    cluster.ingresses.clear();
    ingress(&mut cluster, "b/i", "", "/");
    assert_eq!(served(&mut cluster), "b/i");
}

#[test]
fn a_kind_that_cannot_be_listed_opens_nothing() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "")]);
    route(&mut cluster, "a/r", "a/g", &["a.test"]);
    cluster.record = cluster.plan().record();
    cluster.gateways.unloaded.insert(Kind::BackendTlsPolicy);
    assert!(cluster.plan().backends.is_empty());

    cluster.gateways.clear(Kind::HttpRoute);
    cluster.gateways.unloaded.insert(Kind::HttpRoute);
    ingress(&mut cluster, "b/thief", "a.test", "/");
    ingress(&mut cluster, "b/all", "", "/");
    let plan = cluster.plan();
    assert_eq!((&plan.record(), tried(&plan, 80, "a.test")), (&cluster.record, vec![]));
    assert_eq!(tried(&plan, 80, "other.test")[0], "b/all");
}

fn ca_policy(cluster: &mut Cluster, name: &str, sections: Vec<String>, bundles: &[String]) {
    let target = |section| json!({"group": "", "kind": "Service", "name": "web", "sectionName": section});
    let bundles = Vec::from_iter(bundles.iter().map(|name| json!({"group": "", "kind": "ConfigMap", "name": name})));
    let targets = Vec::from_iter(sections.into_iter().map(target));
    let spec = json!({"targetRefs": targets, "validation": {"hostname": "a.test", "caCertificateRefs": bundles}});
    put(cluster, Kind::BackendTlsPolicy, name, spec);
}

#[test]
fn thousands_of_policies_of_one_service_are_judged_once() {
    let mut cluster = cluster();
    for index in 0..500 {
        let sections = (0..16).map(|section| format!("p{index}-{section}")).collect();
        ca_policy(&mut cluster, &format!("a/p{index}"), sections, &["ca".into()]);
        gateway(&mut cluster, &format!("a/g{index}"), &[listener("HTTP", 80, &format!("{index}.test"))]);
        route(&mut cluster, &format!("a/r{index}"), &format!("a/g{index}"), &[]);
    }
    let policies = cluster.plan().gateway.policies;
    assert_eq!(policies.len(), 500);
    assert!(
        policies.values().all(|it| (reason(&it.rejected), it.ancestors.len()) == ("TargetNotFound", MAX_ANCESTORS))
    );
}

#[test]
fn combinations_of_large_ca_bundles_count_against_their_namespace() {
    let mut cluster = cluster();
    let pem = self_signed("a.test").unwrap().chain.repeat(1800);
    let large = decode(&json!({"data": {"ca.crt": pem}}));
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "")]);
    for index in 0..10 {
        cluster.config_maps.insert(Key::new("a", format!("ca{index}")), std::sync::Arc::clone(&large));
        ca_policy(&mut cluster, &format!("a/p{index}"), vec!["http".into()], &vec![format!("ca{index}"); 8]);
    }
    ca_policy(&mut cluster, "b/p", vec!["http".into()], &["ca".into()]);
    ["a/r", "b/r"].into_iter().for_each(|name| route(&mut cluster, name, "a/g", &[]));
    let plan = cluster.plan();
    assert!(plan.config.authorities.values().map(String::len).sum::<usize>() < 33 << 20);
    let unresolved = |name| reason(&plan.gateway.policies[&key(name)].unresolved);
    assert_eq!(["a/p0", "a/p9", "b/p"].map(unresolved), ["", "LimitExceeded", ""]);
}

#[test]
fn a_rejected_route_has_its_references_checked_but_no_pattern_compiled() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "a.test")]);
    let matches = json!([{"path": {"type": "RegularExpression", "value": "/.*"}}]);
    let rules = json!([{"matches": matches, "backendRefs": [{"name": "missing", "port": 80}]}]);
    route_of(&mut cluster, Kind::HttpRoute, "b/r", "a/g", &["b.test"], rules);
    let plan = cluster.plan();
    assert_eq!(reason(&parent(&plan, "b/r").unresolved), "BackendNotFound");
    assert!(plan.gateway.routes.values().next().unwrap().0.spec.rules[0].matches[0].checked.get().is_none());
}

#[test]
fn routes_that_attach_to_nothing_count_against_their_namespace() {
    let mut cluster = cluster();
    let mut listeners = Vec::from_iter((0..64).map(|index| listener("TLS", 443, &format!("{index}.test"))));
    listeners[0] = listener("HTTP", 80, "a.test");
    gateway(&mut cluster, "a/g", &listeners);
    let parents = vec![json!({"namespace": "a", "name": "g"}); 32];
    for index in 10..80 {
        let spec = json!({"parentRefs": parents, "hostnames": vec!["b.test"; 16]});
        put(&mut cluster, Kind::HttpRoute, &format!("a/r{index}"), spec);
    }
    route(&mut cluster, "b/r", "a/g", &[]);
    let plan = cluster.plan();
    let reasons = ["a/r10", "a/r79", "b/r"].map(|name| reason(&parent(&plan, name).rejected));
    assert_eq!(reasons, ["NoMatchingListenerHostname", "LimitExceeded", ""]);
}

#[test]
fn only_the_gateway_that_has_a_wildcard_looks_at_the_solvers_below_it() {
    let mut cluster = cluster();
    for index in 0..1000 {
        ingress(&mut cluster, &format!("a/s{index}"), &format!("{index}.test"), "/.well-known/acme-challenge/x");
        gateway(&mut cluster, &format!("a/g{index}"), &[listener("HTTP", 80, "*.test")]);
        route(&mut cluster, &format!("a/r{index}"), &format!("a/g{index}"), &[]);
    }
    assert_eq!(tried(&cluster.plan(), 80, "7.test"), ["a/s7", "a/r0"]);
}

#[test]
fn a_mistake_in_a_gateway_gives_its_hosts_to_no_other_namespace() {
    let listeners = [listener("HTTP", 80, "a.test"), listener("HTTP", 80, "*.wide")];
    let parameters = json!({"parametersRef": {"group": "", "kind": "ConfigMap", "name": "x"}});
    for mistake in [
        json!({"gatewayClassName": "rudder", "listeners": ([&listeners[..], &listeners].concat())}),
        json!({"gatewayClassName": "rudder", "listeners": listeners, "infrastructure": parameters}),
    ] {
        let mut cluster = cluster();
        gateway(&mut cluster, "a/g", &listeners);
        route(&mut cluster, "a/r", "a/g", &["a.test", "x.y.wide"]);
        cluster.record = cluster.plan().record();
        ingress(&mut cluster, "b/first", "a.test", "/");
        ingress(&mut cluster, "b/second", "x.y.wide", "/");
        put(&mut cluster, Kind::Gateway, "a/g", mistake);
        let plan = cluster.plan();
        assert_eq!(plan.record(), cluster.record);
        assert_eq!(["a.test", "x.y.wide"].map(|host| tried(&plan, 80, host).len()), [0, 0]);

        gateway(&mut cluster, "a/g", &listeners);
        assert_eq!(tried(&cluster.plan(), 80, "a.test"), ["a/r"]);
        gateway(&mut cluster, "a/g", &[]);
        assert_eq!(tried(&cluster.plan(), 80, "a.test"), ["b/first"]);
    }
}

#[test]
fn a_dot_in_a_paths_pattern_also_stands_for_an_escaped_line_feed() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "")]);
    let rules = json!([{"matches": [{"path": {"type": "RegularExpression", "value": "/admin/.*"}}]}]);
    route_of(&mut cluster, Kind::HttpRoute, "a/r", "a/g", &[], rules);
    let plan = cluster.plan();
    let PathMatch::Pattern(text) = &site(&plan, 80, "").routes[0].path else { panic!("the match is no pattern") };
    assert_eq!(crate::pattern::Pattern::new(text).unwrap().is_match(b"/admin/a\nb"), Ok(true));
}

#[test]
fn only_a_node_port_that_the_api_server_has_allocated_is_opened() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("TCP", 8080, "")]);
    for (type_, is_opened) in [("LoadBalancer", true), ("NodePort", true), ("ExternalName", false)] {
        let owners = json!([{"apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "uid": "a-g"}]);
        let spec = json!({"type": type_, "ports": [{"port": 8080, "nodePort": 30001, "protocol": "TCP"}]});
        let service = json!({"metadata": {"ownerReferences": owners}, "spec": spec});
        cluster.services.insert(service_key(&key("a/g")), decode(&service));
        assert_eq!(cluster.plan().config.frontends.contains_key(&30001), is_opened, "{type_}");
    }
}

/// Plans `a/g` with a route, makes the mistake, and lets the namespace `b` ask for the hosts.
fn assert_keeps_hosts(mistake: impl Fn(&mut Cluster)) {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "*.wide.test"), listener("HTTP", 80, "")]);
    route(&mut cluster, "a/r", "a/g", &["a.test"]);
    cluster.record = cluster.plan().record();
    for (name, host) in [("b/first", "a.test"), ("b/deep", "x.y.wide.test"), ("b/all", "")] {
        ingress(&mut cluster, name, host, "/");
    }
    mistake(&mut cluster);
    let plan = cluster.plan();
    assert_eq!(plan.record(), cluster.record);
    assert!(tried(&plan, 80, "a.test").is_empty() && tried(&plan, 80, "x.y.wide.test").is_empty());
    assert!(crate::PORTS.iter().all(|port| site(&plan, *port, "*.wide.test").is_deep_wildcard));
}

#[test]
fn a_rejected_gateways_wildcard_keeps_hosts_of_any_depth() {
    assert_keeps_hosts(|it| {
        gateway(it, "a/g", &["*.wide.test", "*.wide.test", "", ""].map(|host| listener("HTTP", 80, host)))
    });
}

#[test]
fn an_unreadable_gateway_keeps_its_hosts() {
    assert_keeps_hosts(|it| put(it, Kind::Gateway, "a/g", json!({"gatewayClassName": "rudder", "listeners": 1})));
}

#[test]
fn an_unreadable_route_keeps_its_hosts() {
    let spec = json!({"parentRefs": [{"name": "g"}], "hostnames": ["a.test"], "rules": 1});
    assert_keeps_hosts(|it| put(it, Kind::HttpRoute, "a/r", spec.clone()));
}

#[test]
fn a_gateway_whose_class_is_missing_keeps_its_hosts() {
    assert_keeps_hosts(|it| it.gateways.clear(Kind::GatewayClass));
}

#[test]
fn a_gateway_that_cannot_be_listed_keeps_hosts_of_any_depth() {
    assert_keeps_hosts(|it| {
        it.gateways.clear(Kind::Gateway);
        it.gateways.unloaded.insert(Kind::Gateway);
    });
}

#[test]
fn a_shared_gateways_service_does_not_compete_with_the_proxy_for_its_ports() {
    let outcome = |cluster: &Cluster| {
        let outcome = cluster.plan().gateway.gateways.remove(0);
        let listeners = outcome.parents.iter().flat_map(|it| &it.listeners);
        let reasons = Vec::from_iter(listeners.map(|it| reason(&it.rejected))).join(",");
        format!("{reasons} {:?} {}", outcome.ports, outcome.uses_shared_ports)
    };
    let listeners = [listener("TCP", 443, ""), listener("TCP", 8080, ""), listener("HTTP", 80, "")];
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &listeners);
    assert_eq!(outcome(&cluster), "PortUnavailable,, {8080} true");

    let own = json!({"gatewayClassName": "rudder", "addresses": [{"value": "10.0.0.9"}], "listeners": listeners});
    put(&mut cluster, Kind::Gateway, "a/g", own);
    assert_eq!(outcome(&cluster), ",, {80, 443, 8080} false");

    gateway(&mut cluster, "a/g", &listeners[..2]);
    let set = json!({"parentRef": {"name": "g"}, "listeners": [listener("HTTP", 80, "")]});
    put(&mut cluster, Kind::ListenerSet, "a/set", set);
    assert_eq!(outcome(&cluster), ",,PortUnavailable {443, 8080} false");
}

#[test]
fn a_route_that_newly_exceeds_a_limit_keeps_its_hosts() {
    let rules = json!([{"name": "x".repeat(1_100_000), "matches": vec![json!({}); 64]}]);
    assert_keeps_hosts(|it| route_of(it, Kind::HttpRoute, "a/r", "a/g", &["a.test"], rules.clone()));
}

#[test]
fn another_namespace_adds_no_port_of_the_nodes_to_a_gateway() {
    let mut cluster = cluster();
    let listeners = [listener("TCP", 22, ""), listener("HTTP", 8080, "b.test"), listener("HTTP", 80, "b.test")];
    let set = json!({"parentRef": {"namespace": "a", "name": "g"}, "listeners": listeners});
    put(&mut cluster, Kind::ListenerSet, "b/set", set);
    for (addresses, expected) in
        [(json!([]), "PortUnavailable,, {8080}"), (json!([{"value": "10.0.0.9"}]), ",, {22, 80, 8080}")]
    {
        let spec = json!({
            "gatewayClassName": "rudder", "addresses": addresses, "listeners": [listener("HTTP", 8080, "")],
            "allowedListeners": {"namespaces": {"from": "All"}},
        });
        put(&mut cluster, Kind::Gateway, "a/g", spec);
        let outcome = cluster.plan().gateway.gateways.remove(0);
        let reasons = Vec::from_iter(outcome.parents[1].listeners.iter().map(|it| reason(&it.rejected))).join(",");
        assert_eq!(format!("{reasons} {:?}", outcome.ports), expected);
    }
}

#[test]
fn a_route_neither_forwards_nor_mirrors_to_its_own_gateway() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 8080, "")]);
    let to = json!({"name": "g-gateway", "port": 8080});
    let mirror = json!({"type": "RequestMirror", "requestMirror": {"backendRef": to}});
    for rule in [json!({"backendRefs": [to]}), json!({"filters": [mirror]})] {
        route_of(&mut cluster, Kind::HttpRoute, "a/r", "a/g", &[], json!([rule]));
        for (uid, expected) in [("a-g", ("BackendNotFound", 0)), ("other", ("", 1))] {
            let owners = json!([{"apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "uid": uid}]);
            let ports = json!([{"port": 8080, "nodePort": 30001, "protocol": "TCP"}]);
            let service =
                json!({"metadata": {"ownerReferences": owners}, "spec": {"type": "LoadBalancer", "ports": ports}});
            cluster.services.insert(service_key(&key("a/g")), decode(&service));
            let plan = cluster.plan();
            assert_eq!((reason(&parent(&plan, "a/r").unresolved), plan.backends.len()), expected);
        }
    }
}

#[test]
fn a_closed_rule_with_an_invalid_match_closes_only_its_own_namespace() {
    let mut cluster = cluster();
    gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "")]);
    route(&mut cluster, "a/r", "a/g", &[]);
    let open = json!({"matches": [{"path": {"value": "/b"}}], "backendRefs": [{"name": "web", "port": 80}]});
    route_of(&mut cluster, Kind::HttpRoute, "b/open", "a/g", &[], json!([open]));
    let invalid = json!({"path": {"type": "RegularExpression", "value": "/b/admin("}});
    let guarded = json!({"matches": [invalid], "filters": [{"type": "ExternalAuth"}]});
    route_of(&mut cluster, Kind::HttpRoute, "b/guarded", "a/g", &[], json!([guarded, open]));
    let plan = cluster.plan();
    assert_eq!(tried(&plan, 80, ""), ["b/guarded", "b/guarded", "a/r", "b/guarded"]);
    let routes = &site(&plan, 80, "").routes;
    let closed = routes.iter().map(|it| matches!(it.filters[..], [Filter::Respond { status: 503, .. }]));
    assert_eq!(Vec::from_iter(closed), [true, true, false, true]);
    assert_eq!(routes[1].path, PathMatch::Prefix(b"/b".into()));
}

#[test]
fn a_retrys_backoff_is_bounded() {
    for (backoff, seconds) in [("2s", 2), ("99999h", 30)] {
        let spec = serde_json::from_value(json!({"backoff": backoff})).unwrap();
        assert_eq!(filters::retry(&spec).unwrap().backoff.as_secs(), seconds);
    }
}

#[test]
fn uploads_are_buffered_unless_the_route_opts_out() {
    for (annotations, expected) in [(json!({}), true), (json!({"rudder.io/request-buffering": "false"}), false)] {
        let mut cluster = cluster();
        gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "a.test")]);
        let mut route = object("a/r", json!({"parentRefs": [{"name": "g"}], "rules": [{}]}));
        route["metadata"]["annotations"] = annotations;
        cluster.gateways.set(Kind::HttpRoute, key("a/r"), Some(&route));
        assert_eq!(site(&cluster.plan(), 80, "a.test").routes[0].buffers_requests, expected);
    }
}

#[test]
fn source_ranges_hold_on_the_shared_ports() {
    let planned = |key: &str| {
        let mut cluster = cluster();
        let infrastructure = json!({"annotations": {key: "192.0.2.0/24, office"}});
        let listeners = [listener("HTTP", 80, "")];
        let spec = json!({"gatewayClassName": "rudder", "listeners": listeners, "infrastructure": infrastructure});
        put(&mut cluster, Kind::Gateway, "a/g", spec);
        route(&mut cluster, "a/r", "a/g", &["a.test"]);
        cluster.plan()
    };
    let plan = planned("service.beta.kubernetes.io/load-balancer-source-ranges");
    let expected = Filter::Addresses { allow: Some(vec!["192.0.2.0/24".parse().unwrap()]), deny: Vec::new() };
    assert_eq!(site(&plan, 80, "a.test").routes[0].filters, [expected]);
    assert_eq!(tried(&planned("service.beta.kubernetes.io/load-balancer-source-range"), 80, "a.test"), [""; 0]);
}

#[test]
fn an_ingresss_restriction_on_a_route_or_a_gateway_closes_it() {
    let planned = |kind: Kind, name: &str| {
        let mut cluster = cluster();
        gateway(&mut cluster, "a/g", &[listener("HTTP", 80, "")]);
        route(&mut cluster, "a/r", "a/g", &["a.test"]);
        let rules = json!([{"backendRefs": [{"name": "web", "port": 80}]}]);
        let mut annotated = match kind {
            Kind::Gateway => {
                object("a/g", json!({"gatewayClassName": "rudder", "listeners": [listener("HTTP", 80, "")]}))
            }
            _ => object("a/r", json!({"parentRefs": [{"name": "g"}], "hostnames": ["a.test"], "rules": rules})),
        };
        annotated["metadata"]["annotations"] = json!({format!("nginx.ingress.kubernetes.io/{name}"): "192.0.2.1"});
        cluster.gateways.set(kind, Key::of(&annotated), Some(&annotated));
        cluster.plan()
    };
    let is_served = |plan: Plan| plan.config.sites.values().flat_map(|it| &it.routes).any(|it| !it.targets.is_empty());
    for kind in [Kind::Gateway, Kind::HttpRoute] {
        assert!(is_served(planned(kind, "upstream-vhost")), "{kind:?}");
        assert!(!is_served(planned(kind, "whitelist-source-range")), "{kind:?}");
    }
}
