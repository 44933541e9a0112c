use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use crate::{
    certificate,
    config::Tls,
    plan::{
        fixture::{Cluster, decode, tls_secret},
        gateway::{CONTROLLER, Kind},
    },
};

const HOST: &str = "web.example.com";
const WILDCARD: &str = "*.example.com";
const DAY: i64 = 24 * 3600;

fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    let directory = "https://127.0.0.1:1/dir".into();
    cluster.settings.acme = Some(Authority { email: "a@example.com".into(), directory, ..Authority::default() });
    cluster
}

/// Its certificate is the Secret `own`.
fn ingress(namespace: &str, host: &str, annotations: Value) -> Arc<Ingress> {
    let path =
        json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}});
    let spec =
        json!({"rules": [{"host": host, "http": {"paths": [path]}}], "tls": [{"hosts": [host], "secretName": "own"}]});
    decode(&json!({"metadata": {"namespace": namespace, "name": host, "annotations": annotations}, "spec": spec}))
}

fn store(cluster: &mut Cluster, key: Key, host: &str) -> String {
    store_with(cluster, key, host, 89)
}

/// The certificate is for 90 days.
fn store_with(cluster: &mut Cluster, key: Key, host: &str, days_left: i64) -> String {
    let end = certificate::now() + days_left * DAY;
    cluster.secrets.insert(key.clone(), Arc::new(tls_secret(host, end - 90 * DAY..end)));
    key.to_string()
}

fn issue(cluster: &mut Cluster, namespace: &str) -> String {
    store(cluster, Key::new(NAMESPACE, secret_name(namespace, HOST)), HOST)
}

fn challenge(cluster: &mut Cluster, namespace: &str, answer: &str) {
    let pending = decode(&json!({"data": {secret_name(namespace, HOST): answer}}));
    cluster.config_maps.insert(Key::new(NAMESPACE, CHALLENGES), pending);
}

fn wanted(plan: &Plan) -> Vec<String> {
    plan.acme.wanted.values().map(|wanted| format!("{} {} {}", wanted.namespace, wanted.host, wanted.port)).collect()
}

fn key(port: u16, host: &str) -> SiteKey {
    SiteKey { port, host: host.into() }
}

fn presented(plan: &Plan, port: u16) -> Vec<String> {
    plan.config.sites[&key(port, HOST)].tls.clone().unwrap().certificates
}

fn answers(plan: &Plan, port: u16) -> bool {
    plan.config.sites.get(&key(port, HOST)).and_then(|site| site.routes.first()).is_some_and(|first| {
        first.path == PathMatch::Exact(b"/.well-known/acme-challenge/t".into())
            && first.filters == [Filter::Respond { status: 200, body: "t.k".into() }]
    })
}

#[test]
fn only_public_names_or_those_of_the_listed_domains_are_covered() {
    let hosts = ["a.org", "x.a.org", "xa.org", "*.a.org", "", "web", "x.lan", "x.cluster.local", "192.0.2.1"];
    let covered = |domains: &[String]| hosts.into_iter().filter(|host| is_covered(host, domains)).collect::<Vec<_>>();
    assert_eq!(covered(&[]), ["a.org", "x.a.org", "xa.org"]);
    assert_eq!(covered(&["a.org".into(), "lan".into()]), ["a.org", "x.a.org", "x.lan"]);
}

#[test]
fn only_the_owner_of_a_host_causes_or_prevents_an_order() {
    let mut cluster = cluster();
    let managed = json!({"cert-manager.io/cluster-issuer": "x"});
    cluster.ingresses = vec![
        ingress("owner", HOST, json!({"rudder.io/shared-with": "guest"})),
        ingress("guest", HOST, managed.clone()),
        ingress("stranger", HOST, json!({})),
        ingress("owner", "managed.example.com", json!({})),
        ingress("owner", "managed.example.com", managed),
        ingress("owner", "hidden.example.com", json!({SWITCH: "false"})),
    ];
    issue(&mut cluster, "stranger");
    challenge(&mut cluster, "stranger", "t.k");
    let plan = cluster.plan();
    assert_eq!(wanted(&plan), ["owner web.example.com 80"]);
    assert!(presented(&plan, 443).is_empty() && !answers(&plan, 80) && !answers(&plan, 443));
    cluster.settings.acme = None;
    assert_eq!(cluster.plan().acme.wanted.len(), 0);
}

