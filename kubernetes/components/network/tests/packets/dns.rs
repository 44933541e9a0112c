use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{TcpStream, UdpSocket},
    thread,
    time::Duration,
};

use hickory_proto::{
    op::{Edns, Message, Query, ResponseCode},
    rr::{Name, RecordType},
};
use network::dns::{Options, Resolvers};
use serde_json::{Value, json};
use testkit::poll_blocking;

use crate::{
    host::Host,
    world::{World, datagram},
};

fn query(name: &str, kind: RecordType, size: Option<u16>) -> Vec<u8> {
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    query.edns = size.map(|size| Edns::new().set_max_payload(size).clone());
    query.to_vec().unwrap()
}

fn client(host: &Host, timeout: Duration) -> UdpSocket {
    let socket = host.run(|| UdpSocket::bind("0.0.0.0:0").unwrap());
    socket.connect("10.96.0.10:53").unwrap();
    socket.set_read_timeout(Some(timeout)).unwrap();
    socket
}

/// The response and its size.
fn receive(socket: &UdpSocket) -> Result<(Message, usize), String> {
    let bytes = datagram(socket).map_err(|error| error.to_string())?;
    Ok((Message::from_vec(&bytes).unwrap(), bytes.len()))
}

/// Repeats the query until the response has an answer.
fn query_until_answered(host: &Host, query: &[u8]) -> (Message, usize) {
    poll_blocking(|| {
        let socket = client(host, Duration::from_secs(10));
        socket.send(query).map_err(|error| error.to_string())?;
        receive(&socket).and_then(|got| if got.0.answers.is_empty() { Err(format!("{}", got.0)) } else { Ok(got) })
    })
}

/// Waits until the cluster's DNS server responds to this host, or until it does not.
pub fn expect_dns(host: &Host, responds: bool) {
    poll_blocking(|| {
        let socket = client(host, Duration::from_secs(1));
        let sent = socket.send(&query("dns-version.cluster.local.", RecordType::TXT, None));
        let got = sent.is_ok() && receive(&socket).is_ok();
        if got == responds { Ok(()) } else { Err(format!("DNS responds: {got}")) }
    });
}

/// A headless Service `many` with 100 endpoints in each slice.
fn headless(world: &World, slices: u8) {
    let meta =
        |name: &str| json!({"namespace": "default", "name": name, "labels": {"kubernetes.io/service-name": "many"}});
    for slice in 0..slices {
        let endpoint = |n| json!({"addresses": [format!("10.2.{slice}.{n}")], "hostname": format!("pod-{slice}-{n}")});
        let mut endpoints: Vec<Value> = (1..100).map(endpoint).collect();
        endpoints.push(json!({"addresses": [format!("10.2.{slice}.100")]}));
        let slice =
            json!({"metadata": meta(&format!("many-{slice}")), "endpoints": endpoints, "ports": [{"port": 80}]});
        world.api.put("endpointslices", slice);
    }
    world.api.put("services", json!({"metadata": meta("many"), "spec": {"clusterIP": "None"}}));
}

/// Starts a resolver that returns the same address for every name.
fn resolver(host: &Host) {
    resolver_at(host, 53, Some(7));
}

/// With `last` it returns `203.0.113.last` for every name, and without it refuses every query.
fn resolver_at(host: &Host, port: u16, last: Option<u8>) {
    host.run(move || {
        let socket = UdpSocket::bind(("192.168.7.9", port)).unwrap();
        thread::spawn(move || {
            let mut buffer = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut buffer) {
                // The question ends with its type and class, after the name's empty label.
                let name = buffer[12..length].iter().position(|byte| *byte == 0).unwrap() + 13;
                let mut answer = buffer[..name + 4].to_vec();
                let is_address = answer[name + 1] == 1 && last.is_some();
                answer[2..4].copy_from_slice(&[0x81, if last.is_some() { 0x80 } else { 0x85 }]);
                answer[7] = is_address.into();
                answer[8..12].fill(0);
                if is_address {
                    answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 203, 0, 113, last.unwrap_or(0)]);
                }
                socket.send_to(&answer, client).unwrap();
            }
        });
    });
}

