//! Pods from an API server, on a kubelet with a real containerd and pod network.

mod devices;
mod pods_api;
mod registry;
mod resources;
pub mod shutdown;
mod verification;

use std::{fs, net::Ipv4Addr, path::Path, process::Command, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use kubelet::Options;
use schema::{Object, ObjectExt};
use serde_json::json;
use testkit::until;
use testkit_api::Api;
use tokio_util::sync::CancellationToken;

const TIMEOUT: Duration = Duration::from_secs(180);
const ROOT: &str = "/run/pods";
const FIRST: &str = "/status/containerStatuses/0";

/// containerd reads it when it starts.
pub fn configure_network() {
    let ipam = json!({"type": "host-local", "ranges": [[{"subnet": "10.244.0.0/24"}]]});
    let network = json!({"cniVersion": "0.4.0", "name": "test", "plugins": [{"type": "bridge", "ipam": ipam}]});
    fs::create_dir_all("/etc/cni/net.d").unwrap();
    fs::write("/etc/cni/net.d/test.conflist", network.to_string()).unwrap();
}

pub async fn run() {
    let api = Api::start();
    let root = Path::new(ROOT);
    let stop = CancellationToken::new();
    let (arrive, arrivals) = tokio::sync::mpsc::unbounded_channel();
    let gate = kubelet::NetworkGate::new(move |pod, addresses| {
        let (open, opened) = tokio::sync::oneshot::channel();
        if pod.metadata.name == "gated" {
            let _ = arrive.send((addresses.to_vec(), open));
        }
        async { drop(opened.await) }
    });
    let options = Options {
        document: with_credential_provider(root).document,
        network_gate: Some(gate),
        node_name: "test".into(),
        node_ips: vec![testkit::ADDRESS.parse().unwrap()],
        root_dir: root.join("kubelet"),
        pod_logs_dir: root.join("logs"),
        container_logs_dir: root.join("containers"),
        port: 0,
        healthz_port: 0,
        ..Options::default()
    };
    let running =
        tokio::spawn(kubelet::run(api.client(), options.clone(), kubelet::Embedding::default(), stop.clone()));
    tokio::join!(
        a_dead_sandbox_gives_back_its_address(&api),
        a_private_image_needs_credentials(&api),
        a_pod_follows_a_new_node_label(&api),
        an_evicted_pod_fails_last_and_leaves_nothing(&api),
        an_eviction_shortens_a_running_grace_period(&api),
        readiness_is_reported_during_a_hook(&api),
        a_probe_waits_for_the_start_of_later_containers(&api),
        a_log_is_rotated_during_a_hook(&api),
        readiness_follows_the_condition_of_a_gate(&api),
        a_rule_restarts_all_containers_with_a_new_env_file(&api),
        what_the_node_lacks_is_refused(&api),
        a_group_needs_no_user(&api),
        resources::a_pod_is_resized_as_a_whole(&api),
        resources::a_critical_pod_evicts_another(&api),
    );
    pods_api::an_agent_follows_a_pod_to_its_end(&api).await;
    a_pull_outlasts_its_pod(&api).await;
    // Afterwards, because another case counts the addresses in use.
    a_container_waits_at_the_network_gate(&api, arrivals).await;
    resources::a_resize_is_deferred(&api).await;
    stop.cancel();
    running.await.unwrap().unwrap();
    a_pod_comes_back_after_a_power_cut(&api, options.clone()).await;
    verification::only_allowlisted_images_are_open(api.get("secrets", "login").unwrap(), options.clone()).await;
    devices::run(options.clone()).await;
    shutdown::running_and_waiting_pods_are_ended(options.clone()).await;
    resources::a_pod_is_evicted_for_allocatable_memory(options).await;
}

/// A plugin that has the registry's password for the repository `provided`, and fails for all others.
fn with_credential_provider(root: &Path) -> Options {
    let version = "credentialprovider.kubelet.k8s.io/v1";
    let script = r#"image=$(sed 's/.*"image":"\([^"]*\)".*/\1/')
        case $image in */provided) echo "$RESPONSE" | sed "s|IMAGE|$image|" ;; *) exit 1 ;; esac"#;
    let response = json!({
        "kind": "CredentialProviderResponse", "apiVersion": version, "cacheKeyType": "Image",
        "auth": {"IMAGE": {"username": "me", "password": "secret"}},
    });
    let provider = json!({
        "name": "sh", "apiVersion": version, "defaultCacheDuration": "1m", "args": ["-c", script],
        "matchImages": [registry::ADDRESS], "env": [{"name": "RESPONSE", "value": response.to_string()}],
    });
    let config =
        json!({"kind": "CredentialProviderConfig", "apiVersion": "kubelet.config.k8s.io/v1", "providers": [provider]});
    let path = root.join("providers.json");
    fs::create_dir_all(root).unwrap();
    fs::write(&path, config.to_string()).unwrap();
    let flags = [
        format!("--image-credential-provider-config={}", path.display()),
        "--image-credential-provider-bin-dir=/bin".into(),
    ];
    Options::from_flags(&flags::Flags::read(&kubelet::FLAGS, flags).unwrap()).unwrap()
}

