//! `rudder dev`, as a user other than root on the case's own machine.

use std::{
    fs,
    io::{self, BufRead as _, BufReader},
    net::TcpListener,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use api_client::{Client, DeleteOptions, Resource, Selection, resource::*};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::Method;
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{ADMIN_CONF, eventually, until};

use crate::{PROGRAM, start_rudder};

const NOBODY: u32 = 65534;
const TEMPORARY: &str = "/run/dev/tmp";
/// A command that prints its kubeconfig and its process id, and ends with status 9 on SIGTERM.
const WAITER: &str = r#"trap 'exit 9' TERM; echo "$KUBECONFIG $$"; while sleep 0.1; do :; done"#;

fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The build directory may be closed to other users.
fn install() {
    shell(&format!("umask 022; mkdir -p {TEMPORARY}; chown {NOBODY} {TEMPORARY}; touch /run/dev/rudder"));
    shell(&format!("mount --bind '{PROGRAM}' /run/dev/rudder"));
}

fn rudder_dev(flags: &str) -> Command {
    let mut command = Command::new("/run/dev/rudder");
    command.arg("dev").args(flags.split_whitespace()).uid(NOBODY).gid(NOBODY).current_dir("/").stdin(Stdio::null());
    command.env("PATH", "/usr/bin:/bin").env("TMPDIR", TEMPORARY);
    // Any of these would fail a start that used it.
    command.env("RUDDER_CONFIG", "/missing").env("RUDDER_PORT", "none").env("RUDDER_DATA_DIR", "/proc/none");
    command
}

fn directories() -> usize {
    fs::read_dir(TEMPORARY).unwrap().count()
}

struct Dev {
    process: Child,
    kubeconfig: PathBuf,
    command_id: String,
    client: Client,
}

impl Dev {
    fn spawn(flags: &str) -> Child {
        rudder_dev(flags).args(["--", "sh", "-c", WAITER]).stdout(Stdio::piped()).spawn().unwrap()
    }

    fn ready(mut process: Child) -> Self {
        let line = BufReader::new(process.stdout.take().unwrap()).lines().next().expect("the command runs").unwrap();
        let (kubeconfig, command_id) = line.split_once(' ').unwrap();
        let client = Client::from_kubeconfig(Path::new(kubeconfig)).unwrap();
        Self { process, kubeconfig: kubeconfig.into(), command_id: command_id.to_owned(), client }
    }

    fn stop(mut self) {
        shell(&format!("kill -TERM {}", self.process.id()));
        assert_eq!(self.process.wait().unwrap().code(), Some(9));
        assert!(!self.kubeconfig.ancestors().nth(2).unwrap().exists());
    }
}

fn metadata(name: &str) -> Object {
    json!({"namespace": "default", "name": name})
}

/// A workload with an init container and a sidecar. `spec` has its further fields.
fn workload(name: &str, mut spec: Object) -> Object {
    let init = json!([{"name": "init", "image": "a"}, {"name": "sidecar", "image": "a", "restartPolicy": "Always"}]);
    let pod = json!({"initContainers": init, "containers": [{"name": "main", "image": "a"}]});
    spec["selector"] = json!({"matchLabels": {"app": name}});
    spec["template"] = json!({"metadata": {"labels": {"app": name}}, "spec": pod});
    json!({"metadata": metadata(name), "spec": spec})
}

async fn reaches(client: &Client, resource: &Resource, name: &str, field: &str, count: i64) {
    until(&format!("{name} has {field} {count}"), async || {
        client.get(resource, "default", name).await.unwrap().int(&format!("/status/{field}")) == Some(count)
    })
    .await;
}

async fn list(client: &Client, resource: &Resource, labels: &str) -> Vec<Object> {
    client.list(resource, &Selection::all().namespace("default").labels(labels)).await.unwrap().items
}

async fn assert_has_no_logs(client: &Client, labels: &str) {
    let path =
        format!("/api/v1/namespaces/default/pods/{}/log?container=main", list(client, &PODS, labels).await[0].name());
    let error = client.request_bytes(Method::GET, &path, None).await.unwrap_err().to_string();
    assert!(error.contains("are simulated"), "{error}");
}

fn assert_why_tries_no_connection(kubeconfig: &Path) {
    let output = Command::new(PROGRAM).args(["why", "--kubeconfig"]).arg(kubeconfig).output().unwrap();
    let answer = String::from_utf8(output.stdout).unwrap();
    let (_, not_tried) = answer.split_once("Not tried: ").expect(&answer);
    for what in ["kubelets (the nodes are simulated)", "the pod network (the API server's proxy refuses them)"] {
        assert!(not_tried.contains(what), "{answer}");
    }
    for wrong in [
        "PodNetwork",
        "NoEndpoints",
        "LoadBalancerPending",
        "IngressNotServed",
        "KubeletUnreachable",
        "connections from the API server",
    ] {
        assert!(!answer.contains(wrong), "{answer}");
    }
}

/// Whether the cluster of the kubeconfig `cluster` accepts the user of the kubeconfig `user`.
async fn accepts(cluster: &Path, user: &Path) -> bool {
    let read = |path: &Path| serde_json::from_str::<Object>(&fs::read_to_string(path).unwrap()).unwrap();
    let mut mixed = read(cluster);
    let path = Path::new("/run/dev/mixed.conf");
    mixed["users"][0]["user"] = read(user)["users"][0]["user"].clone();
    fs::write(path, mixed.to_string()).unwrap();
    Client::from_kubeconfig(path).unwrap().get(&NAMESPACES, "", "default").await.is_ok()
}

pub async fn workloads_complete_and_nothing_is_left_behind() {
    install();
    let [dev, mut killed] = ["--nodes 3", "--nodes 0"].map(Dev::spawn).map(Dev::ready);
    assert!(accepts(&dev.kubeconfig, &dev.kubeconfig).await && !accepts(&dev.kubeconfig, &killed.kubeconfig).await);
    // Other users see the names in TMPDIR, and must not learn the rest of the path from a cluster of their own.
    let hidden = |dev: &Dev| dev.kubeconfig.strip_prefix(TEMPORARY).unwrap().iter().skip(1).collect::<PathBuf>();
    assert_ne!(hidden(&dev), hidden(&killed));
    killed.process.kill().unwrap();
    killed.process.wait().unwrap();
    until("the killed cluster's directory and command are gone", async || {
        // This process inherits the command, and does not wait for it.
        let state = fs::read_to_string(format!("/proc/{}/stat", killed.command_id));
        directories() == 1 && state.ok().is_none_or(|state| state.contains(") Z "))
    })
    .await;

    let client = &dev.client;
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let claims = json!([{"metadata": {"name": "data"}, "spec": claim}]);
    let service = json!({"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": 80}]});
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let task = json!({"restartPolicy": "Never", "containers": [{"name": "main", "image": "a"}]});
    for (resource, object) in [
        (DEPLOYMENTS, workload("web", json!({"replicas": 4}))),
        (STATEFUL_SETS, workload("db", json!({"replicas": 2, "volumeClaimTemplates": claims}))),
        (DAEMON_SETS, workload("agent", json!({}))),
        (JOBS, json!({"metadata": metadata("task"), "spec": {"completions": 2, "template": {"spec": task}}})),
        (SERVICES, json!({"metadata": metadata("web"), "spec": service})),
        (INGRESSES, json!({"metadata": metadata("web"), "spec": {"defaultBackend": backend}})),
    ] {
        client.create(&resource, &object).await.unwrap();
    }
    reaches(client, &DEPLOYMENTS, "web", "availableReplicas", 4).await;
    reaches(client, &STATEFUL_SETS, "db", "readyReplicas", 2).await;
    reaches(client, &DAEMON_SETS, "agent", "numberReady", 3).await;
    reaches(client, &JOBS, "task", "succeeded", 2).await;
    until("the Service has four ready addresses", async || {
        let slices = list(client, &ENDPOINT_SLICES, "kubernetes.io/service-name=web").await;
        let ready =
            slices.iter().flat_map(|slice| slice.items("/endpoints")).filter(|one| one.flag("/conditions/ready"));
        ready.map(|one| one.text("/addresses/0")).collect::<std::collections::BTreeSet<_>>().len() == 4
    })
    .await;
    assert_has_no_logs(client, "app=web").await;
    assert_why_tries_no_connection(&dev.kubeconfig);
    let discovery = client.ask(Method::GET, "/.well-known/openid-configuration", None).await.unwrap();
    assert_eq!(discovery.text("/jwks_uri"), format!("{}/openid/v1/jwks", discovery.text("/issuer")));
    client.delete(&DEPLOYMENTS, "default", "web", &DeleteOptions::default()).await.unwrap();
    until("the Deployment's pods are gone", async || list(client, &PODS, "app=web").await.is_empty()).await;
    dev.stop();

    assert_eq!(rudder_dev("-- /missing").status().unwrap().code(), Some(127));
    let missing = rudder_dev("--from-backup /missing -- true").output().unwrap();
    assert_eq!(missing.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&missing.stderr).contains("--from-backup /missing"));
    assert_a_shell_gets_no_other_cluster();
    let script = r#"test "$HELM_KUBEAPISERVER$KUBERNETES_SERVICE_HOST$KUBECACHEDIR" = "${KUBECONFIG%/*}"/cache"#;
    let other = [("HELM_KUBEAPISERVER", "https://127.0.0.1:1"), ("KUBERNETES_SERVICE_HOST", "127.0.0.1")];
    assert!(rudder_dev("-- sh -c").arg(script).envs(other).status().unwrap().success());
    assert_eq!(directories(), 0);
}

