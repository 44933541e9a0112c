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
