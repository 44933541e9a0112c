use api_types::{
    Json,
    core::{Secret, Service, ServicePort},
    discovery::EndpointSlice,
};
use serde_json::{Value, json};

use super::*;
use crate::certificate::self_signed;

fn decode<K: Json + Default>(json: &Value) -> Arc<K> {
    Arc::new(K::from_json(json).unwrap())
}

/// An Ingress named like its namespace. Each rule is `HOST PATH TYPE` and goes to the Service `web`.
fn ingress(namespace: &str, rules: &[&str]) -> Value {
    let rule = |rule: &&str| {
        let [host, path, type_] = rule.split(' ').collect::<Vec<_>>()[..] else { panic!("{rule}") };
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        json!({"host": host, "http": {"paths": [{"path": path, "pathType": type_, "backend": backend}]}})
    };
    let rules: Vec<Value> = rules.iter().map(rule).collect();
    json!({"metadata": {"namespace": namespace, "name": namespace}, "spec": {"rules": rules}})
}

fn with_tls(mut ingress: Value, host: &str, secret: &str) -> Value {
    ingress["spec"]["tls"] = json!([{"hosts": [host], "secretName": secret}]);
    ingress
}

fn annotated(mut ingress: Value, key: &str, value: &str) -> Value {
    ingress["metadata"]["annotations"][key] = value.into();
    ingress
}

/// All Secrets are for `*.any.test`. `utf16` is saved as on Windows, and the names of the others say what is wrong.
fn planned(ingresses: &[Value], record: &str) -> Plan {
    let secret = |key: &Key| {
        let mut pem = self_signed("*.any.test").unwrap();
        let utf16 = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().collect::<Vec<_>>();
        match key.name.as_str() {
            "missing" => return None,
            "empty" => pem.chain.clear(),
            "mismatched" => pem.key = self_signed("other").unwrap().key,
            _ => {}
        }
        let encode = |text: String| match key.name.as_str() {
            "utf16" => utf16(&text).into_iter().flat_map(u16::to_le_bytes).collect(),
            _ => text.into_bytes(),
        };
        let data = [("tls.crt", encode(pem.chain)), ("tls.key", encode(pem.key))].into();
        Some(Arc::new(Checked::new(&Secret { data, ..Secret::default() })))
    };
    plan(&Input { ingresses: &ingresses.iter().map(decode).collect::<Vec<_>>(), class: None, record, secret: &secret })
}

/// The namespace that gets the request, or the status code.
fn target<'a>(plan: &'a Plan, host: &str, path: &str) -> &'a str {
    let route = plan.routing.sites[host].routes.iter().find(|route| route.path.matches(path.as_bytes()));
    route.map_or("404", |route| route.backend.as_ref().map_or("503", |name| name.split('/').next().unwrap()))
}

fn problems(plan: &Plan) -> Vec<String> {
    plan.problems.iter().map(|problem| format!("{} {}", problem.ingress.name, problem.reason)).collect()
}

#[test]
fn exact_paths_come_before_the_longest_prefix_and_the_default_backend() {
    let mut fallback = ingress("default", &[]);
    fallback["spec"]["defaultBackend"] = json!({"service": {"name": "web", "port": {"name": "http"}}});
    let rules = [("short", " /a Prefix"), ("long", " /a/b/ ImplementationSpecific"), ("exact", " /a/b Exact")];
    let plan = planned(&[&[fallback], &rules.map(|(name, rule)| ingress(name, &[rule]))[..]].concat(), "");
    let targets = ["/a", "/a/bc", "/a/b/", "/a/b/c", "/a/b", "/ab"].map(|path| target(&plan, ANY_HOST, path));
    assert_eq!(targets, ["short", "short", "long", "long", "exact", "default"]);
    assert_eq!(problems(&plan), [""; 0]);
}

