//! Namespaces that are not isolated from each other. The other tests have them isolated.

use super::*;
use crate::plan::settings::Settings;

pub fn shared(ingresses: &[Value]) -> Cluster {
    let settings = Settings::parse(Some(&decode(&json!({"data": {"isolate-namespaces": "false"}}))), None);
    Cluster { settings, ..cluster(ingresses) }
}

#[test]
fn a_host_is_served_alike_whichever_namespace_came_first() {
    let app = with_tls(chart(&["a.any.test / Prefix"], &["server-alias=alias"]), "a.any.test", "tls");
    let outpost = ingress("login", &["a.any.test /outpost Prefix"]);
    for ingresses in [[app.clone(), outpost.clone()], [outpost, app]] {
        let plan = shared(&ingresses).plan();
        for host in ["a.any.test", "alias"] {
            assert_eq!(["/", "/outpost"].map(|path| target(&plan, host, path)), ["site", "login"]);
        }
        assert_eq!((certificate(&plan, "a.any.test"), problems(&plan)), (Some("site/tls"), vec![]));
        assert!(plain_route(&plan, "a.any.test", "/").unwrap().filters.contains(&Filter::RequireHttps { status: 308 }));
    }
}

#[tokio::test]
async fn a_restriction_of_a_host_holds_for_all_its_namespaces() {
    for (annotation, expected) in
        [("auth-tls-secret=tls", "400"), ("server-snippet=deny all;", "403"), ("server-snippet=x;", "503")]
    {
        let plan = shared(&[ingress("first", &["a / Prefix"]), chart(&["a /x Prefix"], &[annotation])]).plan();
        assert_eq!(Running::of(plan).await.ask("a/", &[]).await.outcome(), expected);
    }
}

#[tokio::test]
async fn a_host_gets_another_namespaces_wildcard_certificate_but_no_paths_or_redirect() {
    for rule in ["*.any.test / Prefix", "private.any.test / Prefix"] {
        let mut platform = with_tls(ingress("platform", &[rule]), "*.any.test", "tls");
        platform["spec"]["defaultBackend"] = json!({"service": {"name": "web", "port": {"number": 80}}});
        let plan = shared(&[platform, chart(&["a.any.test /app Prefix"], &[])]).plan();
        assert_eq!((certificate(&plan, "a.any.test"), target(&plan, "a.any.test", "/")), (Some("platform/tls"), "404"));
        assert_eq!(Running::of(plan).await.ask("a.any.test/app", &[]).await.outcome(), "web /app");
    }
}

#[tokio::test]
async fn another_namespaces_login_server_is_asked_or_an_event_says_why_not() {
    let ingresses = [
        ingress("login", &["sso / Prefix", "b /verify Exact"]),
        chart(&["a / Prefix"], &["auth-url=https://sso/verify"]),
        chart(&["b / Prefix"], &["auth-url=https://$host/verify"]),
    ];
    assert!(planned(&ingresses, "").problems.iter().any(|it| it.message.contains("auth-url")));
    let proxy = Running::of(shared(&ingresses).plan()).await;
    for request in ["a/", "b/"] {
        assert_eq!(proxy.ask(request, &[]).await.outcome(), "401");
        assert_eq!(proxy.ask(request, &["Cookie: session=1"]).await.outcome(), "web /");
    }
}

#[test]
fn an_external_name_leads_to_another_namespaces_service_only_without_isolation() {
    let ingresses = [ingress("login", &[]), ingress("site", &["a / Prefix"])];
    let alias = json!({"spec": {"type": "ExternalName", "externalName": "web.login.svc.cluster.local"}});
    for (mut cluster, backend, events) in
        [(shared(&ingresses), "login/web:80+aliased", 0), (cluster(&ingresses), "site/web:80", 1)]
    {
        cluster.services.insert(Key::new("site", "web"), decode(&alias));
        let plan = cluster.plan();
        assert_eq!((String::from_iter(plan.backends.into_keys()), plan.problems.len()), (backend.into(), events));
    }
}

#[test]
fn an_alias_may_have_any_domain_while_the_clusters_is_unknown() {
    let alias = json!({"spec": {"type": "ExternalName", "externalName": "web.login.svc.k8s.example"}});
    for (domain, events) in [("", 0), ("k8s.example", 0), ("cluster.local", 1)] {
        let mut cluster = shared(&[ingress("login", &[]), ingress("site", &["a / Prefix"])]);
        cluster.settings.cluster_domain = domain.into();
        cluster.services.insert(Key::new("site", "web"), decode(&alias));
        assert_eq!(cluster.plan().problems.len(), events, "{domain}");
    }
}
