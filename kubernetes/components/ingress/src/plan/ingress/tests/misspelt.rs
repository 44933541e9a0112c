//! Restrictions that are misspelt, incomplete or in the wrong place, and the annotations that only look like them.

use super::{annotations::NGINX, *};
use crate::plan::settings::Settings;

/// Each restriction, with the annotation to misspell first.
const RESTRICTIONS: [&str; 11] = [
    "allowlist-source-range=192.0.2.0/24",
    "whitelist-source-range=192.0.2.1",
    "denylist-source-range=192.0.2.1, 192.0.2.2",
    "auth-type=basic|auth-secret=users",
    "auth-secret=users|auth-type=basic",
    "auth-url=http://auth.tools.svc/verify",
    "auth-tls-secret=site/tls",
    "auth-tls-secret=site/tls|auth-tls-verify-client=on",
    "auth-tls-match-cn=CN=ann|auth-tls-secret=site/tls",
    "configuration-snippet=allow 192.0.2.1; deny all;",
    "server-snippet=location /x { return 403; }",
];

/// Has `KEY=VALUE` between bars. A key that starts with `+` gets ingress-nginx's prefix.
fn site_with(annotations: &str) -> Value {
    annotations.split('|').fold(ingress("site", &["a / Prefix"]), |ingress, annotation| {
        let (key, value) = annotation.split_once('=').unwrap();
        annotated(ingress, &key.replacen('+', NGINX, 1), value)
    })
}

/// What a request gets, and the messages of the events.
fn outcome(annotations: &str) -> (String, String) {
    let plan = planned(&[site_with(annotations)], "");
    let messages = Vec::from_iter(plan.problems.iter().map(|problem| problem.message.as_str()));
    (target(&plan, "a", "/").to_owned(), messages.join("\n"))
}

/// All texts with one character missing, added, replaced, in upper case or swapped with the next.
fn typos(text: &str) -> Vec<String> {
    let at = |index: usize| {
        let (before, after) = text.split_at(index);
        let (own, rest) = after.split_at(1);
        let (next, end) = rest.split_at(rest.len().min(1));
        let replacements = ["", "x", "_", "-", ".", &own.repeat(2), &own.to_uppercase(), &format!("{own}s")];
        let replaced = replacements.map(|replacement| format!("{before}{replacement}{rest}"));
        replaced.into_iter().chain([format!("{before}{next}{own}{end}")])
    };
    (0..text.len()).flat_map(at).filter(|typo| typo != text).collect()
}

#[test]
fn each_typo_in_a_restrictions_key_closes_the_site_and_names_the_intended_key() {
    for restriction in RESTRICTIONS {
        let (first, others) = restriction.split_once('|').map_or((restriction, None), |(a, b)| (a, Some(b)));
        let (name, value) = first.split_once('=').unwrap();
        let right = format!("{NGINX}{name}");
        let others = others.map(|other| format!("|+{other}")).unwrap_or_default();
        let prefixes = ["", "ingress.kubernetes.io/", "nginx.ingress.k8s.io/", "rudder.io/", "kubernetes.io/ingress."];
        let mut keys = typos(&right);
        keys.extend(prefixes.map(|prefix| format!("{prefix}{name}")));
        keys.extend([right.to_uppercase(), right.replace('-', "_"), right.replace('-', "")]);
        for key in keys {
            let ingress = decode(&site_with(&format!("{key}={value}{others}")));
            let notes = Options::read(&ingress).notes;
            let note = notes.iter().find(|note| note.message.starts_with(&format!("{key} ")));
            assert!(note.is_some_and(|note| note.closes.is_some()), "{key}");
            assert!(note.unwrap().message.contains(&format!("stand for {right},")), "{}", note.unwrap().message);
        }
    }
}

#[test]
fn typos_in_both_the_prefix_and_the_name_close_the_site() {
    let mut random = Random(1);
    let prefixes = typos("nginx.ingress.kubernetes.io");
    for restriction in RESTRICTIONS {
        let (name, value) = restriction.split('|').next().unwrap().split_once('=').unwrap();
        for name in typos(name) {
            let annotation = format!("{}/{name}={value}", prefixes[random.below(prefixes.len())]);
            assert!(Options::read(&decode(&site_with(&annotation))).closes().is_some(), "{annotation}");
        }
    }
}

