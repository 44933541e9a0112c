//! `rudder controller-manager` with kubeadm's flags and user, against `rudder apiserver` with RBAC.

use std::{env, fs, process::Command, time::Duration};

use api_client::{
    Client, Patch, Resource, Selection, Token, Trust,
    resource::{DEPLOYMENTS, LEASES, NODES, PODS, SECRETS, SERVICE_ACCOUNTS},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::Method;
use launch::Process;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use schema::ObjectExt as _;
use serde_json::{Value, json};
use testkit::{etcd, until};

const SERVER: &str = "https://127.0.0.1:6443";
const KUBEADM: &str = "--allocate-node-cidrs=true --authentication-kubeconfig=manager.conf \
    --authorization-kubeconfig=manager.conf --bind-address=127.0.0.1 --client-ca-file=ca.crt \
    --cluster-cidr=10.244.0.0/16 --cluster-name=kubernetes --cluster-signing-cert-file=ca.crt \
    --cluster-signing-key-file=ca.key --controllers=*,bootstrapsigner,tokencleaner --kubeconfig=manager.conf \
    --leader-elect=true --requestheader-client-ca-file=ca.crt --root-ca-file=ca.crt \
    --service-account-private-key-file=sa.key --service-cluster-ip-range=10.96.0.0/24 \
    --use-service-account-credentials=true";
/// The Secrets that are stored before the encryption key changes.
const OLD_SECRETS: [&str; 3] = ["first", "second", "third"];

pub async fn the_controller_manager_runs_with_kubeadms_flags() {
    env::set_current_dir("/run").expect("the path exists");
    write_credentials();
    bad_flags_are_refused_by_name().await;
    let _store = etcd::start();
    let (server, admin) = start_api_server(&["old"]).await;
    for name in OLD_SECRETS {
        let secret = json!({"metadata": {"name": name, "namespace": "kube-system"}, "stringData": {"name": name}});
        admin.create(&SECRETS, &secret).await.expect("a Secret");
    }
    stop(server);
    let (server, admin) = start_api_server(&["new", "old"]).await;
    let mut manager = manager(
        "--node-cidr-mask-size=26 --node-monitor-grace-period=1s --node-startup-grace-period=1s \
         --terminated-pod-gc-threshold=1 --leader-elect-lease-duration=90s \
         --leader-elect-renew-deadline=60s --leader-elect-resource-lock=leases \
         --node-eviction-rate=0.5 --horizontal-pod-autoscaler-downscale-stabilization=1m \
         --concurrent_rc_syncs=9 --feature-gates=RotateKubeletServerCertificate=true",
    );
    tokio::select! {
        () = controllers_work(&admin) => {}
        () = manager.ended() => panic!("{}", manager.log_tail()),
    }
    tokio::select! {
        () = migrate_secrets(&admin) => {}
        () = manager.ended() => panic!("{}", manager.log_tail()),
    }
    manager.wait_for_log("--concurrent-rc-syncs has no effect");
    let lease = async || admin.get(&LEASES, "kube-system", "kube-controller-manager").await.expect("a lease");
    assert_eq!(lease().await["spec"]["leaseDurationSeconds"], 90);
    manager.signal(libc::SIGTERM).expect("it runs");
    assert!(manager.wait().expect("the child exits").success(), "{}", manager.log_tail());
    assert_eq!(lease().await.text("/spec/holderIdentity"), "");

    stop(server);
    let (_server, admin) = start_api_server(&["new"]).await;
    for name in OLD_SECRETS {
        let secret = admin.get(&SECRETS, "kube-system", name).await.expect("the old key is not needed");
        assert_eq!(secret.text("/data/name"), BASE64_STANDARD.encode(name));
    }
}

async fn migrate_secrets(admin: &Client) {
    let path = "/apis/storagemigration.k8s.io/v1/storageversionmigrations";
    let migration = json!({"metadata": {"name": "secrets"}, "spec": {"resource": {"resource": "secrets"}}});
    admin.ask(Method::POST, path, Some(&migration)).await.expect("a migration");
    until("the migration has succeeded", async || {
        let migration = admin.ask(Method::GET, &format!("{path}/secrets"), None).await.expect("a migration");
        migration.is_condition_true("Succeeded")
    })
    .await;
}

async fn bad_flags_are_refused_by_name() {
    let cases = [
        "--controllers=jobs",
        "--enable-leader-migration=true",
        "--feature-gates=StatefulSetRecreateStrategy=true",
        "--horizontal-pod-autoscaler-tolerance=20%",
        "--leader-elect-renew-deadline=20s",
        "--node-cidr-mask-size=8",
        "--node-monitor-grace-period=0",
        "--service-account-private-key-file=ca.crt",
        "--tls-min-version=3",
    ];
    for flag in cases {
        let mut manager = manager(flag);
        tokio::time::timeout(Duration::from_secs(60), manager.ended()).await.expect(flag);
        assert!(!manager.wait().expect("it has ended").success(), "{flag}");
        let name = flag.split('=').next().expect("a name");
        let log = manager.log_tail();
        assert!(log.lines().last().is_some_and(|line| line.contains(name)), "{flag}: {log}");
    }
}

async fn controllers_work(admin: &Client) {
    let create = async |resource: &Resource, name: &str, mut object: Value| {
        (object["apiVersion"], object["kind"]) = (json!(resource.api_version()), json!(resource.kind));
        object["metadata"]["name"] = name.into();
        if resource.namespaced {
            object["metadata"]["namespace"] = "default".into();
        }
        admin.create(resource, &object).await.expect(name)
    };
    let get = async |resource: &Resource, name: &str| admin.get(resource, "default", name).await.unwrap_or_default();
    let pods = async |labels| admin.list(&PODS, &Selection::all().labels(labels)).await.expect("a list").items.len();
    until("the default account exists", async || !get(&SERVICE_ACCOUNTS, "default").await.is_null()).await;

    let pod =
        |app| json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [{"name": "c", "image": "a"}]}});
    for name in ["done-1", "done-2"] {
        let mut pod = create(&PODS, name, pod("done")).await;
        pod["status"]["phase"] = "Succeeded".into();
        admin.update_status(&PODS, &pod).await.expect("a status");
    }
    create(&NODES, "silent", json!({})).await;
    create(&DEPLOYMENTS, "d", json!({"spec": {"selector": {"matchLabels": {"app": "d"}}, "template": pod("d")}})).await;
    until("the Deployment has a pod", async || pods("app=d").await == 1).await;
    admin.delete(&DEPLOYMENTS, "default", "d", &Default::default()).await.expect("the Deployment exists");
    until("the pod is collected", async || pods("app=d").await == 0).await;

    let annotations = json!({"kubernetes.io/service-account.name": "default"});
    let secret = json!({"metadata": {"annotations": annotations}, "type": "kubernetes.io/service-account-token"});
    create(&SECRETS, "token", secret).await;
    until("the Secret is filled", async || get(&SECRETS, "token").await["data"]["token"].is_string()).await;
    let token = BASE64_STANDARD.decode(get(&SECRETS, "token").await.text("/data/token")).expect("base64");
    let account = admin.clone().with_token(Token::Fixed(String::from_utf8(token).expect("text")));
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let review = account.ask(Method::POST, "/apis/authentication.k8s.io/v1/selfsubjectreviews", Some(&review)).await;
    assert_eq!(review.expect("accepted").text("/status/userInfo/username"), "system:serviceaccount:default:default");

    let policies = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
    let rule = json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"], "operations": ["*"]});
    let policy = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy", "metadata": {"name": "p"},
        "spec": {
            "matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "object.spec.size > 1"}],
        },
    });
    admin.ask(Method::POST, policies, Some(&policy)).await.expect("a policy");
    until("the policy has a warning", async || {
        let policy = admin.ask(Method::GET, &format!("{policies}/p"), None).await.expect("a policy");
        policy.text("/status/typeChecking/expressionWarnings/0/warning").contains("undefined field 'size'")
    })
    .await;

    until("the node has a /26", async || get(&NODES, "silent").await["spec"]["podCIDR"] == "10.244.0.0/26").await;
    until("the node is Unknown", async || get(&NODES, "silent").await.condition("Ready").is_some()).await;
    let is_unknown =
        async || get(&NODES, "silent").await.condition("Ready").is_some_and(|it| it["status"] == "Unknown");
    let ready = Patch::Strategic(json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}));
    admin.patch_status(&NODES, "", "silent", &ready).await.expect("a node");
    let marked_unknown = tokio::time::timeout(Duration::from_secs(45), until("the node is Unknown again", is_unknown));
    marked_unknown.await.expect("sooner than after the default grace period");
    until("one finished pod is left", async || pods("app=done").await == 1).await;
}