/// Resolves a name with the C library's resolver and a pod's `resolv.conf`.
fn look_up(host: &Host, name: &str) -> Vec<String> {
    let configuration =
        "nameserver 10.96.0.10\\nsearch default.svc.cluster.local svc.cluster.local cluster.local\\noptions ndots:5\\n";
    let script = format!(
        "unshare -m sh -c 'printf \"{configuration}\" >/proc/self/fd/3; mount --bind $FILE /etc/resolv.conf; \
         getent ahostsv4 {name}' 3>$FILE"
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    let (output, _) = host.try_sh(&format!("FILE={}; export FILE; {script}", file.path().display()));
    let addresses = output.lines().filter(|line| line.contains("STREAM"));
    addresses.filter_map(|line| line.split_whitespace().next().map(str::to_owned)).collect()
}

#[test]
fn pods_resolve_services_and_external_names() {
    let world = World::new();
    resolver(&world.outside);
    world.service(json!({"clusterIP": "10.96.0.1", "clusterIPs": ["10.96.0.1"], "ports": [{"port": 80}]}), &[]);
    world.dns();
    let answer = ["10.96.0.1".to_owned()];
    let start = std::time::Instant::now();
    while look_up(&world.first, "web") != answer {
        assert!(
            start.elapsed().as_secs() < 10,
            "{:?}",
            world.first.try_sh("busybox nslookup web.default.svc.cluster.local 10.96.0.10")
        );
    }
    assert_eq!(look_up(&world.first, "web.default"), answer);
    assert_eq!(look_up(&world.first, "web.default.svc.cluster.local"), answer);
    assert_eq!(look_up(&world.first, "example.org"), ["203.0.113.7"]);
    assert_eq!(look_up(&world.first, "nothing.default.svc.cluster.local."), [""; 0]);

    let request = |name: &str| world.second.try_sh(&format!("busybox nslookup {name} 10.96.0.10")).0;
    assert!(request("web.default.svc.cluster.local").contains("10.96.0.1\n"));
    assert!(request("10.96.0.1").contains("web.default.svc.cluster.local"));

    // The addresses do not fit into a datagram, so the client retries over TCP.
    let endpoints: Vec<Value> = (1..=200).map(|n| json!({"addresses": [format!("10.1.7.{n}")]})).collect();
    let meta =
        |name: &str| json!({"namespace": "default", "name": name, "labels": {"kubernetes.io/service-name": "many"}});
    world.api.put("services", json!({"metadata": meta("many"), "spec": {"clusterIP": "None"}}));
    world.api.put("endpointslices", json!({"metadata": meta("many-1"), "endpoints": endpoints}));
    let start = std::time::Instant::now();
    while look_up(&world.first, "many").len() != 200 {
        assert!(start.elapsed().as_secs() < 10, "{:?}", look_up(&world.first, "many"));
    }
}

#[test]
fn a_response_keeps_to_the_clients_size() {
    let world = World::new();
    headless(&world, 1);
    world.dns();
    for (size, most, truncated) in
        [(Some(4096), 4096, false), (Some(1232), 1232, true), (Some(100), 512, true), (None, 512, true)]
    {
        let (response, length) =
            query_until_answered(&world.first, &query("many.default.svc.cluster.local.", RecordType::A, size));
        assert!(length <= most, "{length} bytes for {size:?}");
        assert_eq!((response.metadata.truncation, response.answers.len() < 100), (truncated, truncated), "{size:?}");
    }
}

#[test]
fn an_oversized_query_is_refused() {
    let world = World::new();
    world.dns();
    let mut query = query("dns-version.cluster.local.", RecordType::TXT, None);
    query_until_answered(&world.first, &query);
    let socket = client(&world.first, Duration::from_secs(60));
    for (size, code) in [(1232, ResponseCode::NoError), (1233, ResponseCode::FormErr), (1400, ResponseCode::FormErr)] {
        query.resize(size, 0);
        socket.send(&query).unwrap();
        assert_eq!(receive(&socket).unwrap().0.metadata.response_code, code, "{size}");
    }
    let mut stream = world.first.run(|| TcpStream::connect("10.96.0.10:53").unwrap());
    stream.write_all(&[&1400_u16.to_be_bytes()[..], &query].concat()).unwrap();
    let end = stream.read_exact(&mut [0]).unwrap_err().kind();
    assert!(matches!(end, ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset), "{end}");
}

#[test]
fn a_large_answer_does_not_hold_up_other_queries() {
    let world = World::new();
    headless(&world, 50);
    world.dns();
    for (name, address) in [("pod-49-7", "10.2.49.7"), ("10-2-3-100", "10.2.3.100")] {
        let query = query(&format!("{name}.many.default.svc.cluster.local."), RecordType::A, None);
        let answers = query_until_answered(&world.first, &query).0.answers;
        assert_eq!(answers.iter().map(|record| record.data.to_string()).collect::<Vec<_>>(), [address]);
    }
    let socket = client(&world.first, Duration::from_secs(60));
    let large = query("many.default.svc.cluster.local.", RecordType::SRV, Some(1232));
    let small = query("dns-version.cluster.local.", RecordType::TXT, None);
    for query in [&large; 10].into_iter().chain([&small]) {
        socket.send(query).unwrap();
    }
    let responses: Vec<Message> = (0..11).map(|_| receive(&socket).unwrap().0).collect();
    let last = responses.last().unwrap();
    assert_eq!(last.queries[0].query_type(), RecordType::SRV, "the small query overtakes");
    assert!(last.metadata.truncation && !last.answers.is_empty());
}

#[test]
fn a_dead_resolver_is_tried_last() {
    let world = World::new();
    resolver(&world.outside);
    let dead = world.outside.run(|| UdpSocket::bind("192.168.7.9:54").unwrap());
    let mut options = Options::new("10.96.0.10".parse().unwrap());
    options.resolvers = Resolvers::These(vec!["192.168.7.9:53".parse().unwrap(), dead.local_addr().unwrap()]);
    world.spawn_component(move |client, stop| network::dns::run(client, options, stop));
    expect_dns(&world.first, true);
    for number in 0..30 {
        query_until_answered(&world.first, &query(&format!("n{number}.example.org."), RecordType::A, None));
    }
    dead.set_nonblocking(true).unwrap();
    let received = std::iter::from_fn(|| receive(&dead).ok());
    let of_clients = received.filter(|(query, _)| query.queries[0].query_type() == RecordType::A).count();
    assert!(of_clients <= 2, "{of_clients} queries waited for the dead resolver");
}

#[test]
fn stub_domains_hosts_and_upstreams_change_while_the_server_runs() {
    let world = World::new();
    for (port, last) in [(53, Some(7)), (54, Some(54)), (55, Some(55)), (56, None)] {
        resolver_at(&world.outside, port, last);
    }
    world.dns();
    let ask = |name: &str| {
        let socket = client(&world.first, Duration::from_secs(10));
        socket.send(&query(name, RecordType::A, None)).map_err(|error| error.to_string())?;
        let response = receive(&socket)?.0;
        Ok(response.answers.last().map_or(response.metadata.response_code.to_string(), |last| last.data.to_string()))
    };
    let expect =
        |name, expected: &str| poll_blocking(|| ask(name).and_then(|got| (got == expected).then_some(()).ok_or(got)));
    let configure = |data: Value| {
        let metadata = json!({"namespace": "kube-system", "name": "rudder-dns"});
        world.api.put("configmaps", json!({"metadata": metadata, "data": data}));
    };
    world.service(json!({"type": "ExternalName", "externalName": "nas.corp.example"}), &[]);
    expect("a.corp.example.", "203.0.113.7");

    let stubs = "corp.example 192.168.7.9:54 192.168.7.9:56\nlab.corp.example 192.168.7.9:55\nbad.example nowhere";
    configure(json!({"stub-domains": stubs, "hosts": "nonsense\n10.0.0.5 nas.corp.example"}));
    expect("nas.corp.example.", "10.0.0.5");
    expect("web.default.svc.cluster.local.", "10.0.0.5");
    for (name, expected) in [
        ("a.corp.example.", "203.0.113.54"),
        ("a.LAB.corp.example.", "203.0.113.55"),
        ("acorp.example.", "203.0.113.7"),
        ("a.bad.example.", ResponseCode::ServFail.to_str()),
    ] {
        assert_eq!(ask(name).unwrap(), expected, "{name}");
    }
    for number in 0..20 {
        assert_eq!(ask(&format!("n{number}.corp.example.")).unwrap(), "203.0.113.54", "one server refuses");
    }

    configure(json!({"upstreams": "192.168.7.9:55"}));
    expect("nas.corp.example.", "203.0.113.55");
    world.api.delete("configmaps", "kube-system/rudder-dns");
    expect("nas.corp.example.", "203.0.113.7");
}

#[test]
fn a_host_program_on_port_53_does_not_get_the_pods_queries() {
    let world = World::new();
    let _host_program = world.node.run(|| UdpSocket::bind("0.0.0.0:53").unwrap());
    world.pods();
    world.proxy();
    world.policy("dns", json!({"policyTypes": ["Egress"], "egress": [{"ports": [{"port": 53, "protocol": "UDP"}]}]}));
    world.policies();
    world.dns();
    world.node.eventually("nft list table ip rudder-policies");
    expect_dns(&world.first, true);
    expect_dns(&world.node, true);
    world.node.sh("nft flush ruleset");
    expect_dns(&world.second, true);
}

#[test]
fn the_address_is_not_the_source_for_a_link_without_addresses() {
    let world = World::new();
    let mut options = Options::new("10.96.0.10".parse().unwrap());
    options.addresses.push("fd00:96::a".parse().unwrap());
    options.resolvers = Resolvers::These(vec!["192.168.7.9:53".parse().unwrap()]);
    world.spawn_component(move |client, stop| network::dns::run(client, options, stop));
    let pod = Host::new();
    world.node.connect("routed", &pod, "eth0");
    // IPv6 prefers the source that shares the longest prefix with the destination.
    for (address, destination) in [("10.96.0.10", "10.2.0.9"), ("fd00:96::a", "fd00:96:1::9")] {
        world.node.eventually(&format!("ip address show dev lo | grep -F {address}/"));
        let route = world.node.sh(&format!("ip route add {destination} dev routed; ip route get {destination}"));
        assert!(route.contains(" src ") && !route.contains(address), "{route}");
    }
    expect_dns(&world.first, true);
}
