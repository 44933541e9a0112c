//! Tests that need a real connection, on the loopback address.

use std::{io, sync::Arc};

use apiserver::{Config, Identity};
use base64::{Engine, prelude::BASE64_STANDARD};
use futures::{FutureExt, SinkExt, StreamExt, stream::FuturesUnordered};
use http::{Method, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::{
    ClientConfig, RootCertStore, SupportedProtocolVersion,
    pki_types::{CertificateDer, pem::PemObject},
    version::{TLS12, TLS13},
};
use schema::ObjectExt;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_tungstenite::tungstenite::{ClientRequestBuilder, Message};

use crate::{MAPS, PODS, PROTOBUF, Server, backend, named, pod, soon};

pub fn identity(name: &str) -> Identity {
    let created = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    Identity { certificates: created.cert.pem().into(), key: created.signing_key.serialize_pem().into() }
}

struct Listening {
    server: Server,
    config: Config,
}

impl Listening {
    async fn start(change: impl FnOnce(&mut Config)) -> Listening {
        let mut given = Config::default();
        let server = Server::start(|config| {
            config.listen = Some(([127, 0, 0, 1], 0).into());
            config.serving = Some(identity("localhost"));
            config.token_file = Some("admin,admin,1,system:masters".to_owned());
            change(config);
            given = config.clone();
        });
        Listening { server: server.await, config: given }
    }

    async fn connect(&self) -> TlsStream<TcpStream> {
        self.handshake("localhost", self.config.serving.as_ref().unwrap(), &TLS13).await.unwrap()
    }

    async fn handshake(
        &self,
        name: &'static str,
        trusted: &Identity,
        version: &'static SupportedProtocolVersion,
    ) -> io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(&trusted.certificates).unwrap()).unwrap();
        let config = ClientConfig::builder_with_protocol_versions(&[version])
            .with_root_certificates(roots)
            .with_no_client_auth();
        let stream = TcpStream::connect(self.server.handle.address().unwrap()).await?;
        TlsConnector::from(Arc::new(config)).connect(name.try_into().unwrap(), stream).await
    }

    async fn until_watches_are(&self, count: usize) {
        let is_it =
            |line: &str| line.starts_with("apiserver_longrunning_requests{") && line.ends_with(&format!(" {count}"));
        soon(async || self.server.get("/metrics").await.1.text("").lines().any(is_it)).await;
    }
}

#[tokio::test]
async fn a_watch_over_websocket_has_one_event_in_each_message() {
    let listening = Listening::start(|_| {}).await;
    for name in ["a", "b"] {
        listening.server.create(MAPS, &named(name)).await;
    }
    for (media, letter) in [("application/json", "x"), (PROTOBUF, "y")] {
        let request = ClientRequestBuilder::new(format!("wss://localhost{MAPS}?watch=1").parse().unwrap())
            .with_header("accept", media)
            .with_sub_protocol("base64url.bearer.authorization.k8s.io.YWRtaW4")
            .with_sub_protocol("any");
        let (mut socket, response) = tokio_tungstenite::client_async(request, listening.connect().await).await.unwrap();
        assert_eq!(response.headers()["sec-websocket-protocol"], "any");
        for name in ["a", "b"] {
            match socket.next().await.unwrap().unwrap() {
                Message::Binary(event) if media == PROTOBUF => assert!(event.starts_with(b"\x0a\x05ADDED")),
                Message::Text(event) if media != PROTOBUF => {
                    assert_eq!(serde_json::from_str::<Value>(&event).unwrap()["object"].name(), name)
                }
                other => panic!("{other:?} for {media}"),
            }
        }
        // The body has this event in several chunks.
        let value = letter.repeat(200_000);
        let large = json!({"metadata": {"name": "b"}, "data": {"a": value}}).to_string();
        assert_eq!(listening.server.ask(Method::PUT, &format!("{MAPS}/b"), "application/json", &large).await.0, 200);
        assert!(socket.next().await.unwrap().unwrap().len() > value.len());
        socket.send(Message::Ping("x".into())).await.unwrap();
        assert_eq!(socket.next().await.unwrap().unwrap(), Message::Pong("x".into()));
    }
    listening.until_watches_are(0).await;
}