#[test]
fn an_incomplete_or_invented_restriction_closes_the_site() {
    for (annotations, message) in [
        ("+whitelist-source-ranges=192.0.2.0/24", "may stand for nginx.ingress.kubernetes.io/whitelist-source-range"),
        ("+whitelist-source-ranges=", "may stand for"),
        ("+auth-secret=users", "auth-secret needs a valid nginx.ingress.kubernetes.io/auth-type"),
        ("+auth-realm=Staff", "needs a valid nginx.ingress.kubernetes.io/auth-type"),
        ("+auth-signin=https://a/start", "needs a valid nginx.ingress.kubernetes.io/auth-url"),
        ("+auth-tls-verify-client=on", "needs a valid nginx.ingress.kubernetes.io/auth-tls-secret"),
        ("+auth-url=", "auth-url is empty"),
        ("+auth-type= |+auth-secret=", "auth-type is empty"),
        ("+auth-tls-secret=", "auth-tls-secret is empty"),
        ("+blacklist-source-range=192.0.2.1", "may restrict access"),
        ("+ip-allow-list=office", "may restrict access"),
        ("+only-from=192.0.2.0/24", "may restrict access"),
        ("+basic-auth=users", "may restrict access"),
        ("+global-auth-url=http://auth.test/", "may restrict access"),
        ("+require-client-certificate=true", "may restrict access"),
        ("+location-snippet=auth_request /login;", "may restrict access"),
        ("rudder.io/allow=192.0.2.1", "may restrict access"),
        ("rudder.io/login=users", "may restrict access"),
        ("internal.example.com/auth-url=http://auth.test/", "may stand for"),
        ("service.beta.kubernetes.io/load-balancer-source-ranges=192.0.2.0/24", "may restrict access"),
    ] {
        let (target, messages) = outcome(annotations);
        assert_eq!(target, "503", "{annotations}");
        assert!(messages.contains(message), "{annotations}: {messages}");
    }
}

#[test]
fn annotations_that_keep_nobody_out_leave_the_site_served() {
    let names = "add-base-url secure-backends session-cookie-hash enable-websocket websocket-services path-type hsts \
        rate-limit global-rate-limit content-security-policy referrer-policy cors-allowed-origins proxy-set-headers \
        allow-snippet-annotations upstream-tls access-log-info client-max-body-size disable-auth auth-cache-key \
        auth-tls-pass-certificate-to-upstream";
    let others = [
        "+server-snippets=location / {\n # deny nothing\n add_header X-Frame-Options DENY; proxy_http_version 1.1; }",
        "+proxy-real-ip-cidr=10.0.0.0/8|+limit-whitelist=10.0.0.0/8",
        "+denylist-source-range=|+enable-global-auth=false|+enable-basic-auth=false|+auth-signin=",
        "+auth-tls-verify-client=off|+auth-tls-verify-depth=1|+auth-tls-match-cn=x",
        "+auth-tls-verify-client=off|+auth-tls-secret=site/tls|+auth-tls-verify-depth=1",
        "+auth-type=|+auth-secret=|+auth-realm=Staff|+auth-url=http://auth.tools.svc/",
        "+whitelist-source-range=192.0.2.1|+whitelist-source-ranges=192.0.2.1|whitelist-source-range=192.0.2.1",
        "+whitelist-source-ranges=0.0.0.0/0",
        "author=ann|example.com/auth-type=oidc|example.com/oauth-url=x|checksum/auth-config=1|example.com/blocked-by=x",
        "cert-manager.io/cluster-issuer=x|kubernetes.io/tls-acme=true|kubernetes.io/description=auth",
        "external-dns.alpha.kubernetes.io/target=192.0.2.1|gethomepage.dev/widget.password=x",
        "meta.helm.sh/release-name=auth|argocd.argoproj.io/tracking-id=x|nginx.org/websocket-services=web",
    ];
    for annotations in names.split(' ').map(|name| format!("+{name}=true")).chain(others.map(String::from)) {
        let (target, messages) = outcome(&annotations);
        assert_eq!(target, "site", "{annotations}: {messages}");
    }
}

