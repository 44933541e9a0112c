//! All keys are rotated on three servers and a worker, while requests go on.

use std::{
    fs,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use api_client::{
    Client, Error, Selection, Token, Trust,
    resource::{CONFIG_MAPS, SECRETS},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::Method;
use schema::ObjectExt as _;
use serde_json::json;
use testkit::{Lab, Machine, eventually, until};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{assert_readable, create_secret, key_of, store};

pub async fn keys_are_rotated_without_a_failed_request(lab: Lab) {
    let [a, b, c] = lab.servers("").await;
    let worker = lab.machine();
    worker.join_worker(&a, "").await;
    let pods = [Pod::run(&a, &worker, "on-worker").await, Pod::run(&a, &b, "on-server").await];
    let containers = [worker.containers(), b.containers()];
    create_secret(&a.client(), "first").await.unwrap();

    c.stop().await;
    let load = Load::start([a.clone(), b.clone()], pods.clone());
    encryption_key(&a, &b, &c).await;
    authority([&a, &b, &c], &worker).await;
    service_account_key(&c, &pods).await;
    load.finish().await;
    assert_eq!([worker.containers(), b.containers()], containers);

    // A server that was left behind catches up before it serves. It also connects under the store's new authority.
    c.stop().await;
    assert!(a.must("rudder rotate encryption-key --force --timeout 3s").contains("server m3"));
    c.restart().await;
    assert_readable(&c.client(), "first").await;
    b.stop().await;
    b.refused("rudder replace-authority --yes", "rudder rotate");
    lab.machine().join_worker(&c, "").await;
}

/// The third server is down at first.
async fn encryption_key(a: &Machine, b: &Machine, c: &Machine) {
    let old = key_of(a, "first").await;
    b.refused("rudder rotate encryption-key --timeout 1s", "server m3");
    assert!(a.must("rudder rotate status").contains("encryption-key, in the phase \"trust\""));
    a.refused("rudder rotate authority", "another rotation is in progress");
    assert_eq!(key_of(a, "first").await, old);
    c.restart().await;
    a.must("rudder rotate encryption-key");
    let new = key_of(c, "first").await;
    assert!(new.is_some() && new != old);
    assert_readable(&c.client(), "first").await;
    let status = b.must("rudder rotate status");
    assert!(status.contains(&new.unwrap()) && !status.contains(&old.unwrap()), "{status}");
}

async fn authority(servers: [&Machine; 3], worker: &Machine) {
    let [a, b, _] = servers;
    let files = "cd /var/lib/rudder/pki; sha256sum ca.key front-proxy-ca.key store-ca.key";
    let old_files = a.must(files);
    let old_admin = a.client();
    let mut old_watch = old_admin.watch(&CONFIG_MAPS, &Selection::all().namespace("none"), "").await.unwrap();
    a.must("rudder token; rudder token --control-plane");

    worker.stop().await;
    let rotate = "rudder rotate authority --timeout 3s";
    until("only the worker is missing", async || b.run(rotate).1.contains("still waiting for node m4.")).await;
    worker.restart().await;
    b.must("rudder rotate authority --keep-old");
    assert_readable(&old_admin, "first").await;
    a.must("rudder rotate authority");

    assert_eq!(old_admin.get(&SECRETS, "default", "first").await.unwrap_err().code(), Some(401));
    let closed = async { while let Some(Ok(_)) = old_watch.next().await {} };
    tokio::time::timeout(Duration::from_secs(60), closed).await.expect("the revoked client's watch ends");
    assert_eq!(a.must("rudder token list").lines().count(), 1);
    let new_files = a.must(files);
    assert!(new_files.lines().all(|line| !old_files.contains(line)));
    let bundle = a.must("cat /var/lib/rudder/pki/ca.crt");
    assert_eq!(bundle.matches("BEGIN").count(), 1);
    assert_eq!(worker.must("cat /var/lib/rudder/ca.crt"), bundle);
    for server in servers {
        assert_eq!(server.must(files), new_files);
        for path in ["/api/v1/nodes/m2/proxy/pods", "/api/v1/nodes/m4/proxy/pods", "/apis/metrics.k8s.io/v1beta1/nodes"]
        {
            until(path, async || server.client().ask(Method::GET, path, None).await.is_ok()).await;
        }
    }
    for (namespace, name, key) in [
        ("default", "kube-root-ca.crt", "ca.crt"),
        ("kube-system", "extension-apiserver-authentication", "client-ca-file"),
    ] {
        let published = async || a.client().get(&CONFIG_MAPS, namespace, name).await.unwrap();
        until(name, async || published().await["data"][key].as_str().map(str::trim) == Some(&bundle)).await;
    }
    let listed = worker.must("rudder certificates");
    assert_eq!(listed.lines().filter(|line| line.contains("kubernetes@")).count(), 3, "{listed}");
    for record in store(a).get(client::Get::prefix("/rudder/")).await.unwrap().kvs {
        assert!(!String::from_utf8_lossy(&record.value).contains("PRIVATE KEY"));
    }
}

async fn service_account_key(server: &Machine, pods: &[Pod; 2]) {
    let legacy = json!({
        "type": "kubernetes.io/service-account-token",
        "metadata": {"namespace": "default", "name": "legacy", "annotations": {"kubernetes.io/service-account.name": "default"}},
    });
    server.client().create(&SECRETS, &legacy).await.unwrap();
    let legacy_token = async || {
        let secret = server.client().get(&SECRETS, "default", "legacy").await.ok()?;
        String::from_utf8(BASE64_STANDARD.decode(secret["data"]["token"].as_str()?).ok()?).ok()
    };
    let old_tokens = [eventually("the Secret has a token", &legacy_token).await, pods[0].token(), pods[1].token()];
    assert!(server.must("rudder rotate service-account-key --grace 3s").contains("default/legacy gets a new token"));
    for token in old_tokens {
        assert_eq!(pods[0].request(server, token).await.unwrap_err().code(), Some(401));
    }
    pods[0].request(server, legacy_token().await.unwrap()).await.unwrap();
}

/// A pod's access to the API, as a program has it that loads the authority once and the token for each request.
#[derive(Clone)]
struct Pod {
    authority: Vec<u8>,
    token: PathBuf,
}

impl Pod {
    async fn run(server: &Machine, node: &Machine, name: &str) -> Self {
        let pod = node.run_pod(&server.client(), name, "exec sleep 1000").await;
        let uid = pod.uid();
        let volume = pod.text("/spec/volumes/0/name");
        let volume = node.path(&format!("/var/lib/kubelet/pods/{uid}/volumes/kubernetes.io~projected/{volume}"));
        Self { authority: fs::read(volume.join("ca.crt")).unwrap(), token: volume.join("token") }
    }

    fn token(&self) -> String {
        fs::read_to_string(&self.token).unwrap()
    }

    async fn request(&self, server: &Machine, token: String) -> Result<(), Error> {
        let trust = Trust { authorities: Some(self.authority.clone()), ..Trust::default() };
        Client::connect(&server.url(), &trust, Some(Token::Fixed(token)))?
            .ask(Method::GET, "/api", None)
            .await
            .map(drop)
    }
}

/// Writes Secrets through one server and reads them through the other, and makes the pods' requests. Each request has a
/// new connection.
struct Load {
    stop: CancellationToken,
    task: JoinHandle<usize>,
    /// The errors by round.
    failures: Arc<Mutex<Vec<(usize, String)>>>,
}

impl Load {
    fn start(servers: [Machine; 2], pods: [Pod; 2]) -> Self {
        let stop = CancellationToken::new();
        let failures = Arc::new(Mutex::new(Vec::new()));
        let stopped = stop.clone();
        let failed = failures.clone();
        let task = tokio::spawn(async move {
            let mut round = 0;
            while !stopped.is_cancelled() {
                let writer = &servers[round % 2];
                let reader = &servers[1 - round % 2];
                let name = format!("load-{round}");
                let requests = async {
                    create_secret(&writer.client(), &name).await?;
                    reader.client().get(&SECRETS, "default", &name).await?;
                    pods[0].request(writer, pods[0].token()).await?;
                    pods[1].request(reader, pods[1].token()).await
                };
                if let Err(error) = requests.await {
                    failed.lock().unwrap().push((round, error.to_string()));
                }
                round += 1;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            round
        });
        Self { stop, task, failures }
    }

    async fn finish(self) {
        self.stop.cancel();
        let rounds = self.task.await.unwrap();
        let failures = self.failures.lock().unwrap();
        assert!(failures.is_empty(), "failed in {rounds} rounds: {failures:?}");
        assert!(rounds > 5);
    }
}
