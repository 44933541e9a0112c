//! A kubelet with a real containerd. Here is a static pod without an API server; the modules have the other cases.

#![allow(clippy::disallowed_methods, reason = "tests may block")]

mod node;
mod pods;
mod volumes;

use std::{
    fs,
    net::TcpListener,
    path::Path,
    process::{Command, ExitCode, Stdio},
    time::Duration,
};

use api_client::{Body, BoxError, Client, Trust, body};
use http::{Method, Request, Response};
use http_body_util::BodyExt;
use kubelet::Options;
use rcgen::{CertificateParams, KeyPair, SanType};
use schema::{Object, ObjectExt};
use testkit::image;
use tokio_util::sync::CancellationToken;
use tower::util::BoxCloneSyncService;

/// The limit for every wait. It is generous, because the machine may be under load.
const TIMEOUT: Duration = Duration::from_secs(120);

struct Node {
    options: Options,
    /// A client for the kubelet's own server.
    client: Client,
    stop: CancellationToken,
    running: tokio::task::JoinHandle<Result<(), kubelet::Error>>,
}

impl Node {
    fn start(root: &Path) -> Self {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.subject_alt_names.push(SanType::IpAddress([127, 0, 0, 1].into()));
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap().pem().into_bytes();
        let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let options = Options {
            node_name: "test".into(),
            node_ips: vec![free.ip()],
            root_dir: root.join("kubelet"),
            pod_logs_dir: root.join("logs"),
            container_logs_dir: root.join("containers"),
            manifest_dir: Some(root.join("manifests")),
            server_identity: Some((certificate.clone(), key.serialize_pem().into_bytes())),
            address: free.ip(),
            port: free.port(),
            healthz_port: 0,
            anonymous: true,
            access_review: false,
            ..Options::default()
        };
        fs::create_dir_all(root.join("manifests")).unwrap();
        let trust = Trust { authorities: Some(certificate), identity: None };
        let client = Client::connect(&format!("https://{free}"), &trust, None).unwrap();
        let (running, stop) = Self::run(&options);
        Self { options, client, stop, running }
    }

    fn run(options: &Options) -> (tokio::task::JoinHandle<Result<(), kubelet::Error>>, CancellationToken) {
        let down = tower::service_fn(|_: Request<Body>| async { Err::<Response<Body>, _>(BoxError::from("away")) });
        let client = Client::over(BoxCloneSyncService::new(down));
        let stop = CancellationToken::new();
        (tokio::spawn(kubelet::run(client, options.clone(), kubelet::Embedding::default(), stop.clone())), stop)
    }

    /// Stops the kubelet and starts a new one with the same options.
    async fn restart(&mut self) {
        self.stop.cancel();
        (&mut self.running).await.unwrap().unwrap();
        (self.running, self.stop) = Self::run(&self.options);
    }

    /// Polls `/pods` until the list satisfies `wanted`.
    async fn pods(&self, wanted: impl Fn(&[Object]) -> bool) -> Vec<Object> {
        let poll = async {
            loop {
                if let Ok(list) = self.client.ask(Method::GET, "/pods", None).await
                    && wanted(list.items("/items"))
                {
                    return list.items("/items").to_vec();
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, poll).await.expect("timed out waiting for the pods")
    }

    async fn text(&self, path: &str) -> String {
        let response = self.client.send(Request::get(path).body(body("")).unwrap()).await.unwrap();
        String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
    }
}

fn ready(pods: &[Object]) -> bool {
    pods.len() == 1 && pods[0].condition("Ready").is_some_and(|condition| condition["status"] == "True")
}

fn main() -> ExitCode {
    let cases: Vec<testkit::runner::Case> = testkit::cases![
        volumes::volumes_are_set_up_and_torn_down,
        pods_from_an_api_server_run,
        volumes::certificates::certificates_are_projected,
        node::the_kubelet_serves_as_a_node,
        a_static_pod_lives_and_ends_with_its_manifest,
    ];
    testkit::runner::main(&cases)
}

fn with_containerd(case: impl Future<Output = ()>) {
    pods::configure_network();
    let mut containerd = Command::new("containerd").stderr(Stdio::null()).spawn().expect("it is installed");
    image::import(&[image::NAME, image::SANDBOX]).expect("containerd runs");
    testkit::block_on(case);
    containerd.kill().expect("it runs");
    containerd.wait().expect("it ends");
}

fn pods_from_an_api_server_run() {
    pods::shutdown::mock_logind();
    with_containerd(pods::run());
}

fn a_static_pod_lives_and_ends_with_its_manifest() {
    // As on Raspberry Pi OS, where a pod with a memory limit must start too. Only version 1 can hide a controller.
    let memory = Path::new("/sys/fs/cgroup/memory");
    if memory.exists() {
        assert!(Command::new("umount").arg(memory).status().unwrap().success());
        fs::remove_dir(memory).unwrap();
    }
    with_containerd(static_pod());
}

async fn static_pod() {
    let root = Path::new("/run/node");
    let mut node = Node::start(root);
    let manifest = root.join("manifests/web.yaml");
    let text = "\
kind: Pod
apiVersion: v1
metadata: {name: web}
spec:
  hostNetwork: true
  terminationGracePeriodSeconds: 1
  containers:
  - name: c
    image: busybox:test
    command: [sh, -c, echo hello; sleep 1000]
    resources: {limits: {memory: 128Mi}}
    readinessProbe: {exec: {command: ['true']}}
";
    fs::write(&manifest, text).unwrap();
    let first = node.pods(ready).await.remove(0);
    assert_eq!((first.name(), first.text("/status/phase")), ("web-test", "Running"));
    assert_eq!(node.text("/containerLogs/default/web-test/c").await, "hello\n");
    let id = |pod: &Object| pod.text("/status/containerStatuses/0/containerID").to_owned();

    // A restarted kubelet takes over the running container.
    node.restart().await;
    assert_eq!(id(&node.pods(ready).await[0]), id(&first));

    // A changed manifest is another pod.
    fs::write(&manifest, text.replace("hello", "again")).unwrap();
    let second = node.pods(|pods| ready(pods) && pods[0].uid() != first.uid()).await.remove(0);
    assert_ne!(id(&second), id(&first));
    assert_eq!(node.text("/containerLogs/default/web-test/c").await, "again\n");

    // A manifest that is moved away and back restarts its pod, also if the old one is still stopping.
    fs::rename(&manifest, root.join("away")).unwrap();
    node.pods(|pods| pods.iter().all(ObjectExt::is_deleted)).await;
    fs::rename(root.join("away"), &manifest).unwrap();
    node.pods(|pods| ready(pods) && id(&pods[0]) != id(&second)).await;

    fs::remove_file(&manifest).unwrap();
    node.pods(<[Object]>::is_empty).await;
    let entries = |directory: &str| fs::read_dir(root.join(directory)).unwrap().count();
    assert_eq!(entries("kubelet/pods"), 0);
    // The logs go after the pod, so that a hung disk does not hold it.
    testkit::until("the removal of the logs", async || entries("logs") == 0).await;
    node.stop.cancel();
    node.running.await.unwrap().unwrap();
}