/// Runs an interactive bash that has no kubectl, and whose startup file names another cluster.
fn assert_a_shell_gets_no_other_cluster() {
    shell("umask 022; mkdir /run/dev/home; echo 'export KUBECONFIG=/original' >/run/dev/home/.bashrc");
    let run = |flags: &str| {
        let output = rudder_dev(flags).env("HOME", "/run/dev/home").env("PATH", "/missing").output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let (status, message) = run("-- /bin/bash");
    assert!(status == Some(1) && message.contains("rudder dev -- bash --norc"), "{message}");
    let (status, message) = run("-- /bin/bash --norc");
    assert!(status == Some(0) && message.contains("-fLo ~/.local/bin/kubectl"), "{message}");
}

pub async fn twenty_run_side_by_side_and_remove_only_their_users_abandoned_directories() {
    install();
    shell(&format!(
        "cd {TEMPORARY}; mkdir rudder-dev-abandoned rudder-dev-new rudder-dev-roots other
        touch rudder-dev-abandoned/was-locked rudder-dev-roots/was-locked other/was-locked
        ln -s other rudder-dev-link; ln -s ../other rudder-dev-abandoned/link
        chown -hR {NOBODY} rudder-dev-abandoned rudder-dev-new rudder-dev-link other; chmod 1777 ."
    ));
    let left = || shell(&format!("cd {TEMPORARY}; export LC_ALL=C; echo * other/*"));
    assert!(rudder_dev("-- true").uid(0).gid(0).status().unwrap().success());
    assert_eq!(left(), "other rudder-dev-abandoned rudder-dev-link rudder-dev-new other/was-locked\n");

    let all = ["--nodes 1"; 20].map(Dev::spawn).map(Dev::ready);
    for dev in &all {
        // The name would be taken if two of them shared a store.
        dev.client.create(&CONFIG_MAPS, &json!({"metadata": metadata("own")})).await.unwrap();
        assert!(dev.kubeconfig.exists());
    }
    for dev in all {
        dev.stop();
    }
    assert_eq!(left(), "other rudder-dev-link rudder-dev-new other/was-locked\n");
}

/// The port of the webhooks that the original cluster has.
const WEBHOOK_PORT: u16 = 9443;

/// Creates an admission webhook, a conversion webhook and an aggregated API.
async fn create_extensions(client: &Client) {
    let address = json!({"url": format!("https://127.0.0.1:{WEBHOOK_PORT}/")});
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let webhook = json!({
        "name": "guard.example.org", "clientConfig": address, "rules": [rule], "sideEffects": "None",
        "objectSelector": {"matchLabels": {"guarded": "yes"}}, "admissionReviewVersions": ["v1"],
    });
    let configuration = json!({"metadata": {"name": "guard"}, "webhooks": [webhook]});
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    client.ask(Method::POST, path, Some(&configuration)).await.unwrap();

    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema});
    let conversion = json!({"clientConfig": address, "conversionReviewVersions": ["v1"]});
    let spec = json!({
        "group": "example.org", "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [version("v1"), version("v1alpha1")], "conversion": {"strategy": "Webhook", "webhook": conversion},
    });
    let definition = json!({"metadata": {"name": "widgets.example.org"}, "spec": spec});
    client.create(&CUSTOM_RESOURCE_DEFINITIONS, &definition).await.unwrap();

    let spec = json!({
        "group": "extra.example.org", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 100,
        "service": metadata("extra"), "insecureSkipTLSVerify": true,
    });
    client.create(&API_SERVICES, &json!({"metadata": {"name": "v1.extra.example.org"}, "spec": spec})).await.unwrap();
}

