//! The kubelet as a node: with a real containerd, and static pods.

mod checkpoint;
mod pages;

use std::{
    fs,
    net::{IpAddr, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use api_client::{Body, Client, Trust, body};
use base64::{Engine, prelude::BASE64_STANDARD};
use flags::Flags;
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use kubelet::{Error, Options};
use rcgen::{BasicConstraints, CertificateParams, CertificateSigningRequestParams, CertifiedIssuer, IsCa, KeyPair};
use schema::{Object, ObjectExt};
use serde_json::json;
use testkit::{eventually, image, until};
use testkit_api::Api;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

const TIMEOUT: Duration = Duration::from_secs(120);
const ENDPOINT: &str = "unix:///run/containerd/containerd.sock";
const CONFIG: &str = "/etc/containerd/config.toml";
const MANIFESTS: &str = "/etc/kubernetes/manifests";

pub fn the_kubelet_serves_as_a_node() {
    testkit::block_on(async {
        settings_come_from_the_runtime().await;
        add_cni_template();
        let mut containerd = Containerd::start();
        kubelet::runtime_settings(ENDPOINT).await.unwrap();
        image::import(&[image::NAME, image::SANDBOX]).expect("containerd runs");
        a_followed_log_is_whole_and_survives_a_restart_of_the_runtime(&mut containerd).await;
        the_server_keeps_to_its_settings().await;
        the_cgroup_of_an_unknown_pod_is_emptied_and_removed().await;
        the_pages_and_checkpoints_are_served().await;
        the_node_follows_its_address_and_stays_deleted().await;
    });
}

struct Containerd(Child);

impl Containerd {
    fn start() -> Self {
        Self(Command::new("containerd").stderr(Stdio::null()).spawn().expect("it is installed"))
    }

    fn kill(&mut self) {
        self.0.kill().expect("it runs");
        self.0.wait().expect("it ends");
    }
}

impl Drop for Containerd {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Approves and signs the kubelet's certificate requests.
async fn sign(api: Api, authority: CertifiedIssuer<'static, KeyPair>) {
    loop {
        for csr in api.list("certificatesigningrequests").iter().filter(|csr| csr.condition("Approved").is_none()) {
            let request = String::from_utf8(BASE64_STANDARD.decode(csr.text("/spec/request")).unwrap()).unwrap();
            let signed = CertificateSigningRequestParams::from_pem(&request).unwrap().signed_by(&authority).unwrap();
            let conditions = json!([{"type": "Approved", "status": "True"}]);
            let status = json!({"conditions": conditions, "certificate": BASE64_STANDARD.encode(signed.pem())});
            api.merge("certificatesigningrequests", csr.name(), json!({"status": status}));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

struct Kubelet {
    api: Api,
    authority: String,
    _signer: AbortOnDropHandle<()>,
    stop: CancellationToken,
    running: tokio::task::JoinHandle<Result<(), Error>>,
}

impl Kubelet {
    fn start(flags: &str) -> Self {
        let common = "--hostname-override=test --fail-swap-on=false --anonymous-auth --authorization-mode=AlwaysAllow \
                      --rotate-server-certificates --node-status-update-frequency=1s";
        let flags = common.split_whitespace().chain(flags.split_whitespace()).map(str::to_owned);
        let options = Options::from_flags(&Flags::read(&kubelet::FLAGS, flags).unwrap()).unwrap();
        let options =
            Options { log_interval: Duration::from_millis(1100), manifest_dir: Some(MANIFESTS.into()), ..options };
        let _ = fs::remove_dir_all(&options.cert_dir);
        fs::create_dir_all(MANIFESTS).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let api = Api::start();
        let stop = CancellationToken::new();
        Self {
            authority: authority.pem(),
            _signer: AbortOnDropHandle::new(tokio::spawn(sign(api.clone(), authority))),
            running: tokio::spawn(kubelet::run(api.client(), options, kubelet::Embedding::default(), stop.clone())),
            api,
            stop,
        }
    }

    /// Waits for two more 404s for the Node, so that the kubelet has acted on the first.
    async fn stays_without_node(&self) {
        let reads = || self.api.requests(Method::GET, "/nodes/test");
        let misses = || reads().iter().filter(|code| **code == Some(StatusCode::NOT_FOUND)).count();
        let before = misses();
        until("two reads of the Node", async || {
            assert_eq!(self.api.get("nodes", "test"), None, "the Node was created");
            misses() >= before + 2
        })
        .await;
    }

    /// Verifies that the serving certificate is for the address.
    async fn get(&self, address: &str, method: Method, path: &str) -> Option<Response<Body>> {
        let trust = Trust { authorities: Some(self.authority.clone().into_bytes()), identity: None };
        let client = Client::connect(&format!("https://{address}:10250"), &trust, None).unwrap();
        client
            .send(Request::builder().method(method).uri(path).header("accept", "*/*").body(body("")).unwrap())
            .await
            .ok()
    }

    async fn document(&self, path: &str) -> Option<Object> {
        let response = self.get(testkit::ADDRESS, Method::GET, path).await?;
        serde_json::from_slice(&response.into_body().collect().await.ok()?.to_bytes()).ok()
    }

    async fn text(&self, method: Method, path: &str) -> (u16, String) {
        let response = self.get(testkit::ADDRESS, method, path).await.unwrap();
        (response.status().as_u16(), String::from_utf8(response.collect().await.unwrap().to_bytes().into()).unwrap())
    }

    async fn container_state(&self, state: &str) {
        let pointer = format!("/items/0/status/containerStatuses/0/state/{state}");
        eventually(state, async || self.document("/pods").await?.pointer(&pointer).map(drop)).await;
    }

    async fn stop(self) {
        self.stop.cancel();
        self.running.await.unwrap().unwrap();
    }
}

async fn settings_come_from_the_runtime() {
    let original = fs::read_to_string(CONFIG).unwrap();
    let runc = "[plugins.'io.containerd.grpc.v1.cri'.containerd.runtimes.runc]\nruntime_type = 'io.containerd.runc.v2'\n\
                [plugins.'io.containerd.grpc.v1.cri'.containerd.runtimes.runc.options]\nSystemdCgroup = true\n";
    fs::write(CONFIG, format!("{original}{}", runc.replace('\'', "\""))).unwrap();
    // The settings are requested before the runtime is up.
    let request = tokio::spawn(kubelet::runtime_settings(ENDPOINT));
    let containerd = Containerd::start();
    let settings = tokio::time::timeout(TIMEOUT, request).await.unwrap().unwrap().unwrap();
    assert_eq!(settings.systemd_cgroups, Some(true));
    assert_eq!(
        (settings.cni_bin_dirs, settings.cni_conf_dir),
        (vec!["/usr/lib/cni".into()], Some("/etc/cni/net.d".into()))
    );
    drop(containerd);

    fs::write(CONFIG, format!("disabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n{original}")).unwrap();
    let _containerd = Containerd::start();
    let error = tokio::time::timeout(TIMEOUT, Kubelet::start("").running).await.unwrap().unwrap().unwrap_err();
    assert!(error.to_string().contains("disabled_plugins"), "{error}");
    fs::write(CONFIG, original).unwrap();
}

/// containerd writes its CNI configuration from the template when it is told the node's pod ranges.
fn add_cni_template() {
    let plugin = json!({"type": "loopback", "ranges": "{{range .PodCIDRRanges}}{{.}} {{end}}"});
    let template = json!({"cniVersion": "0.4.0", "name": "test", "plugins": [plugin]});
    fs::write("/etc/cni/template", template.to_string()).unwrap();
    let config = fs::read_to_string(CONFIG).unwrap();
    fs::write(CONFIG, config.replace("conf_dir =", "conf_template = \"/etc/cni/template\"\nconf_dir =")).unwrap();
}

async fn a_followed_log_is_whole_and_survives_a_restart_of_the_runtime(containerd: &mut Containerd) {
    let kubelet =
        Kubelet::start("--container-log-max-size=10Ki --feature-gates=ComponentFlagz=false,ContainerCheckpoint=false");
    let signals = Path::new("/run/signals");
    fs::create_dir_all(signals).unwrap();
    let script = "until [ -e /s/go ]; do sleep 0.1; done; n=0; \
                  until [ -e /s/quiet ]; do seq $((n + 1)) $((n + 2000)); n=$((n + 2000)); sleep 0.02; done; echo end; \
                  until [ -e /s/exit ]; do sleep 0.1; done; touch /s/exited";
    let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "talker"}, "spec": {
        "hostNetwork": true,
        "restartPolicy": "Never",
        "volumes": [{"name": "s", "hostPath": {"path": signals}}],
        "containers": [{
            "name": "c", "image": "busybox:test", "command": ["sh", "-c", script],
            "volumeMounts": [{"name": "s", "mountPath": "/s"}],
        }],
    }});
    let manifest = Path::new(MANIFESTS).join("talker.json");
    fs::write(&manifest, pod.to_string()).unwrap();
    kubelet.container_state("running").await;

    for (method, path, code) in [
        (Method::GET, "/logs/pods/", 200),
        (Method::POST, "/logs/pods/", 200),
        (Method::DELETE, "/logs/pods/", 405),
        (Method::POST, "/containerLogs/default/talker-test/c", 405),
        (Method::GET, "/logs/%2e%2e/%2e%2e/etc/passwd", 404),
        (Method::GET, "/flagz", 404),
        (Method::POST, "/checkpoint/default/talker-test/c", 404),
    ] {
        assert_eq!(kubelet.get(testkit::ADDRESS, method, path).await.unwrap().status(), code, "{path}");
    }

    // Like a slow client, the test reads nothing during the rotations.
    let path = "/containerLogs/default/talker-test/c?follow=true";
    let mut log = kubelet.get(testkit::ADDRESS, Method::GET, path).await.unwrap().into_body();
    fs::write(signals.join("go"), "").unwrap();
    let directory = fs::read_dir("/var/log/pods").unwrap().next().unwrap().unwrap().path().join("c");
    eventually("three rotations", async || (fs::read_dir(&directory).ok()?.count() >= 4).then_some(())).await;
    fs::write(signals.join("quiet"), "").unwrap();
    let mut text = Vec::new();
    while !text.ends_with(b"end\n") {
        let frame = tokio::time::timeout(TIMEOUT, log.frame()).await.unwrap().unwrap().unwrap();
        text.extend(frame.into_data().unwrap());
    }
    for (line, number) in String::from_utf8(text).unwrap().lines().filter(|line| *line != "end").zip(1..) {
        assert_eq!(line.parse(), Ok(number));
    }

    containerd.kill();
    fs::write(signals.join("exit"), "").unwrap();
    eventually("the exit", async || signals.join("exited").exists().then_some(())).await;
    *containerd = Containerd::start();
    kubelet.container_state("terminated").await;
    let metrics = kubelet.get(testkit::ADDRESS, Method::GET, "/metrics").await.unwrap().collect().await.unwrap();
    let counted = "terminated_containers_total{container_type=\"container\",exit_code=\"0\",reason=\"Completed\"} 1\n";
    assert!(String::from_utf8_lossy(&metrics.to_bytes()).contains(counted));
    fs::remove_file(manifest).unwrap();
    eventually("no pods", async || kubelet.document("/pods").await?.items("/items").is_empty().then_some(())).await;
    kubelet.stop().await;
}

async fn the_server_keeps_to_its_settings() {
    let kubelet = Kubelet::start("--enable-debugging-handlers=false --register-node=false --oom-score-adj=17");
    kubelet.stays_without_node().await;
    kubelet.api.merge("nodes", "test", json!({"spec": {"podCIDRs": ["10.244.7.0/24", "fd00:7::/64"]}}));
    let has_ranges = |text: &String| text.contains("10.244.7.0/24 fd00:7::/64");
    let generated = "/etc/cni/net.d/10-containerd-net.conflist";
    eventually("the pod ranges in the runtime", async || fs::read_to_string(generated).ok().filter(has_ranges)).await;
    eventually("the server", async || kubelet.document("/pods").await).await;
    for (method, path, code) in [
        (Method::GET, "/containerLogs/a/b/c", 405),
        (Method::POST, "/%65xec/a/b/c?command=id&output=1", 405),
        (Method::POST, "/run/a/b/c", 405),
        (Method::GET, "/logs/", 405),
        (Method::POST, "/checkpoint/a/b/c", 405),
        (Method::GET, "/configz", 404),
        (Method::GET, "/flagz", 404),
        (Method::GET, "/statusz", 404),
    ] {
        assert_eq!(kubelet.get(testkit::ADDRESS, method, path).await.unwrap().status(), code, "{path}");
    }
    assert_eq!(fs::read_to_string("/proc/self/oom_score_adj").unwrap(), "17\n");
    if std::net::TcpListener::bind("[::1]:0").is_ok() {
        TcpStream::connect("[::1]:10250").expect("the server listens on IPv6 too");
    }
    kubelet.stop().await;
}

/// An interrupted `runc create` leaves such a cgroup.
async fn the_cgroup_of_an_unknown_pod_is_emptied_and_removed() {
    let hierarchy = ["/sys/fs/cgroup/pids", "/sys/fs/cgroup"].map(Path::new).into_iter().find(|path| path.exists());
    let cgroup = hierarchy.unwrap().join("kubepods/besteffort/pod0badf00d-0000-4000-8000-000000000000");
    let mut stray = Command::new("sleep").arg("1000").spawn().unwrap();
    fs::create_dir_all(cgroup.join("sandbox")).unwrap();
    fs::write(cgroup.join("sandbox/cgroup.procs"), stray.id().to_string()).unwrap();
    let kubelet = Kubelet::start("");
    until("the cgroup's removal", async || !cgroup.exists()).await;
    assert!(!stray.wait().unwrap().success());
    kubelet.stop().await;
}

async fn the_pages_and_checkpoints_are_served() {
    let proxy = checkpoint::Proxy::start();
    let kubelet = Kubelet::start(&format!("--container-runtime-endpoint=unix://{}", checkpoint::PROXY));
    let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "idle"}, "spec": {
        "hostNetwork": true,
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "c", "image": "busybox:test", "command": ["sleep", "1000"]}],
    }});
    let manifest = Path::new(MANIFESTS).join("idle.json");
    fs::write(&manifest, pod.to_string()).unwrap();
    kubelet.container_state("running").await;
    pages::the_kubelet_describes_itself(&kubelet).await;
    checkpoint::a_container_is_checkpointed(&kubelet, &proxy).await;

    // A deletion does not cancel the creation of a sandbox. The other pod's end shows that the kubelet has seen it.
    proxy.holds_sandboxes.send_replace(true);
    let starting = Path::new(MANIFESTS).join("starting.json");
    fs::write(&starting, pod.to_string().replace("idle", "starting")).unwrap();
    until("the request for a sandbox", async || proxy.holds_sandboxes.receiver_count() == 1).await;
    fs::remove_file(starting).unwrap();
    fs::remove_file(manifest).unwrap();
    until("the other pod's end", async || !kubelet.text(Method::GET, "/pods").await.1.contains("idle-test")).await;
    assert_eq!(proxy.holds_sandboxes.receiver_count(), 1, "the request was cancelled");
    proxy.holds_sandboxes.send_replace(false);
    eventually("no pods", async || kubelet.document("/pods").await?.items("/items").is_empty().then_some(())).await;
    kubelet.stop().await;
}

async fn the_node_follows_its_address_and_stays_deleted() {
    let kubelet = Kubelet::start("");
    let is_at = async |address: &str| {
        eventually("a certificate for the address", async || kubelet.get(address, Method::GET, "/healthz").await).await;
        let node = kubelet.api.get("nodes", "test").unwrap();
        assert_eq!(node.text("/status/addresses/0/address").parse::<IpAddr>(), address.parse());
    };
    is_at(testkit::ADDRESS).await;
    let response = kubelet.get(testkit::ADDRESS, Method::DELETE, "/exec/a/b/c?output=1").await;
    assert_eq!(response.unwrap().status(), 405);
    let change = "ip addr flush dev eth0 && ip addr add 10.88.0.20/24 dev eth0 && ip route replace default dev eth0";
    assert!(Command::new("sh").args(["-c", change]).status().unwrap().success());
    is_at("10.88.0.20").await;

    kubelet.api.delete("nodes", "test");
    kubelet.stays_without_node().await;
    kubelet.stop().await;
}