fn rudder(arguments: &str) -> Process {
    let mut command = Command::new(crate::PROGRAM);
    command.args(arguments.split(' '));
    Process::spawn(command, None).expect("the path exists")
}

fn manager(more: &str) -> Process {
    rudder(&format!("controller-manager {KUBEADM} {more}"))
}

fn stop(mut server: Process) {
    server.signal(libc::SIGKILL).expect("it runs");
    server.wait().expect("the child exits");
}

/// `keys` are the names of the keys for Secrets, of which the first encrypts.
async fn start_api_server(keys: &[&str]) -> (Process, Client) {
    let keys = keys.iter().map(|name| json!({"name": name, "secret": BASE64_STANDARD.encode(format!("{name:-<32}"))}));
    let encryption = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["secrets"], "providers": [{"secretbox": {"keys": keys.collect::<Vec<_>>()}}]}],
    });
    fs::write("encryption.json", encryption.to_string()).expect("the test machine's tmpfs is writable");
    let server = rudder(&format!(
        "apiserver --etcd-servers={} --advertise-address={} --authorization-mode=Node,RBAC --client-ca-file=ca.crt \
         --tls-cert-file=server.crt --tls-private-key-file=server.key --token-auth-file=tokens.csv \
         --service-cluster-ip-range=10.96.0.0/24 --service-account-issuer=https://cluster.example \
         --service-account-key-file=sa.key --service-account-signing-key-file=sa.key \
         --encryption-provider-config=encryption.json",
        etcd::URL,
        testkit::ADDRESS,
    ));
    let trust = Trust { authorities: fs::read("ca.crt").ok(), identity: None };
    let admin = Client::connect(SERVER, &trust, Some(Token::Fixed("admin".into()))).expect("an address");
    let is_ready = async || {
        let request = http::Request::get("/readyz").body(api_client::body("")).expect("a request");
        admin.send(request).await.is_ok_and(|response| response.status().is_success())
    };
    tokio::select! {
        () = until("the API server is ready", is_ready) => {}
        () = server.ended() => panic!("{}", server.log_tail()),
    }
    (server, admin)
}

