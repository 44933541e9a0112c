use serde_json::{Value, json};

use super::*;

/// A connection from another machine to the API server.
fn packet() -> Packet {
    Packet {
        hook: Hook::Input,
        family: Family::V4,
        source: "10.0.0.2".parse().ok(),
        destination: "10.0.0.1".parse().ok(),
        input: Some("eth0".into()),
        output: None,
        protocol: "tcp",
        source_port: 40_000,
        port: 6443,
        is_reply: false,
        is_for_service: false,
    }
}

fn with_iptables(listing: &str, openings: Option<&Openings>) -> Firewall {
    let backend = Iptables { family: Family::V4, legacy: false };
    Firewall(vec![Box::new(iptables::Listing::new(backend, listing, openings))])
}

#[test]
fn iptables_drops_unless_a_rule_may_accept() {
    for (rules, is_dropped) in [
        ("-p tcp -m tcp --dport 22 -j ACCEPT", true),
        ("-p udp -m udp --dport 6443 -j ACCEPT", true),
        ("-p tcp -m multiport --dports 22,6000:7000 -j ACCEPT", false),
        ("-p tcp -m tcp ! --dport 22 -j ACCEPT", false),
        ("-s 10.0.1.0/24 -j ACCEPT", true),
        ("! -s 10.0.1.0/24 -j ACCEPT", false),
        ("-m iprange --src-range 10.0.0.3-10.0.0.9 -j ACCEPT", true),
        ("-i lo -j ACCEPT", true),
        ("-i eth+ -j ACCEPT", false),
        ("-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT", true),
        ("-m connmark --mark 0x4000/0x4000 -j ACCEPT", true),
        ("-m mark --mark 0x4000/0x4000 -j ACCEPT", false),
        ("-m set --match-set admins src -j ACCEPT", false),
        ("-p udp -m set --match-set admins src -j ACCEPT", true),
        ("-m comment --comment \"x -j ACCEPT\" -j LOG", true),
        ("-m comment --comment -i -j ACCEPT", false),
        ("-m recent --update --seconds 30 -j DROP\n-A INPUT -j ACCEPT", false),
        ("-j local\n-A INPUT -j ACCEPT\n-A local -m addrtype --dst-type LOCAL -j RETURN\n-A local -j DROP", false),
        ("-j deny\n-A INPUT -j ACCEPT\n-A deny -p tcp -j REJECT --reject-with tcp-reset", true),
        ("-g zone\n-A INPUT -j ACCEPT\n-N zone", true),
    ] {
        let blocks = with_iptables(&format!("-P INPUT DROP\n-A INPUT {rules}\n"), None).blocks(&packet());
        assert_eq!(!blocks.is_empty(), is_dropped, "{rules}");
    }
}

#[test]
fn rudders_openings_pass_a_default_verdict_but_not_a_specific_rule() {
    let openings = Openings { peers: packet().source.into_iter().collect(), ..Openings::default() };
    let kubelet = Packet { port: 10250, ..packet() };
    let closed = "-A INPUT -j REJECT --reject-with icmp-host-prohibited";
    assert_eq!(with_iptables(closed, Some(&openings)).blocks(&kubelet), []);
    assert_eq!(with_iptables(closed, Some(&openings)).blocks(&packet())[0].rule.as_deref(), Some(closed));
    assert_eq!(with_iptables(closed, None).blocks(&kubelet).len(), 1);
    let specific = "-A INPUT -p tcp -m tcp --dport 10250 -j DROP";
    let blocks = with_iptables(&format!("-P INPUT DROP\n{specific}"), Some(&openings)).blocks(&kubelet);
    assert_eq!(blocks[0].rule.as_deref(), Some(specific));
}

#[test]
fn nftables_drops_unless_a_rule_may_accept() {
    let header = |protocol: &str, field: &str| json!({"payload": {"protocol": protocol, "field": field}});
    let accept = |left: Value, op: &str, right: Value| json!([{"match": {"op": op, "left": left, "right": right}}, {"counter": null}, {"accept": null}]);
    let states = |state: &str| json!([{"vmap": {"key": {"ct": {"key": "state"}}, "data": {"set": [[state, {"accept": null}]]}}}]);
    let prefix = |address: &str| json!({"prefix": {"addr": address, "len": 24}});
    for (rule, is_dropped) in [
        (accept(header("tcp", "dport"), "==", json!({"set": [22, 80]})), true),
        (accept(header("tcp", "dport"), "==", json!("@ports")), false),
        (accept(header("tcp", "sport"), "==", json!("@ports")), true),
        (accept(header("tcp", "dport"), "<", json!(1024)), true),
        (accept(header("udp", "dport"), "!=", json!(53)), true),
        (accept(header("ip", "saddr"), "==", prefix("10.0.0.0")), false),
        (accept(header("ip", "saddr"), "==", prefix("10.0.1.0")), true),
        (accept(header("ip", "saddr"), "==", json!("@knocked")), false),
        (accept(header("ip6", "saddr"), "!=", json!("::1")), true),
        (accept(header("icmp", "type"), "==", json!("echo-request")), true),
        (accept(json!({"meta": {"key": "iifname"}}), "==", json!("eth*")), false),
        (accept(json!({"meta": {"key": "iif"}}), "==", json!("lo")), true),
        (accept(json!({"meta": {"key": "skuid"}}), "==", json!(0)), false),
        (accept(json!({"ct": {"key": "state"}}), "in", json!(["established", "related"])), true),
        (accept(json!({"ct": {"key": "status"}}), "in", json!("dnat")), true),
        (accept(json!({"&": [{"ct": {"key": "mark"}}, 0x4000]}), "!=", json!(0)), true),
        (states("established"), true),
        (states("new"), false),
        (json!([{"limit": {"rate": 5}}, {"accept": null}]), false),
        (json!([{"jump": {"target": "input"}}]), false),
    ] {
        let listed = json!({"nftables": [
            {"set": {"name": "ports", "elem": [22, {"elem": {"val": {"range": [6000, 7000]}}}]}},
            {"set": {"name": "knocked", "flags": ["timeout"]}},
            {"chain": {"name": "input", "hook": "input", "policy": "drop"}},
            {"rule": {"chain": "input", "expr": rule}},
        ]});
        let table = nftables::Listing::new("inet", "filter", &listed.to_string()).unwrap();
        assert_eq!(!Firewall(vec![Box::new(table)]).blocks(&packet()).is_empty(), is_dropped, "{rule}");
    }
}
