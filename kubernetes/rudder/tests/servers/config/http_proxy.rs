//! Image pulls through an HTTP proxy. The proxy and the registries run in the test's process.

use std::{
    collections::BTreeSet,
    io::{self, BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    sync::Arc,
};

use api_client::resource::PODS;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use parking_lot::Mutex;
use testkit::{Lab, lan::TEST_ADDRESS, until, workloads::pod};

use super::{
    CONFIG, object_with,
    registries::{Registry, pull},
};

const LOGIN: &str = "user:password-of-the-proxy";
const WARNING: &str = "image pulls do not use the HTTP proxy";
/// Only the proxy knows this name.
const FAR: &str = "far.test";

const CONFIG_PATH: &str = r#"
[plugins."io.containerd.grpc.v1.cri".registry]
  config_path = "/etc/containerd/certs.d"
"#;

const REGISTRIES: &str = "
registries:
  mirrors:
    far.test: {endpoint: ['http://far.test']}
    10.88.0.254:5002: {endpoint: ['http://10.88.0.254:5002']}
  configs:
    far.test: {auth: {username: far, password: one}}
    10.88.0.254:5002: {auth: {username: near, password: two}}
";

/// The hosts that the proxy was asked for.
type Hosts = Mutex<BTreeSet<String>>;

pub async fn only_pulls_from_outside_use_the_proxy(lab: Lab) {
    let server = lab.machine();
    Registry::start(5001, "app", &["far:one"]);
    Registry::start(5002, "app", &["near:two"]);
    let hosts = Arc::new(Hosts::default());
    let listener = TcpListener::bind((TEST_ADDRESS, 3128)).unwrap();
    let seen = hosts.clone();
    std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(forward(stream, &seen))));
    let url = format!("http://{LOGIN}@{TEST_ADDRESS}:3128");
    let variables = format!("HTTP_PROXY={url} HTTPS_PROXY={url} NO_PROXY={TEST_ADDRESS}");
    server.must(&format!("echo '{CONFIG_PATH}' >>/etc/containerd/config.toml"));
    server.write(CONFIG, REGISTRIES);

    server.spawn_with(&variables, "");
    server.ready().await;
    until("the running containerd is reported", async || server.log().contains(WARNING)).await;
    assert!(!server.log().contains(LOGIN));
    server.stop().await;

    server.stop_containerd();
    server.spawn_with(&variables, "");
    server.ready().await;
    pull(&server, "far", "far.test/app:1", "").await;
    pull(&server, "near", "10.88.0.254:5002/app:1", "").await;
    // Nothing listens at the pod's address, so the pull fails, without the proxy.
    let client = server.client();
    let mut inside = pod("inside", "true");
    let near = object_with(&client, &PODS.path("default", "near"), |pod| pod["status"]["podIP"].is_string()).await;
    let address = near["status"]["podIP"].as_str().unwrap();
    inside["spec"]["containers"][0]["image"] = format!("{address}:5000/app:1").into();
    client.create(&PODS, &inside).await.unwrap();
    let failed = object_with(&client, &PODS.path("default", "inside"), |pod| {
        let reason = &pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"];
        *reason == "ErrImagePull" || *reason == "ImagePullBackOff"
    })
    .await;
    assert_eq!(*hosts.lock(), BTreeSet::from([FAR.to_owned()]));
    for text in [server.log(), failed.to_string()] {
        assert!(!text.contains(LOGIN) && !text.contains(WARNING), "{text}");
    }
}

/// Passes one request for [`FAR`] on to its registry, if it has the proxy's login.
fn forward(mut client: TcpStream, hosts: &Hosts) -> io::Result<()> {
    let head: Vec<String> =
        BufReader::new(&client).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    hosts.lock().extend(head.iter().find_map(|line| line.strip_prefix("Host: ")).map(str::to_owned));
    let origin = format!("http://{FAR}");
    let login = format!("Proxy-Authorization: Basic {}", BASE64_STANDARD.encode(LOGIN));
    if !head.contains(&login) || !head[0].contains(&origin) {
        return client.write_all(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n");
    }
    let mut registry = TcpStream::connect((TEST_ADDRESS, 5001))?;
    registry.write_all((head.join("\r\n").replacen(&origin, "", 1) + "\r\n\r\n").as_bytes())?;
    io::copy(&mut registry, &mut client).map(drop)
}