#[test]
fn a_host_and_its_certificate_stay_with_their_namespace() {
    let owner = with_tls(ingress("owner", &["a.any.test /app Prefix"]), "a.any.test", "tls");
    let thief = with_tls(ingress("thief", &["a.any.test /app/login Prefix", " / Prefix"]), "a.any.test", "tls");
    let record = planned(&[owner.clone(), thief.clone()], "").record;
    // The thief's Ingress is the older one, and has been edited.
    let plan = planned(&[thief.clone(), owner], &record);
    assert_eq!(["/app/login", "/"].map(|path| target(&plan, "a.any.test", path)), ["owner", "404"]);
    assert_eq!(Vec::from_iter(plan.routing.certificates.keys()), ["owner/tls"]);
    assert_eq!(problems(&plan), ["thief HostConflict"; 2]);
    assert_eq!(planned(&[thief], &record).record, "a.any.test thief\n");
}

#[test]
fn a_wildcard_gives_its_hosts_and_certificate_only_to_those_it_is_shared_with() {
    let wildcard = with_tls(ingress("platform", &["*.any.test / Prefix"]), "*.any.test", "tls");
    let team = |name: &str| ingress(name, &[&format!("{name}.any.test /app Prefix")]);
    let plan = planned(
        &[team("early"), annotated(wildcard, owners::SHARED_WITH, "x, guest"), team("guest"), team("late")],
        "",
    );
    let certificate = |host: &str| plan.routing.sites[host].certificate.as_deref();
    assert_eq!([certificate("early.any.test"), certificate("guest.any.test")], [None, Some("platform/tls")]);
    assert_eq!(["/app", "/"].map(|path| target(&plan, "early.any.test", path)), ["early", "404"]);
    assert!(!plan.routing.sites.contains_key("late.any.test"));
    assert_eq!(problems(&plan), ["late HostConflict"]);

    let owner = annotated(ingress("owner", &["a /a Prefix"]), owners::SHARED_WITH, "*");
    let plan = planned(&[ingress("guest", &["a /a Prefix", "a /b Prefix"]), owner], "a owner\n");
    assert_eq!(["/a", "/b"].map(|path| target(&plan, "a", path)), ["owner", "guest"]);
    assert_eq!(problems(&plan), ["guest PathConflict"]);
}

#[test]
fn bad_parts_are_reported_and_disturb_nothing_else() {
    let secrets = ["utf16", "missing", "empty", "mismatched"];
    let site = |name: &str| with_tls(ingress(name, &[]), &format!("{name}.any.test"), name);
    let plan = planned(&[&secrets.map(site)[..], &[with_tls(ingress("name", &[]), "other.test", "tls")]].concat(), "");
    assert_eq!(Vec::from_iter(plan.routing.certificates.keys()), ["name/tls", "utf16/utf16"]);
    let causes = ["no Secret missing", "no PEM certificate", "does not belong", "not valid for other.test"];
    assert_eq!(plan.problems.len(), causes.len());
    for (problem, cause) in plan.problems.iter().zip(causes) {
        assert!(problem.message.contains(cause), "{problem:?}");
    }

    let paths =
        ingress("paths", &["a /x?y Prefix", "a /(.*) ImplementationSpecific", "a /%2e%2e Exact", "a /ok Exact"]);
    let guarded = annotated(ingress("guarded", &["b / Prefix"]), "nginx.ingress.kubernetes.io/auth-type", "basic");
    let plan = planned(&[paths, guarded], "");
    assert_eq!([target(&plan, "a", "/ok"), target(&plan, "b", "/")], ["paths", "503"]);
    assert_eq!(problems(&plan), [&["paths InvalidPath"; 3][..], &["guarded UnsupportedAnnotation"]].concat());
}

#[test]
fn an_ingress_without_a_class_is_ours_only_by_an_undisputed_default() {
    let class = |name: &str, controller: &str, is_default: &str| {
        let metadata = json!({"name": name, "annotations": {class::DEFAULT: is_default}});
        decode(&json!({"metadata": metadata, "spec": {"controller": controller}}))
    };
    let mut named = ingress("named", &[]);
    named["spec"]["ingressClassName"] = "rudder".into();
    let legacy = annotated(named.clone(), "kubernetes.io/ingress.class", "traefik");
    let ingresses: Vec<_> = [named, legacy, ingress("classless", &[])].iter().map(decode).collect();
    let count = |own, other| {
        let classes = [class("rudder", class::CONTROLLER, own), class("traefik", "traefik.io/x", other)];
        class::select(ingresses.clone(), &classes).len()
    };
    assert_eq!([count("true", ""), count("", ""), count("true", "true"), count("", "true")], [2, 1, 1, 1]);
}

