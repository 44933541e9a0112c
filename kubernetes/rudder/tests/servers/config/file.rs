//! A server and a worker that files describe wholly, with settings for every part, and image archives.

use api_client::{ClientConfig, Token, resource::PODS};
use http::{Method, Response};
use schema::ObjectExt as _;
use serde_json::json;
use testkit::{
    Lab, Machine, eventually, image,
    peers::{https, jwt},
    until,
    workloads::pod,
};

use super::{CONFIG, get, object_with};

const ISSUER: &str = "https://10.88.0.254:5443";

const SERVER: &str = "
port: 6443
node-label: [tier=control]
feature-gates: {ClusterTrustBundle: false}
apiserver-arg:
  audit-policy-file: /etc/rudder/audit.yaml
  audit-log-path: /var/log/audit.log
  enable-admission-plugins: [DenyServiceExternalIPs]
  oidc-issuer-url: https://10.88.0.254:5443
  oidc-ca-file: /etc/rudder/issuer.crt
  oidc-client-id: kubernetes
  oidc-signing-algs: ES256
  oidc-username-prefix: 'oidc:'
controller-manager-arg: [node-cidr-mask-size=25]
scheduler-arg: [config=/etc/rudder/scheduler.yaml]
store-arg: [quota-backend-bytes=123456789, 'listen-metrics-urls=http://127.0.0.1:2381']
kubelet-config: {maxPods: 33}
proxy-arg: ['metrics-bind-address=127.0.0.1:10300']
";

const WORKER: &str = "
server: https://10.88.0.1:6443
token-file: /etc/rudder/token
data-dir: /var/lib/worker
node-taint: ['dedicated=db:PreferNoSchedule']
kubelet-config: {imageMinimumGCAge: 1ns}
";

