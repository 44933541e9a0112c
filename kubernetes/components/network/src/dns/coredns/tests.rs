//! Queries to a server that has read `coredns-custom`.

use std::{net::SocketAddr, sync::Arc};

use api_types::{core::ConfigMap, meta::ObjectMeta};
use hickory_proto::{
    op::{Message, Query},
    rr::{
        Name, RData, Record,
        RecordType::{self, A, AAAA, PTR},
    },
};
use rand::{SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio::net::UdpSocket;

use super::{COREDNS_CONFIG_MAP, read};
use crate::dns::{
    CONFIG_MAP, Resolvers,
    answer::tests::{FakeCluster, fake_cluster, zone},
    custom::Custom,
    forward::Forwarder,
    server::Server,
};

fn config_map(name: &str, data: &[(&str, &str)]) -> ConfigMap {
    let data = data.iter().copied().collect();
    ConfigMap { metadata: ObjectMeta::named("kube-system", name), data, ..ConfigMap::default() }
}

fn errors(data: &[(&str, &str)]) -> Vec<String> {
    read(&config_map(COREDNS_CONFIG_MAP, data), &zone(), &mut Custom::default()).1
}

/// Starts a resolver that gives every name the address 203.0.113.`number`.
async fn resolver(number: u8) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    host::task::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let request = Message::from_vec(&buffer[..length]).unwrap();
            let data = RData::A(std::net::Ipv4Addr::new(203, 0, 113, number).into());
            let mut response = Message::response(request.metadata.id, request.metadata.op_code);
            response.add_answer(Record::from_rdata(request.queries[0].name().clone(), 30, data));
            response.queries = request.queries;
            socket.send_to(&response.to_vec().unwrap(), client).await.unwrap();
        }
    });
    address
}

struct Dns {
    server: Arc<Server<FakeCluster>>,
    client: UdpSocket,
}

impl Dns {
    /// The node's resolver has the number 1.
    async fn start(data: &[(&str, &str)]) -> Self {
        assert_eq!(errors(data), [""; 0]);
        let forwarder = Forwarder::new(Resolvers::These(vec![resolver(1).await]), Vec::new());
        let server = Arc::new(Server::new(zone(), fake_cluster(), forwarder));
        server.configure(&config_map(COREDNS_CONFIG_MAP, data));
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.connect(socket.local_addr().unwrap()).await.unwrap();
        host::task::spawn(server.clone().serve_udp(Arc::new(socket)));
        Self { server, client }
    }

    /// Returns the data of the records, or the response code if there are none. The records must form a chain from the
    /// name that was asked for, or glibc would reject them.
    async fn ask(&self, name: &str, kind: RecordType) -> String {
        let mut owner = Name::from_ascii(format!("{name}.")).unwrap();
        let mut request = Message::query();
        request.add_query(Query::query(owner.clone(), kind));
        self.client.send(&request.to_vec().unwrap()).await.unwrap();
        let mut buffer = [0; 512];
        let length = self.client.recv(&mut buffer).await.unwrap();
        let response = Message::from_vec(&buffer[..length]).unwrap();
        assert_eq!(response.queries, request.queries);
        for record in &response.answers {
            assert_eq!(record.name, owner);
            if let RData::CNAME(target) = &record.data {
                owner = target.0.clone();
            }
        }
        let data: Vec<String> = response.answers.iter().map(|record| record.data.to_string()).collect();
        if data.is_empty() { format!("{:?}", response.metadata.response_code) } else { data.join(" ") }
    }

    async fn expect(&self, answers: &[(&str, RecordType, &str)]) {
        for (name, kind, expected) in answers {
            assert_eq!(self.ask(name, *kind).await, *expected, "{name} {kind}");
        }
    }
}