#[tokio::test]
async fn half_closed_connections_end_and_change_nothing() {
    let listening = Listening::start(|_| {}).await;
    let head = "HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer admin\r\n";
    let watch = format!("GET {MAPS}?watch=1 {head}\r\n");
    let cut_short = format!("POST {MAPS} {head}content-length: 100\r\n\r\n{}", named("a"));
    let mut streams = Vec::new();
    for request in [&watch, &cut_short].repeat(20) {
        let mut stream = listening.connect().await;
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        streams.push(stream);
    }
    listening.until_watches_are(20).await;
    for stream in &mut streams {
        stream.shutdown().await.unwrap();
    }
    listening.until_watches_are(0).await;
    for stream in &mut streams {
        // The connection may end with or without a TLS close_notify.
        let _ = stream.read_to_end(&mut Vec::new()).await;
    }
    assert_eq!(listening.server.get(&format!("{MAPS}/a")).await.0, 404);
}

#[tokio::test]
async fn certificates_are_chosen_by_name_and_renewed() {
    let outside = identity("*.api.example");
    let new = identity("localhost");
    let listening = Listening::start(|config| config.serving_by_name = vec![(outside.clone(), Vec::new())]).await;
    listening.handshake("one.api.example", &outside, &TLS12).await.unwrap();

    let half_written = Identity { key: outside.key.clone(), ..new.clone() };
    let mut config =
        Config { serving: Some(half_written), client_ca: Some(outside.certificates), ..listening.config.clone() };
    assert!(listening.server.handle.renew(&config).await.is_err());
    listening.connect().await;
    assert_eq!(listening.server.get(MAPS).await.0, 200);

    (config.serving, config.needs_tls13) = (Some(new.clone()), true);
    listening.server.handle.renew(&config).await.unwrap();
    listening.handshake("localhost", &new, &TLS13).await.unwrap();
    assert!(listening.handshake("localhost", &new, &TLS12).await.is_err());
    assert_eq!(listening.server.get(MAPS).await.0, 401, "its authority is no longer trusted");
}