#[test]
fn terminating_endpoints_are_the_last_resort_and_the_first_family_counts() {
    let slice = |family: &str, address: &str, conditions: Value| -> Arc<EndpointSlice> {
        let endpoints = json!([{"addresses": [address], "conditions": conditions}]);
        decode(&json!({"addressType": family, "endpoints": endpoints, "ports": [{"name": "", "port": 8080}]}))
    };
    let slices = [
        slice("IPv6", "fd00::1", json!({})),
        slice("IPv4", "10.0.0.1", json!({"ready": true})),
        slice("IPv6", "fd00::2", json!({"ready": false, "serving": true, "terminating": true})),
        slice("IPv6", "fd00::3", json!({"ready": false})),
    ];
    let service: Arc<Service> = decode(&json!({"spec": {"ipFamilies": ["IPv6", "IPv4"]}}));
    let endpoints = |slices| format!("{:?}", backends::backend(&service, &ServicePort::default(), slices).endpoints);
    assert_eq!(endpoints(&slices), "[[fd00::1]:8080]");
    assert_eq!(endpoints(&slices[2..]), "[[fd00::2]:8080]");
}

#[test]
fn a_namespace_over_its_limits_loses_only_the_newer_ingress() {
    let mut second = ingress("big", &[" /b Exact"; 41]);
    second["metadata"]["name"] = "second".into();
    let long = ingress("long", &[&format!("a /{} Exact", "x".repeat(512))]);
    let plan = planned(&[ingress("big", &[" /a Exact"; 60]), second, long, ingress("other", &[" /c Exact"])], "");
    assert_eq!(["/a", "/b", "/c"].map(|path| target(&plan, ANY_HOST, path)), ["big", "404", "other"]);
    assert_eq!(problems(&plan)[..2], ["second LimitExceeded", "long LimitExceeded"]);
}

#[test]
fn a_restricted_path_does_not_fall_to_an_open_one() {
    let guarded = ingress("site", &["a /admin(/|$)(.*) ImplementationSpecific", "a /private Prefix"]);
    let guarded = annotated(guarded, "nginx.ingress.kubernetes.io/auth-url", "x");
    let plan = planned(&[ingress("site", &["a / Prefix"]), guarded], "");
    assert_eq!(["/admin/x", "/private;x/", "/open"].map(|path| target(&plan, "a", path)), ["503", "503", "site"]);
}

#[test]
fn the_default_certificate_stays_with_its_namespace() {
    let [mut tenant, mut admin] = [ingress("tenant", &[" /t Prefix"]), ingress("admin", &[" /a Prefix"])];
    tenant["spec"]["tls"] = json!([{"secretName": "tls"}]);
    admin["spec"]["tls"] = tenant["spec"]["tls"].clone();
    let plan = planned(&[tenant, admin], "- admin\n");
    let site = &plan.routing.sites[ANY_HOST];
    assert_eq!(site.certificate.as_deref(), Some("admin/tls"));
    assert_eq!(Vec::from_iter(site.routes.iter().map(|route| route.is_plain_only)), [true, false]);
}

#[test]
fn large_annotations_and_endpoint_lists_cost_only_their_namespace() {
    let many = (0..501).fold(ingress("many", &["m / Prefix"]), |it, n| annotated(it, &format!("a{n}"), ""));
    let long = annotated(ingress("long", &["l / Prefix"]), owners::SHARED_WITH, &"a,".repeat(5000));
    let plan = planned(&[many, long, ingress("big", &["b / Prefix"]), ingress("small", &["s / Prefix"])], "");
    assert_eq!(problems(&plan), ["many LimitExceeded", "long LimitExceeded"]);

    let service: Arc<Service> = decode(&json!({"spec": {"ports": [{"port": 80, "protocol": "TCP"}]}}));
    let slice: Arc<EndpointSlice> = decode(&json!({"endpoints": vec![json!({}); 1000]}));
    let read = |key: &Key| Some((service.clone(), vec![slice.clone(); if key.namespace == "big" { 500 } else { 499 }]));
    assert_eq!(Vec::from_iter(backends::resolve(&plan.ports, read).into_keys()), ["small/web:80"]);
}