#[tokio::test]
async fn the_longest_zone_selects_the_servers() {
    let blocks = format!(
        "corp.example:53 10.0.0.0/8 {{\n errors\n cache 30\n forward . dns://{}\n}}\n\
         www.corp.example {{\n forward . /etc/resolv.conf\n}}",
        resolver(2).await
    );
    let overrides = format!("forward lab.example {}\nforward . {}", resolver(3).await, resolver(4).await);
    let dns = Dns::start(&[("corp.server", &blocks), ("lab.override", &overrides)]).await;
    dns.expect(&[
        ("a.CORP.example", A, "203.0.113.2"),
        ("9.9.9.10.in-addr.arpa", A, "203.0.113.2"),
        ("www.corp.example", A, "203.0.113.1"),
        ("a.lab.example", A, "203.0.113.3"),
        ("acorp.example", A, "203.0.113.4"),
        ("web.a.svc.cluster.local", A, "10.96.0.1"),
    ])
    .await;

    // Either ConfigMap changes without the other, and `rudder-dns` takes precedence.
    let own = format!("corp.example {}", resolver(5).await);
    dns.server.configure(&config_map(CONFIG_MAP, &[("stub-domains", &own)]));
    dns.expect(&[("a.corp.example", A, "203.0.113.5"), ("a.lab.example", A, "203.0.113.3")]).await;
    dns.server.configure(&config_map(COREDNS_CONFIG_MAP, &[]));
    dns.expect(&[("a.corp.example", A, "203.0.113.5"), ("a.lab.example", A, "203.0.113.1")]).await;
}

#[tokio::test]
async fn host_entries_come_from_the_block_or_from_another_key() {
    let block =
        "\u{feff}home.example {\r\n\thosts { # the NAS\r\n\r\n 10.0.0.5 nas.home.example\r\n fallthrough\r\n }\r\n}";
    let data = [
        ("home.server", block),
        ("a.override", "hosts /etc/coredns/custom/more.hosts { ttl 60 }"),
        ("more.hosts", "# printers\n10.0.0.6 printer.example"),
    ];
    let expected = [
        ("nas.home.example", A, "10.0.0.5"),
        ("5.0.0.10.in-addr.arpa", PTR, "nas.home.example."),
        ("other.home.example", A, "ServFail"),
        ("printer.example", A, "10.0.0.6"),
        ("other.example", A, "203.0.113.1"),
    ];
    Dns::start(&data).await.expect(&expected).await;
}

#[tokio::test]
async fn a_rewritten_name_is_resolved_like_any_other() {
    let overrides = r"
        hosts { 10.0.0.5 nas.example app.apps.example }
        rewrite name Shop.example web.a.svc.cluster.local
        rewrite name exact old.a.svc.cluster.local. web.a.svc.cluster.local.
        rewrite name files.example nas.example
        rewrite name away.example elsewhere.example
        rewrite name suffix .k8s.example .a.svc.cluster.local answer auto
        rewrite continue name prefix www app
        rewrite name substring app.site web.a.svc.cluster
        rewrite name regex ^(\w+)-(\w+)\.long\.example {1}{1}{1}{1}{1}{1}{1}{1}.{2}";
    let block = r"apps.example:53 {
        rewrite stop {
            name regex (.*)\.(.*)\.apps\.example {1}.{2}.svc.cluster.local
            answer name (.*)\.(.*)\.svc\.cluster\.local {1}.{2}.apps.example
        }
        kubernetes cluster.local in-addr.arpa ip6.arpa { pods insecure }
        forward . 10.96.0.10
    }";
    let expected = [
        ("shop.EXAMPLE", A, "10.96.0.1"),
        ("shop.example", AAAA, "fd00::1"),
        ("a.shop.example", A, "203.0.113.1"),
        ("old.a.svc.cluster.local", A, "10.96.0.1"),
        ("files.example", A, "10.0.0.5"),
        ("away.example", A, "203.0.113.1"),
        ("in.k8s.example", A, "web.a.svc.cluster.local. 10.96.0.1"),
        ("out.k8s.example", A, "example.org. 203.0.113.1"),
        ("none.k8s.example", A, "NXDomain"),
        ("www.site.local", A, "10.96.0.1"),
        ("overlong-label.long.example", A, "ServFail"),
        ("web.a.apps.example", A, "10.96.0.1"),
        // The overrides do not apply in the zone of a server block.
        ("www.apps.example", A, "203.0.113.1"),
    ];
    Dns::start(&[("names.override", overrides), ("apps.server", block)]).await.expect(&expected).await;
}

