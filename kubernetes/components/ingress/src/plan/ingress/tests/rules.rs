//! Hosts, paths and certificates, without other controllers' annotations.

use super::*;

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
    let record = planned(&[owner.clone(), thief.clone()], "").record();
    // The thief's Ingress is the older one, and has been edited.
    let plan = planned(&[thief.clone(), owner], &record);
    assert_eq!(["/app/login", "/"].map(|path| target(&plan, "a.any.test", path)), ["owner", "404"]);
    assert_eq!(Vec::from_iter(plan.config.certificates.keys()), ["owner/tls"]);
    assert_eq!(problems(&plan), ["thief HostConflict"; 2]);
    assert_eq!(planned(&[thief], &record).record(), "a.any.test thief\n");
}

#[test]
fn a_wildcard_gives_its_hosts_and_certificate_only_to_those_it_is_shared_with() {
    let wildcard = with_tls(ingress("platform", &["*.any.test / Prefix"]), "*.any.test", "tls");
    let team = |name: &str| ingress(name, &[&format!("{name}.any.test /app Prefix")]);
    let plan = planned(
        &[team("early"), annotated(wildcard, owners::SHARED_WITH, "x, guest"), team("guest"), team("late")],
        "",
    );
    let certificate = |host: &str| certificate(&plan, host);
    assert_eq!([certificate("early.any.test"), certificate("guest.any.test")], [None, Some("platform/tls")]);
    assert_eq!(["/app", "/"].map(|path| target(&plan, "early.any.test", path)), ["early", "404"]);
    assert!(!plan.config.sites.keys().any(|site| site.host == "late.any.test"));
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
    assert_eq!(Vec::from_iter(plan.config.certificates.keys()), ["name/tls", "utf16/utf16"]);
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
    assert_eq!(problems(&plan), [&["guarded InvalidAnnotation"][..], &["paths InvalidPath"; 3]].concat());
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
        ingresses.iter().filter(|ingress| class::selects(&classes, ingress)).count()
    };
    assert_eq!([count("true", ""), count("", ""), count("true", "true"), count("", "true")], [2, 1, 1, 1]);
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
fn the_default_certificate_stays_with_its_namespace() {
    let [mut tenant, mut admin] = [ingress("tenant", &[" /t Prefix"]), ingress("admin", &[" /a Prefix"])];
    tenant["spec"]["tls"] = json!([{"secretName": "tls"}]);
    admin["spec"]["tls"] = tenant["spec"]["tls"].clone();
    let plan = planned(&[tenant, admin], "- admin\n");
    assert_eq!(certificate(&plan, ANY_HOST), Some("admin/tls"));
    assert_eq!([80, 443].map(|port| site(&plan, port, ANY_HOST).routes.len()), [2, 1]);
    assert_eq!(site(&plan, 443, ANY_HOST).routes[0].source.namespace, "admin");
}

#[test]
fn large_annotations_cost_only_their_namespace() {
    let many = (0..501).fold(ingress("many", &["m / Prefix"]), |it, n| annotated(it, &format!("a{n}"), ""));
    let long = annotated(ingress("long", &["l / Prefix"]), owners::SHARED_WITH, &"a,".repeat(5000));
    let plan = planned(&[many, long, ingress("big", &["b / Prefix"]), ingress("small", &["s / Prefix"])], "");
    assert_eq!(problems(&plan), ["many LimitExceeded", "long LimitExceeded"]);
}

#[test]
fn a_recorded_wildcard_of_a_tls_entry_stays_while_its_namespace_serves_unnamed_hosts() {
    let named = with_tls(ingress("site", &["a.any.test / Prefix"]), "*.any.test", "tls");
    let mut with_default = named.clone();
    let mut older = ingress("other", &[]);
    for ingress in [&mut with_default, &mut older] {
        ingress["spec"]["defaultBackend"] = json!({"service": {"name": "web", "port": {"number": 80}}});
    }
    let record = "*.any.test site\na.any.test site\n";
    for ingresses in [[older, with_default], [named.clone(), ingress("site", &[" / Prefix"])]] {
        let plan = planned(&ingresses, record);
        assert_eq!((certificate(&plan, "*.any.test"), target(&plan, "*.any.test", "/")), (Some("site/tls"), "site"));
        assert_eq!([plan.record(), planned(&ingresses, "").record()], [record, "a.any.test site\n"]);
    }
    assert_eq!(planned(&[named], record).record(), "a.any.test site\n");
}

#[test]
fn the_switch_for_certificates_is_a_known_annotation() {
    let plan = planned(&[annotated(ingress("site", &["a / Prefix"]), "rudder.io/acme", "false")], "");
    assert_eq!(problems(&plan), [""; 0]);
}

#[test]
fn a_copy_of_a_wildcard_certificate_claims_no_domain() {
    let team = |name: &str| with_tls(ingress(name, &[&format!("{name}.any.test / Prefix")]), "*.any.test", "tls");
    let plan = planned(&[team("photos"), team("wiki"), ingress("bare", &["bare.any.test / Prefix"])], "");
    let hosts = ["photos.any.test", "wiki.any.test", "bare.any.test"];
    assert_eq!(hosts.map(|host| target(&plan, host, "/")), ["photos", "wiki", "bare"]);
    assert_eq!(hosts.map(|host| certificate(&plan, host)), [Some("photos/tls"), Some("wiki/tls"), None]);
    assert_eq!(problems(&plan), [""; 0]);

    let platform = annotated(with_tls(ingress("platform", &[]), "*.any.test", "tls"), owners::SHARED_WITH, "bare");
    let plan = planned(&[platform, ingress("bare", &["bare.any.test / Prefix"])], "");
    assert_eq!(certificate(&plan, "bare.any.test"), Some("platform/tls"));
}

#[tokio::test]
async fn a_named_host_of_the_class_nginx_serves_only_its_own_paths() {
    let mut by_default = chart(&[], &[]);
    by_default["spec"]["defaultBackend"] = json!({"service": {"name": "panel", "port": {"number": 80}}});
    let hooks = chart(&["hooks.test /incoming Prefix"], &["server-alias=alias.test"]);
    let solver = chart(&["solved.test /.well-known/acme-challenge/t ImplementationSpecific"], &[]);
    let other = built_in(chart(&["other.test /incoming Prefix"], &[]));
    let without_host = chart(&[" / Prefix panel"], &[]);
    for broad in [built_in(without_host.clone()), without_host, chart(&["*.test / Prefix panel"], &[]), by_default] {
        let proxy = Running::new(&[hooks.clone(), solver.clone(), other.clone(), broad.clone()]).await;
        for (request, expected) in [
            ("hooks.test/incoming", "web /incoming"),
            ("alias.test/incoming", "web /incoming"),
            ("hooks.test/", "404"),
            ("alias.test/", "404"),
            ("unknown.test/", "panel /"),
            ("solved.test/", "panel /"),
            ("other.test/", "panel /"),
        ] {
            assert_eq!(proxy.ask(request, &[]).await.outcome(), expected, "{request} beside {broad}");
        }
    }
}