/// The manager authenticates with a client certificate, which its controllers' requests must not carry.
fn write_credentials() {
    let write = |name: &str, content: &str| fs::write(name, content).expect("the test machine's tmpfs is writable");
    let subject = |name: &str| {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("an address");
        params.distinguished_name.push(DnType::CommonName, name);
        (params, KeyPair::generate().expect("a key"))
    };
    let (mut params, key) = subject("authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    write("ca.key", &key.serialize_pem());
    let authority = CertifiedIssuer::self_signed(params, key).expect("a certificate");
    write("ca.crt", &authority.pem());
    for (file, name) in [("server", "kube-apiserver"), ("manager", "system:kube-controller-manager")] {
        let (params, key) = subject(name);
        write(&format!("{file}.crt"), &params.signed_by(&key, &authority).expect("a certificate").pem());
        write(&format!("{file}.key"), &key.serialize_pem());
    }
    write("sa.key", include_str!("../../../components/apiserver/src/authentication/testdata/rsa.pem"));
    write("tokens.csv", "admin,admin,1,system:masters");
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "a",
        "clusters": [{"name": "a", "cluster": {"server": SERVER, "certificate-authority": "ca.crt"}}],
        "users": [{"name": "a", "user": {"client-certificate": "manager.crt", "client-key": "manager.key"}}],
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
    });
    write("manager.conf", &config.to_string());
}