#[tokio::test]
async fn templates_answer_for_whole_zones() {
    let overrides = r#"
        template IN A ip.example {
            match "^ip-(?P<a>[0-9]+)-([0-9]+)\.ip\.example\.$"
            answer "{{ .Name }} 60 {{ .Class }} {{ .Type }} 10.0.{{ .Group.a }}.{{index .Match 2}}"
            fallthrough
        }
        template IN ANY alias.example {
            match ^www
            answer "{{ .Name }} IN CNAME web.a.svc.cluster.local"
        }
        template IN A away.example { answer "{{ .Name }} 5 CNAME example.org." }
        template ANY ANY blocked.example { rcode NXDOMAIN }
        template ANY AAAA { rcode NOERROR }"#;
    let block = "test:53 {\n template IN A {\n answer \"{{ .Name }} 60 IN A 10.0.0.80\"\n }\n}";
    let expected = [
        ("Any.thing.test", A, "10.0.0.80"),
        ("ip-3-4.ip.example", A, "10.0.3.4"),
        ("ip-3-999.ip.example", A, "ServFail"),
        ("other.ip.example", A, "203.0.113.1"),
        ("www.alias.example", A, "web.a.svc.cluster.local. 10.96.0.1"),
        ("ftp.alias.example", A, "ServFail"),
        ("a.away.example", A, "example.org. 203.0.113.1"),
        ("a.blocked.example", A, "NXDomain"),
        ("web.a.svc.cluster.local", AAAA, "NoError"),
        ("web.a.svc.cluster.local", A, "10.96.0.1"),
    ];
    Dns::start(&[("a.override", overrides), ("test.server", block)]).await.expect(&expected).await;
}

#[test]
fn each_line_that_is_not_applied_is_reported() {
    for (key, text, expected) in [
        ("a.override", "errors\nlog # all", r#"a.override, line 2 ("log"): Rudder's DNS does not have this directive"#),
        ("a.override", "cache 300", "at most 30 s"),
        ("a.override", "forward a.example 10.0.0.1 {\n force_tcp\n}", r#"line 2 ("force_tcp")"#),
        ("a.override", "forward . tls://192.0.2.1", "a server is an IP address"),
        ("a.override", "forward a.example 10.0.0.1\nforward a.example 10.0.0.2", "an earlier line"),
        ("a.override", "hosts /etc/coredns/NodeHosts", "not a key"),
        ("a.override", "hosts { ttl long }", "number of seconds"),
        ("a.override", "rewrite type AAAA A", "expected rewrite name"),
        ("a.override", "rewrite name regex a)(b c", "invalid regular expression: unopened group"),
        ("a.override", "template IN a", "unknown type"),
        ("a.override", "template IN A { answer \"a. IN A nowhere\" }", "left out: the data"),
        ("a.override", "template IN A { answer \"{{ .Remote }} IN A 10.0.0.1\" }", "left out: an action"),
        ("a.override", "template IN A a.example b.example {\n authority x\n}", "applied without this line"),
        ("a.override", "errors \"", "quotation mark"),
        ("a.override", "}", "out of place"),
        ("a.server", "a.example {\n errors", "no closing brace"),
        ("a.server", "forward . 10.0.0.1", "expected a server block"),
        ("a.server", "a.example:5353 { errors }", "port 53"),
        ("a.server", "172.16.0.0/12 { errors }", "multiple of 8"),
        ("a.server", "svc.cluster.local { errors }", "cluster's domain"),
        ("a.server", "a.example { forward b.example 10.0.0.1 }", "outside the block's zones"),
        ("a.server", "a.example { hosts { 10.0.0.1 b.example } }", "outside the block's zones"),
        ("Corefile", "a.example { errors }", "unknown key Corefile,"),
    ] {
        let errors = errors(&[(key, text)]);
        assert_eq!(errors.len(), 1, "{text}: {errors:?}");
        assert!(errors[0].contains(expected), "{text}: {errors:?}");
    }
}

#[test]
fn arbitrary_text_in_one_key_leaves_the_other_keys_applied() {
    let words = "{ { } } \n \n \n \" \\ # . é a.example 10.0.0.1 forward hosts rewrite name regex (a {1} template IN A \
                 answer match {{ }} ttl fallthrough 10.0.0.0/8 ::/0";
    let words: Vec<&str> = words.split(' ').collect();
    let domain = Name::from_ascii("corp.example.").unwrap();
    let mut random = StdRng::seed_from_u64(0);
    let generate =
        |length: usize| (0..length % 40).map(|_| *words.choose(&mut random).unwrap()).collect::<Vec<_>>().join(" ");
    for text in (0..1000).map(generate).chain(["a { ".repeat(1000)]) {
        let data = [("a.override", &*text), ("a.server", &*text), ("b.server", "corp.example { forward . 10.0.0.53 }")];
        let mut custom = Custom::default();
        read(&config_map(COREDNS_CONFIG_MAP, &data), &zone(), &mut custom);
        assert_eq!(custom.stub_domains[&domain], Some(vec!["10.0.0.53:53".parse().unwrap()]), "{text}");
    }
}