#[test]
fn a_usable_certificate_of_its_own_comes_first_and_invalid_settings_keep_the_issued_one() {
    let mut cluster = Cluster { ingresses: vec![ingress("a", HOST, json!({}))], ..cluster() };
    let issued = issue(&mut cluster, "a");
    let own = store(&mut cluster, Key::new("a", "own"), "*.example.com");
    assert_eq!((presented(&cluster.plan(), 443), cluster.plan().acme.wanted.len()), (vec![own], 0));
    store(&mut cluster, Key::new("a", "own"), "other.example.com");
    assert_eq!((presented(&cluster.plan(), 443), cluster.plan().acme.wanted.len()), (vec![issued.clone()], 1));
    (cluster.settings.acme, cluster.settings.is_acme_paused) = (None, true);
    assert_eq!((presented(&cluster.plan(), 443), cluster.plan().acme.authority), (vec![issued], None));
}

/// The ways in which the namespace `lender` can have a certificate for [`HOST`], each with whether hosts are shared.
fn lenders() -> [(Arc<Ingress>, bool); 4] {
    let lender = |host: &str, tls_hosts: &[&str], annotations: Value| {
        let mut lender = Arc::unwrap_or_clone(ingress("lender", host, annotations));
        lender.spec.tls = vec![Arc::unwrap_or_clone(decode(&json!({"hosts": tls_hosts, "secretName": "own"})))].into();
        Arc::new(lender)
    };
    [
        (lender("blog.example.com", &[WILDCARD], json!({})), true),
        (lender(WILDCARD, &[WILDCARD], json!({})), true),
        (lender("", &[], json!({})), true),
        (lender(WILDCARD, &[WILDCARD], json!({"rudder.io/shared-with": "*"})), false),
    ]
}

#[test]
fn a_host_prefers_its_own_certificate_then_an_issued_one_and_then_a_borrowed_one() {
    // The days that its own and the issued certificate have left, the one presented, and whether one is kept issued.
    let cases = [
        (Some(11), Some(89), "a", false),
        (Some(9), Some(89), NAMESPACE, true),
        (Some(9), None, "a", true),
        (Some(9), Some(2), "a", true),
        (Some(9), Some(-1), "a", true),
        (Some(-1), Some(2), NAMESPACE, true),
        (Some(-1), None, "lender", true),
        (None, Some(2), NAMESPACE, true),
        (None, Some(-1), "lender", true),
        (None, None, "lender", true),
    ];
    for (index, (lender, shares_hosts)) in lenders().into_iter().enumerate() {
        for case @ (own, issued, expected, is_wanted) in cases {
            let mut cluster = Cluster { ingresses: vec![lender.clone(), ingress("a", HOST, json!({}))], ..cluster() };
            cluster.settings.proxy.shares_hosts = shares_hosts;
            store(&mut cluster, Key::new("lender", "own"), WILDCARD);
            for (key, days) in [(Key::new("a", "own"), own), (Key::new(NAMESPACE, secret_name("a", HOST)), issued)] {
                if let Some(days) = days {
                    store_with(&mut cluster, key, HOST, days);
                }
            }
            let plan = cluster.plan();
            assert_eq!(presented(&plan, 443)[0].split('/').next(), Some(expected), "{index} {case:?}");
            assert_eq!(wanted(&plan), Vec::from_iter(is_wanted.then_some("a web.example.com 80")), "{index} {case:?}");
        }
    }
}

#[test]
fn a_redirect_is_the_same_with_a_borrowed_and_an_issued_certificate() {
    let redirects = |cluster: &Cluster| {
        cluster.plan().config.sites[&key(80, HOST)].routes[0].filters.contains(&Filter::RequireHttps { status: 308 })
    };
    for (lender, shares_hosts) in lenders() {
        for (annotations, is_asked) in [
            (json!({"nginx.ingress.kubernetes.io/ssl-redirect": "true"}), true),
            (json!({"nginx.ingress.kubernetes.io/auth-url": "https://$host/auth"}), true),
            (json!({"nginx.ingress.kubernetes.io/ssl-redirect": "false"}), false),
            (json!({}), false),
        ] {
            let mut plain = Arc::unwrap_or_clone(ingress("a", HOST, annotations.clone()));
            plain.spec.tls = Default::default();
            let mut cluster = Cluster { ingresses: vec![lender.clone(), plain.into()], ..cluster() };
            cluster.settings.proxy.shares_hosts = shares_hosts;
            assert!(!redirects(&cluster), "{annotations}");
            store(&mut cluster, Key::new("lender", "own"), WILDCARD);
            assert_eq!(redirects(&cluster), is_asked, "{annotations}");
            issue(&mut cluster, "a");
            assert_eq!(redirects(&cluster), is_asked, "{annotations}");
        }
    }
}

