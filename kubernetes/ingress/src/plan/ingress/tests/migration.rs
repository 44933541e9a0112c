//! Manifests and requests that ingress-nginx serves, although they are untidy.

use super::*;

#[test]
fn a_backend_may_name_the_target_port_unless_the_service_has_that_port() {
    let backends = |ingress: Value, ports: &[(u16, u16)]| {
        let ports = ports.iter().map(|(port, target)| json!({"port": port, "targetPort": target, "protocol": "TCP"}));
        let mut cluster = cluster(&[ingress]);
        cluster.services.insert(Key::new("site", "web"), decode(&json!({"spec": {"ports": Vec::from_iter(ports)}})));
        Vec::from_iter(cluster.plan().backends.into_keys())
    };
    assert_eq!(backends(chart(&["a / Prefix"], &[]), &[(81, 80)]), ["site/web:81"]);
    assert_eq!(backends(chart(&["a / Prefix"], &[]), &[(81, 80), (80, 82)]), ["site/web:80"]);
    assert_eq!(backends(ingress("site", &["a / Prefix"]), &[(81, 80)]), ["site/web:80"]);
}

#[test]
fn an_annotation_that_ingress_nginx_ignores_closes_nothing() {
    for (annotations, events) in [
        ("rate-limit=100;rate-limit-window=1m", 2),
        ("location-snippet=x", 1),
        ("auth-secret=users", 1),
        ("auth-url=;auth-signin=https://login.test;auth-response-headers=X-User", 2),
        ("auth-type=;auth-tls-secret=;backend-protocol=;limit-rps=;canary=", 0),
    ] {
        let plan = planned(&[chart(&["a / Prefix"], &Vec::from_iter(annotations.split(';')))], "");
        assert_eq!((target(&plan, "a", "/"), plan.problems.len()), ("site", events), "{annotations}");
    }
}