#[tokio::test]
async fn the_kubelet_ca_is_reloaded() {
    let listening = Listening::start(|config| config.kubelet_ca = Some(identity("other").certificates)).await;
    let (port, bundle) = backend::start("localhost", |_| Response::new(String::new())).await;
    let addresses = json!([{"type": "Hostname", "address": "localhost"}]);
    let status = json!({"addresses": addresses, "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}});
    listening.server.create("/api/v1/nodes", &json!({"metadata": {"name": "a"}, "status": status})).await;
    let mut pod = pod("a");
    pod["spec"]["nodeName"] = "a".into();
    listening.server.create(PODS, &pod).await;
    let path = format!("{PODS}/a/log");
    assert_eq!(listening.server.get(&path).await.0, 503);
    let config = Config { kubelet_ca: BASE64_STANDARD.decode(bundle).ok(), ..listening.config.clone() };
    listening.server.handle.renew(&config).await.unwrap();
    assert_eq!(listening.server.get(&path).await.0, 200);
}

#[tokio::test]
async fn a_kubelet_is_known_by_its_subject_or_its_address() {
    use rcgen::{
        CertificateParams,
        ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth},
        KeyPair,
    };

    let [ours, foreign] = [(); 2].map(|()| {
        let mut params = CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        rcgen::CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    });
    let server = Server::start(|config| config.kubelet_ca = Some(ours.pem().into())).await;
    for (node, subject, host, issuer, usage, until, code) in [
        ("a", "system:node:a", "elsewhere", &ours, ServerAuth, 3000, 200),
        ("b", "b", "127.0.0.1", &ours, ServerAuth, 3000, 200),
        ("c", "c", "elsewhere", &ours, ServerAuth, 3000, 503),
        ("d", "system:node:a", "127.0.0.1", &ours, ServerAuth, 3000, 503),
        ("e", "system:node:e", "elsewhere", &foreign, ServerAuth, 3000, 503),
        ("f", "system:node:f", "elsewhere", &ours, ClientAuth, 3000, 503),
        ("g", "system:node:g", "elsewhere", &ours, ServerAuth, 2000, 503),
    ] {
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        let key = KeyPair::generate().unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, subject);
        (params.extended_key_usages, params.not_after) = (vec![usage], rcgen::date_time_ymd(until, 1, 1));
        let certificates = params.signed_by(&key, issuer).unwrap().pem().into();
        let own = Identity { certificates, key: key.serialize_pem().into() };
        let (port, _) = backend::start_as(own, |_| Response::new(String::new())).await;
        let addresses = json!([{"type": "InternalIP", "address": "127.0.0.1"}]);
        let status = json!({"addresses": addresses, "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}});
        server.create("/api/v1/nodes", &json!({"metadata": {"name": node}, "status": status})).await;
        let mut pod = pod(node);
        pod["spec"]["nodeName"] = node.into();
        server.create(PODS, &pod).await;
        assert_eq!(server.get(&format!("{PODS}/{node}/log")).await.0, code, "{node}");
    }
    assert_eq!(server.get(&format!("{PODS}/g/log?insecureSkipTLSVerifyBackend=true")).await.0, 200);
}

#[tokio::test]
async fn requests_that_wait_do_not_stall_the_writes_of_their_connection() {
    let listening = Listening::start(|_| {}).await;
    let server = &listening.server;
    let flow = "/apis/flowcontrol.apiserver.k8s.io/v1";
    let name = json!({"name": "none"});
    // The level has no seat, so its requests wait until they time out.
    let response = json!({"type": "Queue", "queuing": {"queues": 1, "handSize": 1, "queueLengthLimit": 100}});
    let limited = json!({"nominalConcurrencyShares": 0, "borrowingLimitPercent": 0, "limitResponse": response});
    let level = json!({"metadata": name, "spec": {"type": "Limited", "limited": limited}});
    server.create(&format!("{flow}/prioritylevelconfigurations"), &level).await;
    let everything = json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]});
    let rules = json!([{"subjects": [{"kind": "User", "user": {"name": "slow"}}], "resourceRules": [everything]}]);
    let spec = json!({"priorityLevelConfiguration": name, "matchingPrecedence": 2, "rules": rules});
    server.create(&format!("{flow}/flowschemas"), &json!({"metadata": name, "spec": spec})).await;
    let schema = format!("{flow}/flowschemas/none");
    soon(async || server.get(&schema).await.1.text("/status/conditions/0/reason") == "Found").await;

    let stream = TokioIo::new(listening.connect().await);
    let (sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let post = |header: (&str, &str), body: String| {
        let request = Request::post(format!("https://localhost{MAPS}")).header("authorization", "Bearer admin");
        let request = request.header(header.0, header.1).body(body).unwrap();
        let mut sender = sender.clone();
        async move { sender.send_request(request).await.unwrap().status() }
    };
    let mut slow: FuturesUnordered<_> =
        (0..24).map(|_| post(("impersonate-user", "slow"), " ".repeat(256 << 10))).collect();
    // Half of the connection's window is enough for eight of them.
    while slow.len() > 8 {
        assert_eq!(slow.next().await.unwrap(), 429);
    }
    assert_eq!(post(("content-type", "application/json"), named("a").to_string()).await, 201);
    assert!(slow.next().now_or_never().is_none(), "the write has waited for the others to time out");
}

#[tokio::test]
async fn a_client_gets_its_response_before_goaway() {
    let listening = Listening::start(|config| config.limits.goaway_chance = 1.0).await;
    let stream = TokioIo::new(listening.connect().await);
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let request = || {
        Request::get("https://localhost/version").header("authorization", "Bearer admin").body(String::new()).unwrap()
    };
    assert_eq!(sender.send_request(request()).await.unwrap().status(), 200);
    soon(async || sender.clone().send_request(request()).await.is_err()).await;
}

#[tokio::test]
async fn a_user_who_leaves_many_responses_unread_waits_and_others_are_served() {
    let listening = Listening::start(|config| {
        config.token_file = Some("a,a,1,system:masters\nb,b,2,system:masters".to_owned());
        config.limits.streams = 1000;
        config.limits.flow_bytes = Some(8 << 20);
    });
    let listening = listening.await;
    listening.server.create(MAPS, &json!({"metadata": {"name": "large"}, "data": {"a": "x".repeat(1_000_000)}})).await;
    let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(0);
    let (mut sender, connection) = builder.handshake(TokioIo::new(listening.connect().await)).await.unwrap();
    tokio::spawn(connection);
    let mut get = async |user: &str, path: &str| {
        let request =
            Request::get(format!("https://localhost{path}")).header("authorization", format!("Bearer {user}"));
        sender.send_request(request.body(String::new()).unwrap()).await.unwrap()
    };
    let path = format!("{MAPS}/large");
    let mut unread = Vec::new();
    while let response = get("a", &format!("{path}?timeout=1s")).await
        && response.status() != 429
    {
        assert!(unread.len() < 100, "{}", response.status());
        unread.push(response);
    }
    assert!(unread.len() > 7, "{}", unread.len());
    let metrics = listening.server.get("/metrics").await.1;
    let series = r#"rudder_refused_requests_total{guard="request-memory"} "#;
    assert!(metrics.text("").lines().any(|line| line.strip_prefix(series).is_some_and(|count| count != "0")));
    assert_eq!(get("b", &path).await.status(), 200);
    assert_eq!(get("a", "/version").await.status(), 200);
    drop(unread);
    assert_eq!(get("a", &path).await.status(), 200);
}