fn uid(name: &str) -> String {
    format!("uid-{name}")
}

/// Containers get the test image and a long sleep, and the pod the node's network, unless `spec` says otherwise.
fn create(api: &Api, name: &str, mut spec: Object) {
    let default = |object: &mut Object, key: &str, value: Object| {
        object.as_object_mut().unwrap().entry(key).or_insert(value);
    };
    default(&mut spec, "containers", json!([{"name": "c"}]));
    default(&mut spec, "hostNetwork", true.into());
    default(&mut spec, "terminationGracePeriodSeconds", 1.into());
    for list in ["containers", "initContainers"] {
        for container in spec.get_mut(list).and_then(Object::as_array_mut).into_iter().flatten() {
            default(container, "image", "busybox:test".into());
            default(container, "command", json!(["sleep", "1000"]));
        }
    }
    default(&mut spec, "nodeName", "test".into());
    api.put("pods", json!({"metadata": {"name": name, "uid": uid(name)}, "spec": spec}));
}

async fn pod(api: &Api, name: &str, wanted: impl Fn(&Object) -> bool) -> Object {
    let current = || api.get("pods", name).unwrap();
    let status = std::fmt::from_fn(|f| write!(f, "{name} is {:#}", current()["status"]));
    testkit::eventually(status, async || Some(current()).filter(&wanted)).await
}

/// `Running`, the reason why the pod was rejected, or the reason and message of its first container's failure to start.
async fn outcome(api: &Api, name: &str) -> String {
    let waiting = |pod: &Object, field: &str| pod.text(&format!("{FIRST}/state/waiting/{field}")).to_owned();
    let failed = |pod: &Object| !matches!(waiting(pod, "reason").as_str(), "" | "ContainerCreating");
    let pod = pod(api, name, |pod| matches!(pod.text("/status/phase"), "Running" | "Failed") || failed(pod)).await;
    match pod.text("/status/phase") {
        "Running" => "Running".into(),
        "Failed" => pod.text("/status/reason").into(),
        _ => format!("{}: {}", waiting(&pod, "reason"), waiting(&pod, "message")),
    }
}