#[test]
fn an_issued_certificate_stays_in_use_until_cert_manager_has_one() {
    let managed = ingress("a", HOST, json!({"cert-manager.io/issuer": "x"}));
    let mut cluster = Cluster { ingresses: vec![managed], ..cluster() };
    let issued = issue(&mut cluster, "a");
    assert_eq!((presented(&cluster.plan(), 443), cluster.plan().acme.wanted.len()), (vec![issued], 0));
    let own = store(&mut cluster, Key::new("a", "own"), HOST);
    assert_eq!(presented(&cluster.plan(), 443), [own]);
}

#[test]
fn an_automatic_certificate_is_named_only_if_it_is_ordered() {
    let on = json!({"acme-email": "a@example.com"});
    let plain = json!({});
    let named = |settings: &Value, annotations: &Value, host| {
        let settings = decode(&json!({"data": settings}));
        automatic_certificate(&settings, &ingress("a", host, annotations.clone()), host).map(|key| key.to_string())
    };
    assert_eq!(named(&on, &plain, HOST), Some(issue(&mut cluster(), "a")));
    let managed = json!({"cert-manager.io/issuer": "x"});
    assert_eq!(
        [named(&plain, &plain, HOST), named(&on, &managed, HOST), named(&on, &plain, "a.lan")],
        [None, None, None]
    );
}

#[test]
fn aliases_and_www_twins_get_certificates_unless_another_namespace_has_them() {
    let alias = json!({"nginx.ingress.kubernetes.io/server-alias": format!("{HOST}, taken.example.com")});
    let twin = json!({"nginx.ingress.kubernetes.io/from-to-www-redirect": "true"});
    for (original, annotations) in [("example.com", alias), ("www.web.example.com", twin)] {
        let taken = ingress("b", "taken.example.com", json!({}));
        let mut cluster = Cluster { ingresses: vec![taken, ingress("a", original, annotations)], ..cluster() };
        store(&mut cluster, Key::new("a", "own"), original);
        store(&mut cluster, Key::new("b", "own"), "taken.example.com");
        let issued = issue(&mut cluster, "a");
        challenge(&mut cluster, "a", "t.k");
        let plan = cluster.plan();
        assert_eq!((wanted(&plan), presented(&plan, 443)), (vec!["a web.example.com 80".to_owned()], vec![issued]));
        assert!(answers(&plan, 80));
    }
}

#[test]
fn a_valid_challenge_is_answered_ahead_of_redirects_and_restrictions() {
    let annotations = json!({"rudder.io/ssl-redirect": "true", "nginx.ingress.kubernetes.io/auth-type": "digest"});
    let mut cluster = Cluster { ingresses: vec![ingress("a", HOST, annotations)], ..cluster() };
    let before = cluster.plan().config;
    challenge(&mut cluster, "a", "t.k");
    assert!(answers(&cluster.plan(), 80) && answers(&cluster.plan(), 443));
    for answer in ["", "t", ".k", "a/b.k", "t.<script>"] {
        challenge(&mut cluster, "a", answer);
        assert!(cluster.plan().config == before, "{answer}");
    }
}

#[test]
fn without_a_tls_entry_an_issued_certificate_redirects_on_request_or_for_a_login() {
    let redirect = "nginx.ingress.kubernetes.io/ssl-redirect";
    let login = "nginx.ingress.kubernetes.io/auth-url";
    let redirects = |cluster: &Cluster| {
        let plan = cluster.plan();
        let filters = &plan.config.sites[&key(80, HOST)].routes[0].filters;
        filters.iter().take_while(|it| !it.restricts()).any(|it| *it == Filter::RequireHttps { status: 308 })
    };
    for (annotations, expected) in [
        (json!({redirect: "true"}), true),
        (json!({login: "https://$host/auth"}), true),
        (json!({login: "https://$host/auth", redirect: "false"}), false),
        (json!({"kubernetes.io/ingress.class": "nginx"}), false),
    ] {
        let mut plain = Arc::unwrap_or_clone(ingress("a", HOST, annotations.clone()));
        plain.spec.tls = Default::default();
        let mut cluster = Cluster { ingresses: vec![plain.into()], ..cluster() };
        issue(&mut cluster, "stranger");
        assert!(!redirects(&cluster), "{annotations}");
        issue(&mut cluster, "a");
        assert_eq!(redirects(&cluster), expected, "{annotations}");
        cluster.settings.acme = None;
        assert!(!redirects(&cluster), "{annotations}");
    }
}