#[tokio::test]
async fn the_watches_of_a_user_and_idle_connections_are_limited() {
    let listening = Listening::start(|config| {
        config.token_file = Some("a,a,1,system:masters\nb,b,2,system:masters".to_owned());
        config.limits.flow_bytes = Some(512 << 10);
    });
    let listening = listening.await;
    let watch = async |user: &str| {
        let mut client = listening.connect().await;
        let request = format!("GET {MAPS}?watch=1 HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {user}\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        client.read_exact(&mut status).await.unwrap();
        assert!(status.ends_with(b"200") || status.ends_with(b"429"), "{status:?}");
        status.ends_with(b"200").then_some(client)
    };
    let mut watches = Vec::new();
    while let Some(client) = watch("a").await {
        assert!(watches.len() < 10);
        watches.push(client);
    }
    assert!(watches.len() > 5 && watch("b").await.is_some());

    let mut idle = Vec::new();
    for _ in 0..12 {
        idle.push(listening.connect().await);
    }
    let mut byte = [0];
    let end = tokio::time::timeout(std::time::Duration::from_secs(20), idle[0].read(&mut byte));
    assert!(end.await.expect("it ends before the idle timeout").is_err());
    listening.server.create(MAPS, &json!({"metadata": {"name": "later"}})).await;
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains("later") {
        assert!(watches[0].read_buf(&mut received).await.unwrap() > 0);
    }

    drop(watches);
    let recovery = async { while watch("a").await.is_none() {} };
    tokio::time::timeout(std::time::Duration::from_secs(60), recovery).await.expect("closed watches free the memory");
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_that_stall_give_up_their_seats() {
    let listening = Listening::start(|config| {
        config.token_file = Some("a,a,1\nb,b,2".to_owned());
        config.limits.seats = 2;
    });
    let listening = listening.await;
    let has_seat = async || {
        listening.server.open(MAPS, ("accept", "*/*")).await.headers().contains_key("x-kubernetes-pf-flowschema-uid")
    };
    soon(has_seat).await;
    // Every user may create this.
    let body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}).to_string();
    let begin = async |user: &str| {
        let mut client = listening.connect().await;
        let head = format!(
            "POST /apis/authentication.k8s.io/v1/selfsubjectreviews HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\n\
             Authorization: Bearer {user}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        client.write_all(head.as_bytes()).await.unwrap();
        // The server asks for the body when the request has a seat.
        let mut response = [0; 25];
        client.read_exact(&mut response).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&response), "HTTP/1.1 100 Continue\r\n\r\n");
        client
    };
    for mut client in [begin("a").await, begin("a").await, begin("a").await, begin("b").await] {
        client.write_all(body.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        client.read_exact(&mut status).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 201");
    }
}

#[tokio::test]
async fn a_slow_upload_outlasts_idle_connections_from_its_address() {
    let listening = Listening::start(|config| config.limits.flow_bytes = Some(512 << 10)).await;
    let mut upload = listening.connect().await;
    let body = named("slow").to_string();
    let head = format!(
        "POST {MAPS} HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nAuthorization: Bearer admin\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    upload.write_all(head.as_bytes()).await.unwrap();
    // The server asks for the body when the request is authorized.
    let mut response = [0; 25];
    upload.read_exact(&mut response).await.unwrap();
    let mut idle = Vec::new();
    for _ in 0..12 {
        idle.push(listening.connect().await);
    }
    assert!(idle[0].read_u8().await.is_err());
    upload.write_all(body.as_bytes()).await.unwrap();
    upload.read_exact(&mut response).await.unwrap();
    assert!(response.starts_with(b"HTTP/1.1 201"), "{response:?}");
}