fn ctr(arguments: &[&str]) -> String {
    let output = Command::new("ctr").args(["-n", "k8s.io"]).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Ids of the pod's objects of the kind `sandbox` or `container`.
fn in_runtime(name: &str, kind: &str) -> Vec<String> {
    let filter = format!("labels.\"io.kubernetes.pod.name\"=={name},labels.\"io.cri-containerd.kind\"=={kind}");
    ctr(&["containers", "ls", "-q", &filter]).lines().map(str::to_owned).collect()
}

const LEASES: &str = "/var/lib/cni/networks/test";

/// Waits for the pod with its own network, and checks that its address is the only one leased. Returns the lease's path
/// and the sandbox's id.
async fn only_lease(api: &Api, restarts: i64) -> (String, String) {
    let count = format!("{FIRST}/restartCount");
    let pod = pod(api, "networked", |pod| pod.int(&count) == Some(restarts) && pod.is_condition_true("Ready")).await;
    let files = fs::read_dir(LEASES).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    let gated = api.get("pods", "gated").unwrap_or_default();
    let is_held = |name: &String| name.parse::<Ipv4Addr>().is_ok() && name != gated.text("/status/podIP");
    let held: Vec<String> = files.filter(is_held).collect();
    assert_eq!(held, [pod.text("/status/podIP")]);
    let lease = format!("{LEASES}/{}", held[0]);
    let sandbox = fs::read_to_string(&lease).unwrap().lines().next().unwrap().to_owned();
    (lease, sandbox)
}

async fn a_pod_comes_back_after_a_power_cut(api: &Api, options: Options) {
    let (lease, sandbox) = only_lease(api, 2).await;
    ctr(&["tasks", "kill", "-s", "KILL", &sandbox]);
    // What the CNI plugins wrote shortly before never reached the disk.
    fs::write(lease, "").unwrap();
    for result in fs::read_dir("/var/lib/cni/results").unwrap() {
        fs::write(result.unwrap().path(), "").unwrap();
    }
    let stop = CancellationToken::new();
    let running = tokio::spawn(kubelet::run(api.client(), options, kubelet::Embedding::default(), stop.clone()));
    only_lease(api, 3).await;
    resources::the_resize_is_still_deferred(api).await;
    stop.cancel();
    running.await.unwrap().unwrap();
}

async fn a_probe_waits_for_the_start_of_later_containers(api: &Api) {
    let mounts = json!([{"name": "shared", "mountPath": "/shared"}]);
    let check = json!({"command": ["cat", "/shared/up"]});
    let probe = json!({"exec": check, "periodSeconds": 1, "timeoutSeconds": 100, "failureThreshold": 1});
    // The hook stands for a slow pull, and outlasts several periods of the probes.
    let hook = json!({"postStart": {"exec": {"command": ["sh", "-c", "sleep 5; echo >/shared/up"]}}});
    let containers = json!([
        {"name": "liveness", "volumeMounts": mounts, "livenessProbe": probe},
        {"name": "startup", "volumeMounts": mounts, "startupProbe": probe},
        {"name": "slow", "volumeMounts": mounts, "lifecycle": hook},
    ]);
    create(api, "dependent", json!({"containers": containers, "volumes": [{"name": "shared", "emptyDir": {}}]}));
    pod(api, "dependent", |pod| pod.is_condition_true("Ready")).await;
    assert!(!api.has_event("dependent", "Unhealthy"), "{:?}", api.events("dependent"));
    api.delete("pods", "dependent");

    // A container that cannot start does not hold the probes back.
    let containers = json!([
        {"name": "liveness", "livenessProbe": probe},
        {"name": "absent", "image": "absent:test", "imagePullPolicy": "Never"},
    ]);
    create(api, "incomplete", json!({"containers": containers}));
    until("the probe fails", async || api.has_event("incomplete", "Unhealthy")).await;
    api.delete("pods", "incomplete");
}

async fn a_dead_sandbox_gives_back_its_address(api: &Api) {
    create(api, "networked", json!({"hostNetwork": false}));
    for restarts in 0..2 {
        ctr(&["tasks", "kill", "-s", "KILL", &only_lease(api, restarts).await.1]);
    }
    only_lease(api, 2).await;
    // The sandbox before the current one holds the container that `logs --previous` shows.
    until("old sandboxes are removed", async || in_runtime("networked", "sandbox").len() == 2).await;
    assert_eq!(in_runtime("networked", "container").len(), 2);
}

async fn a_private_image_needs_credentials(api: &Api) {
    let server = registry::start().await;
    let config = |key: &str| json!({"auths": {key: {"auth": registry::AUTH}}}).to_string();
    api.change("secrets", "login", |secret| {
        let data = json!({".dockerconfigjson": BASE64_STANDARD.encode(config(&server))});
        *secret = json!({"metadata": {"namespace": "default", "uid": "login"}, "data": data});
    });
    let start = async |name: &str, repository: &str, policy: &str, secrets: Object| {
        let container = json!({"name": "c", "image": format!("{server}/{repository}:1"), "imagePullPolicy": policy});
        create(api, name, json!({"containers": [container], "imagePullSecrets": secrets}));
        outcome(api, name).await
    };
    assert_eq!(start("owner", "app", "IfNotPresent", json!([{"name": "absent"}, {"name": "login"}])).await, "Running");
    assert_eq!(start("sibling", "app", "Never", json!([{"name": "login"}])).await, "Running");
    let stranger = start("stranger", "app", "IfNotPresent", json!([{"name": "absent"}])).await;
    assert!(stranger.contains("ErrImagePull"), "{stranger}");
    until("the missing secret is reported", async || api.has_event("stranger", "FailedToRetrieveImagePullSecret"))
        .await;
    assert!(!api.has_event("owner", "FailedToRetrieveImagePullSecret"));

    fs::write(Path::new(ROOT).join("kubelet/config.json"), config(&format!("{server}/base"))).unwrap();
    assert_eq!(start("of-node", "base", "IfNotPresent", json!([])).await, "Running");
    assert_eq!(start("of-plugin", "provided", "IfNotPresent", json!([])).await, "Running");
}

/// Uses the registry and the secret of `a_private_image_needs_credentials`.
async fn a_pull_outlasts_its_pod(api: &Api) {
    let image = format!("{}/slow:1", registry::ADDRESS);
    let spec = |policy: &str| {
        let container = json!({"name": "c", "image": image, "imagePullPolicy": policy});
        json!({"containers": [container], "imagePullSecrets": [{"name": "login"}]})
    };
    registry::STALLS.send_replace(true);
    create(api, "impatient", spec("IfNotPresent"));
    until("the pull begins", async || registry::STALLS.receiver_count() > 0).await;
    api.delete("pods", "impatient");
    until("the pod is removed", async || in_runtime("impatient", "sandbox").is_empty()).await;
    assert!(registry::STALLS.receiver_count() > 0, "the pull was cancelled");
    registry::STALLS.send_replace(false);
    until("the image arrives", async || ctr(&["images", "ls", "-q"]).contains(&image)).await;
    create(api, "successor", spec("Never"));
    pod(api, "successor", |pod| pod["status"]["phase"] == "Running").await;
}

async fn a_pod_follows_a_new_node_label(api: &Api) {
    until("the node registers", async || api.get("nodes", "test").is_some()).await;
    api.change("nodes", "test", |node| node["metadata"]["labels"]["disk"] = "ssd".into());
    create(api, "selective", json!({"nodeSelector": {"disk": "ssd"}}));
    create(api, "misplaced", json!({"nodeSelector": {"disk": "hdd"}}));
    assert_eq!([outcome(api, "selective").await, outcome(api, "misplaced").await], ["Running", "NodeAffinity"]);
}

async fn an_evicted_pod_fails_last_and_leaves_nothing(api: &Api) {
    let command = json!(["sh", "-c", "cat /bin/busybox >/big; sleep 1000"]);
    let resources = json!({"limits": {"ephemeral-storage": "100Ki"}});
    create(api, "writer", json!({"containers": [{"name": "c", "command": command, "resources": resources}]}));
    let failed = pod(api, "writer", |pod| pod["status"]["phase"] == "Failed").await;
    let exit_code = |pod: &Object| pod.int(&format!("{FIRST}/state/terminated/exitCode"));
    assert_eq!((failed.text("/status/reason"), exit_code(&failed)), ("Evicted", Some(137)));
    until("the evicted pod's sandbox is removed", async || in_runtime("writer", "sandbox").is_empty()).await;
    assert!(in_runtime("writer", "container").is_empty());
    assert!(!Path::new(ROOT).join(format!("logs/default_writer_{}", uid("writer"))).exists());
    assert_eq!(exit_code(&api.get("pods", "writer").unwrap()), Some(137));
}

/// The container goes over its limit only after it has been told to stop.
async fn an_eviction_shortens_a_running_grace_period(api: &Api) {
    let lifecycle = json!({"preStop": {"exec": {"command": ["sh", "-c", "cat /bin/busybox >/big"]}}});
    let container =
        json!({"name": "c", "lifecycle": lifecycle, "resources": {"limits": {"ephemeral-storage": "100Ki"}}});
    create(api, "overdue", json!({"containers": [container], "terminationGracePeriodSeconds": i64::MAX}));
    assert_eq!(outcome(api, "overdue").await, "Running");
    api.change("pods", "overdue", |pod| pod["spec"]["activeDeadlineSeconds"] = 1.into());
    let failed = pod(api, "overdue", |pod| pod["status"]["phase"] == "Failed").await;
    assert_eq!(failed.text("/status/reason"), "DeadlineExceeded");
    until("the eviction is recorded", async || api.has_event("overdue", "Evicted")).await;
}

async fn readiness_is_reported_during_a_hook(api: &Api) {
    let directory = Path::new(ROOT).join("health");
    fs::create_dir_all(&directory).unwrap();
    let probe = json!({"exec": {"command": ["cat", "/v/ok"]}, "periodSeconds": 1, "timeoutSeconds": 60});
    let probed = json!({"name": "a", "readinessProbe": probe, "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let hooked = json!({"name": "b", "lifecycle": {"postStart": {"sleep": {"seconds": 1000}}}});
    let volumes = json!([{"name": "v", "hostPath": {"path": directory}}]);
    create(api, "hooked", json!({"containers": [probed, hooked], "volumes": volumes}));
    until("the hook's container is created", async || in_runtime("hooked", "container").len() == 2).await;
    fs::write(directory.join("ok"), "").unwrap();
    pod(api, "hooked", |pod| pod.flag(&format!("{FIRST}/ready"))).await;
    fs::remove_file(directory.join("ok")).unwrap();
    let pod = pod(api, "hooked", |pod| !pod.flag(&format!("{FIRST}/ready"))).await;
    assert_eq!(pod.text("/status/containerStatuses/1/state/waiting/reason"), "ContainerCreating");
}

async fn a_log_is_rotated_during_a_hook(api: &Api) {
    let command = json!(["sh", "-c", "head -c 11000000 /dev/zero; sleep 1000"]);
    let lifecycle = json!({"postStart": {"sleep": {"seconds": 1000}}});
    create(api, "loud", json!({"containers": [{"name": "c", "command": command, "lifecycle": lifecycle}]}));
    let directory = Path::new(ROOT).join(format!("logs/default_loud_{}/c", uid("loud")));
    until("the log is rotated", async || fs::read_dir(&directory).is_ok_and(|files| files.count() > 1)).await;
}

/// Only the pod's status changes here, as when the kubelet's own update comes back.
async fn readiness_follows_the_condition_of_a_gate(api: &Api) {
    let is_true = |pod: &Object, type_: &str| {
        pod.items("/status/conditions").iter().any(|one| one["type"] == type_ && one["status"] == "True")
    };
    create(api, "balanced", json!({"readinessGates": [{"conditionType": "example.com/registered"}]}));
    pod(api, "balanced", |pod| is_true(pod, "ContainersReady") && !is_true(pod, "Ready")).await;
    let mut times = Vec::new();
    for (status, is_ready) in [("True", true), ("False", false), ("True", true), ("False", false)] {
        let began = tokio::time::Instant::now();
        api.change("pods", "balanced", |pod| {
            let conditions = pod["status"]["conditions"].as_array_mut().unwrap();
            conditions.retain(|one| one["type"] != "example.com/registered");
            conditions.push(json!({"type": "example.com/registered", "status": status}));
        });
        pod(api, "balanced", |pod| is_true(pod, "Ready") == is_ready).await;
        times.push(began.elapsed());
    }
    // If only the periodic relist found the changes, each after the first would take its period of 30 s.
    assert!(times[1..].iter().any(|time| *time < Duration::from_secs(20)), "{times:?}");
}

async fn a_rule_restarts_all_containers_with_a_new_env_file(api: &Api) {
    let write = "if [ -e /v/env ]; then code=0; else code=42; fi; echo \"CODE='$code'\" >/v/env";
    let init = json!({"name": "i", "command": ["sh", "-c", write], "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let exiting = json!({
        "name": "c",
        "command": ["sh", "-c", "exit ${CODE:-1}"],
        "env": [{"name": "CODE", "valueFrom": {"fileKeyRef": {"volumeName": "v", "path": "env", "key": "CODE"}}}],
        "restartPolicy": "Never",
        "restartPolicyRules": [{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}],
    });
    let volumes = json!([{"name": "v", "emptyDir": {}}]);
    let spec = json!({"restartPolicy": "Never", "initContainers": [init], "containers": [exiting], "volumes": volumes});
    create(api, "again", spec);
    let pod = pod(api, "again", |pod| matches!(pod.text("/status/phase"), "Succeeded" | "Failed")).await;
    let restarts =
        ["containerStatuses", "initContainerStatuses"].map(|list| pod.int(&format!("/status/{list}/0/restartCount")));
    assert_eq!((pod.text("/status/phase"), restarts), ("Succeeded", [Some(1), Some(1)]));
    assert_eq!(in_runtime("again", "sandbox").len(), 1);
}

async fn a_group_needs_no_user(api: &Api) {
    let container = json!({"name": "c", "command": ["sh", "-c", "test $(id -u):$(id -g) = 0:1000"]});
    let spec = json!({"restartPolicy": "Never", "securityContext": {"runAsGroup": 1000}, "containers": [container]});
    create(api, "grouped", spec);
    pod(api, "grouped", |pod| pod["status"]["phase"] == "Succeeded").await;
}

async fn what_the_node_lacks_is_refused(api: &Api) {
    // containerd has these since 2.0.
    let version = ctr(&["version"]);
    let old = version
        .lines()
        .filter_map(|line| line.trim().strip_prefix("Version:"))
        .any(|number| number.trim().trim_start_matches('v').starts_with("1."));
    create(api, "strict", json!({"securityContext": {"supplementalGroupsPolicy": "Strict"}}));
    assert_eq!(outcome(api, "strict").await, if old { "SupplementalGroupsPolicyNotSupported" } else { "Running" });
    let mount = json!({"name": "v", "mountPath": "/v", "readOnly": true, "recursiveReadOnly": "Enabled"});
    let containers = json!([{"name": "c", "volumeMounts": [mount]}]);
    create(api, "recursive", json!({"containers": containers, "volumes": [{"name": "v", "emptyDir": {}}]}));
    let recursive = outcome(api, "recursive").await;
    assert!(recursive.contains(if old { "recursive read-only mode" } else { "Running" }), "{recursive}");
}

async fn a_container_waits_at_the_network_gate(
    api: &Api,
    mut arrivals: tokio::sync::mpsc::UnboundedReceiver<(Vec<String>, tokio::sync::oneshot::Sender<()>)>,
) {
    create(api, "gated", json!({"hostNetwork": false}));
    let (addresses, open) = tokio::time::timeout(TIMEOUT, arrivals.recv()).await.unwrap().unwrap();
    assert_eq!(in_runtime("gated", "container"), [""; 0]);
    drop((open, arrivals));
    let running = pod(api, "gated", |pod| pod["status"]["phase"] == "Running").await;
    assert_eq!(addresses, [running.text("/status/podIP")]);
}