#[test]
fn a_shared_gateway_needs_neither_a_secret_nor_an_http_listener() {
    let mut cluster = cluster();
    let class = json!({"metadata": {"name": "rudder"}, "spec": {"controllerName": CONTROLLER}});
    let listener = json!({"name": "https", "protocol": "HTTPS", "port": 443, "hostname": HOST});
    let spec = json!({"gatewayClassName": "rudder", "listeners": [listener]});
    let gateway = json!({"metadata": {"namespace": "a", "name": "site"}, "spec": spec});
    for (kind, object) in [(Kind::GatewayClass, class), (Kind::Gateway, gateway)] {
        cluster.gateways.set(kind, Key::of(&object), Some(&object));
    }
    let issued = issue(&mut cluster, "a");
    challenge(&mut cluster, "a", "t.k");
    let plan = cluster.plan();
    assert_eq!((wanted(&plan), presented(&plan, 443)), (vec!["a web.example.com 80".to_owned()], vec![issued]));
    assert!(answers(&plan, 80) && answers(&plan, 443) && plan.config.frontends.contains_key(&80));
}

#[test]
fn nothing_is_ordered_before_a_gateway_has_its_own_address() {
    let mut cluster = cluster();
    let class = json!({"metadata": {"name": "rudder"}, "spec": {"controllerName": CONTROLLER}});
    let listeners = json!([
        {"name": "http", "protocol": "HTTP", "port": 80},
        {"name": "https", "protocol": "HTTPS", "port": 443, "hostname": HOST},
    ]);
    let spec = json!({"gatewayClassName": "rudder", "listeners": listeners, "addresses": [{"value": "192.0.2.1"}]});
    let gateway = json!({"metadata": {"namespace": "a", "name": "site", "uid": "u"}, "spec": spec});
    for (kind, object) in [(Kind::GatewayClass, class), (Kind::Gateway, gateway)] {
        cluster.gateways.set(kind, Key::of(&object), Some(&object));
    }
    for (addresses, count) in [(json!([]), 0), (json!([{"ip": "192.0.2.1"}]), 1)] {
        let owner = json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "uid": "u"});
        let ports = [80, 443].map(|port| json!({"port": port, "nodePort": 30000 + port, "protocol": "TCP"}));
        let spec = json!({"type": "LoadBalancer", "ports": ports});
        let status = json!({"loadBalancer": {"ingress": addresses}});
        let service = json!({"metadata": {"ownerReferences": [owner]}, "spec": spec, "status": status});
        cluster.services.insert(Key::new("a", "site-gateway"), decode(&service));
        assert_eq!(cluster.plan().acme.wanted.len(), count);
    }
}

#[test]
fn a_gateway_with_its_own_address_answers_there_and_keeps_a_name_that_it_has_proved() {
    let mut cluster = cluster();
    challenge(&mut cluster, "a", "t.k");
    let plan_with = |cluster: &Cluster, owner: Option<&str>, http_port| {
        let mut plan = Plan::default();
        let tls = Some(Tls { listener: Some("https".into()), ..Tls::default() });
        plan.config.sites.insert(key(30443, HOST), Site { tls, ..Site::default() });
        plan.config.sites.insert(key(30080, "*.com"), Site { is_deep_wildcard: true, ..Site::default() });
        let subject = (&*ingress("a", HOST, json!({}))).into();
        plan.acme.listeners.insert("https".into(), Listener { subject, namespace: "a".into(), http_port });
        let claim = |owner| crate::plan::owners::Claim::of_ingress(&ingress(owner, HOST, json!({})), HOST);
        add(&cluster.input(), &Owners::new(owner.map(claim).into_iter().collect(), "", false), &mut plan);
        plan
    };
    let plan = plan_with(&cluster, None, Some(30080));
    assert_eq!(wanted(&plan), ["a web.example.com 30080"]);
    assert!(answers(&plan, 30080) && answers(&plan, 30443) && !answers(&plan, 80));
    assert_eq!(plan.config.sites[&key(30080, HOST)].fallback.as_deref(), Some("*.com"));
    for refused in [plan_with(&cluster, None, None), plan_with(&cluster, Some("b"), Some(30080))] {
        assert_eq!((refused.acme.wanted.len(), refused.problems.len()), (0, 1));
    }
    let issued = issue(&mut cluster, "a");
    let plan = plan_with(&cluster, Some("b"), Some(30080));
    assert_eq!((plan.acme.wanted.len(), presented(&plan, 30443)), (1, vec![issued]));
}