#[test]
fn a_typo_in_another_annotation_leaves_the_site_served() {
    let names = "rewrite-target use-regex ssl-redirect proxy-body-size proxy-read-timeout enable-cors app-root \
        cors-allow-origin affinity server-alias upstream-vhost limit-rps ssl-passthrough custom-headers";
    for key in names.split_whitespace().flat_map(|name| typos(&format!("{NGINX}{name}"))) {
        let ingress = decode(&site_with(&format!("{key}=1")));
        // The rule for other controllers' annotations takes a rate limit for a restriction.
        let is_foreign = !key.starts_with(NGINX) && foreign_closes(&key);
        assert!(is_foreign || Options::read(&ingress).closes().is_none(), "{key}");
    }
}

fn foreign_closes(key: &str) -> bool {
    matches!(foreign::meaning(key, "1"), foreign::Meaning::Unhonoured(note) if note.closes.is_some())
}

#[test]
fn rudders_bookkeeping_annotations_are_not_reported() {
    assert_eq!(outcome("rudder.io/manifest=x|rudder.io/undeleted-uid=1"), ("site".into(), String::new()));
    assert!(outcome("rudder.io/ssl-redirekt=true").1.ends_with("no effect"));
}

#[test]
fn a_restricted_canary_needs_a_restricted_main_ingress() {
    let restriction = "allowlist-source-range=192.0.2.0/24";
    for (of_main, targets) in [(&[restriction][..], 2), (&[], 1)] {
        let canary = chart(&["a / Prefix"], &["canary=true", "canary-weight=50", restriction]);
        let plan = planned(&[chart(&["a / Prefix"], of_main), canary], "");
        assert_eq!(plain_route(&plan, "a", "/").unwrap().targets.len(), targets);
    }
}

#[test]
fn a_restriction_among_the_settings_closes_all_sites() {
    let with = |key: &str, value: &str| {
        let settings = Settings::parse(Some(&decode(&json!({"data": {key: value}}))), None);
        Cluster { settings, ..cluster(&[ingress("site", &["a / Prefix"])]) }.plan()
    };
    for key in ["whitelist-source-range", "allowed-networks", "block-cidrs", "global-auth-url"] {
        let plan = with(key, "192.0.2.0/24");
        assert_eq!(target(&plan, "a", "/"), "503", "{key}");
        assert!(problems(&plan).contains(&"site InvalidSetting".into()), "{key}");
    }
    let harmless = "trusted-proxy proxy-protocl proxy-real-ip-cidr nginx-status-ipv4-whitelist no-auth-locations \
        annotation-value-word-blocklist allow-snippet-annotations";
    for key in harmless.split_whitespace() {
        assert_eq!(target(&with(key, "192.0.2.0/24"), "a", "/"), "site", "{key}");
    }
}

#[test]
fn a_misspelt_isolation_setting_isolates() {
    let settings = Settings::parse(Some(&decode(&json!({"data": {"isolate_namespace": "true"}}))), None);
    assert!(settings.has_isolation_key);
    assert!(!settings.proxy.shares_hosts);
}

#[tokio::test]
async fn the_source_ranges_of_the_proxys_service_hold_on_the_nodes_ports() {
    for (range, has_cloud, is_served) in
        [("127.0.0.0/8", false, true), ("192.0.2.0/24", false, false), ("192.0.2.0/24", true, true)]
    {
        let mut cluster = Cluster { has_cloud, ..cluster(&[ingress("site", &["a / Prefix"])]) };
        let service = decode(&json!({"spec": {"loadBalancerSourceRanges": [range]}}));
        cluster.services.insert(Key::new("kube-system", "rudder-ingress"), service);
        let mut stream = TcpStream::connect(Running::of(cluster.plan()).await.address).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        assert_eq!(stream.read_u8().await.is_ok(), is_served, "{range} {has_cloud}");
    }
}
