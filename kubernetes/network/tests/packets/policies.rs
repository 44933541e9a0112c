use api_client::resource;
use serde_json::{Value, json};

use crate::world::{World, ask, expect, serve};

fn policy(world: &World, name: &str, spec: Value) {
    world
        .api
        .put(&resource::NETWORK_POLICIES, json!({"metadata": {"namespace": "default", "name": name}, "spec": spec}));
}

#[test]
fn pods_meet_only_whom_policies_let_them_meet() {
    let world = World::new();
    serve(&world.first, "first");
    serve(&world.second, "second");
    world.api.put(&resource::NAMESPACES, json!({"metadata": {"name": "default"}}));
    for (name, ips) in [("first", ["10.1.0.2", "fd00:1::2"]), ("second", ["10.1.0.3", "fd00:1::3"])] {
        let ips = ips.map(|ip| json!({"ip": ip}));
        let ports = json!([{"name": "http", "containerPort": 8080}]);
        world.api.put(
            &resource::PODS,
            json!({
                "metadata": {"namespace": "default", "name": name, "labels": {"app": name}},
                "spec": {"nodeName": "node", "containers": [{"ports": ports}]},
                "status": {"podIPs": ips, "phase": "Running"},
            }),
        );
    }
    world.proxy();
    world.policies();
    world.service(json!({"clusterIPs": ["10.96.0.1"], "ports": [{"port": 80}]}), &["10.1.0.2"]);
    expect(&world.second, "10.96.0.1:80", "first 10.1.0.3");

    policy(&world, "none", json!({"podSelector": {"matchLabels": {"app": "first"}}, "policyTypes": ["Ingress"]}));
    expect(&world.second, "10.1.0.2:8080", "nothing");
    assert_eq!(ask(&world.second, "10.96.0.1:80"), "nothing");
    assert_eq!(ask(&world.second, "[fd00:1::2]:8080"), "nothing");
    assert!(ask(&world.node, "10.1.0.2:8080").starts_with("first"), "the node reaches its pods");
    assert!(ask(&world.first, "10.1.0.3:8080").starts_with("second"), "egress is another direction");

    let from = json!([{"podSelector": {"matchLabels": {"app": "second"}}}]);
    let rule =
        json!({"from": from, "ports": [{"port": "http"}, {"port": 7000, "endPort": 7009}, {"protocol": "SCTP"}]});
    policy(&world, "some", json!({"podSelector": {}, "ingress": [rule]}));
    expect(&world.second, "10.96.0.1:80", "first 10.1.0.3");
    expect(&world.second, "[fd00:1::2]:8080", "first fd00:1::3");

    let block = json!({"ipBlock": {"cidr": "10.1.0.0/24", "except": ["10.1.0.2/32"]}});
    policy(&world, "out", json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"to": [block]}]}));
    expect(&world.second, "10.1.0.2:8080", "nothing");
    world.api.delete(&resource::NETWORK_POLICIES, "default", "out");
    expect(&world.second, "10.1.0.2:8080", "first 10.1.0.3");
    world.api.delete(&resource::NETWORK_POLICIES, "default", "some");
    expect(&world.second, "10.1.0.2:8080", "nothing");
    world.api.delete(&resource::NETWORK_POLICIES, "default", "none");
    expect(&world.second, "10.1.0.2:8080", "first 10.1.0.3");
}