pub async fn files_describe_a_server_and_a_worker(lab: Lab) {
    let [server, worker] = lab.machines();
    server.write(CONFIG, SERVER);
    let key = jwt::Key::generate();
    let discovery = key.document(ISSUER).to_string();
    let issuer = https::start("10.88.0.254:5443", &["10.88.0.254"], move |_| Response::new(discovery.clone())).await;
    server.write("/etc/rudder/issuer.crt", issuer);
    server.write(
        "/etc/rudder/audit.yaml",
        "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata, verbs: [create]}]}",
    );
    let profiles = "profiles: [{schedulerName: default-scheduler}, {schedulerName: second}]";
    server.write(
        "/etc/rudder/scheduler.yaml",
        format!("apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n{profiles}"),
    );
    for (mistake, message) in [
        ("node-labels+: [rack=1]", r#"rack.yaml:2: unknown key "node-labels"; the nearest valid one is "node-label""#),
        ("apiserver-arg+: [event-ttl=soon]", "rack.yaml:2: apiserver-arg event-ttl: invalid argument"),
        ("controller-manager-arg: [node-cidr-mask-size=8]", "rack.yaml:2: controller-manager-arg node-cidr-mask-size"),
        ("mtu: 5", "rack.yaml:2: mtu: the MTU 5 is not between"),
    ] {
        server.write("/etc/rudder/config.yaml.d/rack.yaml", format!("# Rack 1\n{mistake}\n"));
        server.refused("rudder check-config", message);
        server.refused("rudder", message);
    }
    assert!(!server.path("/var/lib/rudder/store").exists());
    server.must("RUDDER_MTU=1400 rudder check-config");
    server.write("/etc/rudder/config.yaml.d/rack.yaml", "node-label+: [rack=1]\n");
    server.start("").await;

    let client = server.client();
    let node = get(&client, "/api/v1/nodes/m1").await.unwrap();
    assert_eq!((node.label("tier"), node.label("rack")), (Some("control"), Some("1")));
    assert_eq!((node.text("/status/capacity/pods"), node.text("/spec/podCIDR")), ("33", "10.244.0.0/25"));
    let user = async |audience: &str| {
        let claims = json!({"iss": ISSUER, "aud": audience, "sub": "someone", "exp": u32::MAX});
        let mut config = ClientConfig::from_kubeconfig(&server.path("/var/lib/rudder/admin.conf")).unwrap();
        config.token = Some(Token::Fixed(key.token(&json!({"alg": "ES256", "kid": "1"}), &claims)));
        (config.server, config.trust.identity) = (server.url(), None);
        config.connect().unwrap().ask(Method::GET, "/api/v1/nodes", None).await.unwrap_err()
    };
    let known = async || Some(user("kubernetes").await).filter(|error| error.code() == Some(403));
    let forbidden = eventually("the issuer's token is accepted", known).await;
    assert!(forbidden.to_string().contains("oidc:someone"), "{forbidden}");
    assert_eq!(user("another").await.code(), Some(401));
    let mut external = testkit::workloads::service("external");
    external["spec"]["externalIPs"] = json!(["10.88.0.200"]);
    let refused = client.create(&api_client::resource::SERVICES, &external).await.unwrap_err();
    assert_eq!(refused.code(), Some(403), "{refused}");
    until("the request is audited", async || server.run("grep -q external /var/log/audit.log").0).await;
    let metrics =
        server.must("busybox wget -qO- http://127.0.0.1:2381/metrics | grep ^etcd_server_quota_backend_bytes");
    assert_eq!(metrics.split(' ').nth(1).unwrap().parse(), Ok(123_456_789.0));
    server.must("busybox wget -qO- http://127.0.0.1:10300/metrics");

    worker.write(CONFIG, WORKER);
    worker.refused("rudder", "/etc/rudder/token");
    worker.write("/etc/rudder/token", server.join_arguments("").split_once("--token ").unwrap().1);
    put_archive(&worker, "first:1", "gzip", "first.tar.gz");
    worker.write("/var/lib/worker/images/broken.tar", "not an archive");
    worker.start("").await;
    let node = get(&client, "/api/v1/nodes/m2").await.unwrap();
    assert!(node.items("/spec/taints").iter().any(|taint| taint["key"] == "dedicated"), "{node}");

    let mut first = pod("first", "sleep 1000");
    first["spec"]["containers"][0]["image"] = "first:1".into();
    first["spec"]["schedulerName"] = "second".into();
    first["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "m2"});
    client.create(&PODS, &first).await.unwrap();
    object_with(&client, &PODS.path("default", "first"), |pod| pod.is_condition_true("Ready")).await;
    assert!(worker.log().lines().any(|line| line.contains("is not imported") && line.contains("broken.tar")));
    assert!(worker.log().contains("Importing the images in \"/var/lib/worker/images/first.tar.gz\" ("));

    // Each of these images has an ID of its own, and no pod uses them.
    // A version of `first` runs, so only its archive protects `first:kept`.
    worker.write("/run/kept.tar", distinct_archive("docker.io/library/first:kept"));
    worker.write("/run/unused.tar", distinct_archive("docker.io/library/first:0"));
    worker.write("/run/only.tar", distinct_archive("r.example/only:1"));
    worker.must("mv /run/kept.tar /var/lib/worker/images/; rudder image import /run/unused.tar /run/only.tar");
    let has = |name: &str| worker.must("ctr -n k8s.io images ls -q").contains(name);
    until("a new archive is imported", async || worker.log().contains("library/first:kept")).await;
    worker.must("rm /etc/rudder/token");
    // Under disk pressure the kubelet removes every image that it may.
    let pressure = "kubelet-config+: {evictionHard: {imagefs.available: 1Pi}}";
    worker.write("/etc/rudder/config.yaml.d/pressure.yaml", pressure);
    worker.restart().await;
    until("the unused image is cleaned up", async || !has("library/first:0")).await;
    object_with(&client, &PODS.path("default", "first"), |pod| pod.text("/status/phase") == "Failed").await;
    assert!(has("r.example/only:1"), "an import without a later version is removed: {}", worker.log());
    assert!(has("library/first:kept") && !worker.log().contains("library/first:kept"), "{}", worker.log());

    worker.stop().await;
    worker.write("/etc/rudder/config.yaml.d/pressure.yaml", "datadir: /var/lib/other");
    worker.refused("rudder reset --yes", "the nearest valid one is \"data-dir\"");
    worker.write("/etc/rudder/config.yaml.d/pressure.yaml", "registries: /nonexistent");
    worker.must("rudder reset --yes");
    assert_eq!(worker.must("ls /var/lib/worker"), "images");
}

fn put_archive(machine: &Machine, name: &str, compressor: &str, file: &str) {
    machine.write("/run/archive.tar", image::busybox_archive(&[name]).unwrap());
    machine.must(&format!(
        "mkdir -p /var/lib/worker/images; {compressor} -1 </run/archive.tar >/var/lib/worker/images/{file}"
    ));
}

/// An image whose only file has its name in it.
fn distinct_archive(name: &str) -> Vec<u8> {
    let archive = |files: &[(&str, &[u8])]| {
        let mut archive = tar::Builder::new(Vec::new());
        for (path, content) in files {
            let mut header = tar::Header::new_ustar();
            header.set_size(content.len() as u64);
            header.set_mode(0o644);
            archive.append_data(&mut header, path, *content).unwrap();
        }
        archive.into_inner().unwrap()
    };
    let layer = archive(&[("name", name.as_bytes())]);
    let architecture = if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" };
    let root = json!({"type": "layers", "diff_ids": [super::registries::digest(&layer)]});
    let config = json!({"architecture": architecture, "os": "linux", "rootfs": root}).to_string();
    let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]).to_string();
    archive(&[("config.json", config.as_bytes()), ("layer.tar", &layer), ("manifest.json", manifest.as_bytes())])
}