async fn token(client: &Client) -> String {
    eventually("the Secret has a token", async || {
        let secret = client.get(&SECRETS, "default", "token").await.unwrap();
        let token = String::from_utf8(BASE64_STANDARD.decode(secret.text("/data/token")).unwrap()).unwrap();
        (!token.is_empty()).then_some(token)
    })
    .await
}

async fn accepts_token(client: &Client, token: &str) -> bool {
    client.create(&TOKEN_REVIEWS, &json!({"spec": {"token": token}})).await.unwrap().flag("/status/authenticated")
}

pub async fn a_copy_from_a_backup_is_cut_off_from_the_original() {
    install();
    let original = start_rudder();
    let client = original.client();
    create_extensions(&client).await;
    client.create(&SERVICE_ACCOUNTS, &json!({"metadata": metadata("robot")})).await.unwrap();
    let mut secret = json!({"metadata": metadata("token"), "type": "kubernetes.io/service-account-token"});
    secret["metadata"]["annotations"] = json!({"kubernetes.io/service-account.name": "robot"});
    client.create(&SECRETS, &secret).await.unwrap();
    let original_token = token(&client).await;
    let before = client.create(&SECRETS, &json!({"metadata": metadata("before"), "data": {"key": "dmFsdWU="}})).await;
    let after = client.create(&CONFIG_MAPS, &json!({"metadata": metadata("after")})).await;
    let [before, after] = [before, after].map(|object| object.unwrap().resource_version().parse::<i64>().unwrap());
    until("the backups cover the last write", async || {
        let list = String::from_utf8(Command::new(PROGRAM).args(["backup", "list"]).output().unwrap().stdout).unwrap();
        let mut ends = list.lines().filter_map(|line| line.strip_prefix("  covers revisions ")?.split(' ').nth(2));
        ends.any(|end| end.parse::<i64>().unwrap() >= after)
    })
    .await;
    original.stop();
    // The user can read the backups, but not write to them.
    shell("cp -r /var/lib/rudder/backups /run/dev/backups; chmod -R a+rX,go-w /run/dev/backups");
    // The original's webhooks and its kubelet.
    let listeners = [WEBHOOK_PORT, 10250].map(|port| TcpListener::bind(("0.0.0.0", port)).unwrap());

    let dev = Dev::ready(Dev::spawn(&format!("--from-backup /run/dev/backups --to {before}")));
    let copy = &dev.client;
    assert_eq!(copy.get(&SECRETS, "default", "before").await.unwrap().text("/data/key"), "dmFsdWU=");
    let anonymous = copy.anonymous().unwrap().request_bytes(Method::GET, "/version", None).await;
    assert_eq!(anonymous.unwrap_err().code(), Some(401));
    assert!(copy.get(&CONFIG_MAPS, "default", "after").await.unwrap_err().is_not_found());
    assert!(copy.get(&API_SERVICES, "", "v1.extra.example.org").await.unwrap_err().is_not_found());
    let guarded = json!({"metadata": {"namespace": "default", "name": "guarded", "labels": {"guarded": "yes"}}});
    copy.create(&CONFIG_MAPS, &guarded).await.unwrap();
    let widget = json!({"apiVersion": "example.org/v1", "kind": "Widget", "metadata": {"name": "a"}});
    until("the custom resource is served", async || {
        copy.ask(Method::POST, "/apis/example.org/v1/widgets", Some(&widget)).await.is_ok()
    })
    .await;
    let error = copy.ask(Method::GET, "/apis/example.org/v1alpha1/widgets/a", None).await.unwrap_err().to_string();
    assert!(error.contains("conversion webhook"), "{error}");
    copy.create(&DEPLOYMENTS, &workload("web", json!({"replicas": 2}))).await.unwrap();
    reaches(copy, &DEPLOYMENTS, "web", "availableReplicas", 2).await;
    assert_has_no_logs(copy, "app=web").await;
    for listener in listeners {
        listener.set_nonblocking(true).unwrap();
        assert_eq!(listener.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    let original = start_rudder();
    let client = original.client();
    let admin = Path::new(ADMIN_CONF);
    let copy_token = token(copy).await;
    assert!(accepts_token(copy, &copy_token).await && accepts_token(&client, &original_token).await);
    assert!(!accepts_token(copy, &original_token).await && !accepts_token(&client, &copy_token).await);
    assert!(!accepts(&dev.kubeconfig, admin).await && !accepts(admin, &dev.kubeconfig).await);
    original.stop();
    dev.stop();

    // The cure that the error names.
    shell("rm /run/dev/backups/*/keys-*.json");
    let refused = rudder_dev("--from-backup /run/dev/backups -- true").output().unwrap();
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("--skip-encrypted"));
    let dev = Dev::ready(Dev::spawn("--from-backup /run/dev/backups --skip-encrypted"));
    dev.client.get(&CONFIG_MAPS, "default", "after").await.unwrap();
    assert!(list(&dev.client, &SECRETS, "").await.is_empty());
    dev.stop();
    assert_eq!(directories(), 0);
}
