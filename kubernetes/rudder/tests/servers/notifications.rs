//! docs/rudder/notifications.md, with a receiver in the test's process.

use std::sync::Arc;

use api_client::{
    Client, Patch,
    resource::{CONFIG_MAPS, INGRESSES, NODES, PERSISTENT_VOLUME_CLAIMS, PODS, SECRETS},
};
use bytes::Bytes;
use http::{Method, Request, Response};
use parking_lot::Mutex;
use schema::ObjectExt as _;
use serde_json::{Value, json};
use testkit::{Lab, Machine, lan::TEST_ADDRESS, peers::https, until, workloads};
use time::{Duration, OffsetDateTime};

use crate::{
    cluster::claim,
    doctor::{ERROR, WARNING, add_name_server},
    status::status_until,
};

const CONFIG: &str = "/etc/rudder/config.yaml";
const SECRET: &str = "hunter2";
const LOCAL: &str = "only backups are on the disks of its own servers";
const SITE: &str = "web.test (Secret default/web) expires in 2d";
const NO_QUORUM: &str = "the store has no quorum";

#[derive(Default)]
struct Received {
    refuses: bool,
    accepted: Vec<Value>,
    refused: Vec<Value>,
    heartbeats: usize,
}

struct Receiver {
    received: Arc<Mutex<Received>>,
    certificate: String,
}

impl Receiver {
    async fn start() -> Self {
        let received = Arc::new(Mutex::new(Received::default()));
        let shared = received.clone();
        let address = format!("{TEST_ADDRESS}:8443");
        let handler = move |request: Request<Bytes>| {
            let mut received = shared.lock();
            let path = request.uri().path().to_owned();
            if request.method() == Method::GET {
                assert_eq!(path, format!("/ping/{SECRET}"));
                received.heartbeats += 1;
                return Response::default();
            }
            assert_eq!(path, format!("/hooks/{SECRET}"));
            let body = serde_json::from_slice(request.body()).unwrap();
            if received.refuses {
                received.refused.push(body);
                return Response::builder().status(500).body(path).unwrap();
            }
            received.accepted.push(body);
            Response::default()
        };
        Self { certificate: https::start(&address, &[&TEST_ADDRESS.to_string()], handler).await, received }
    }

    async fn start_server(&self, machine: &Machine, arguments: &str) {
        let url = format!("https://{TEST_ADDRESS}:8443");
        let urls = format!("notify-url: {url}/hooks/{SECRET}\nnotify-heartbeat-url: {url}/ping/{SECRET}");
        machine.write(CONFIG, format!("{urls}\nnotify-interval: 1s\nkubelet-arg: [volume-stats-agg-period=1s]\n"));
        machine.write("/run/receiver.crt", &self.certificate);
        machine.spawn_with("SSL_CERT_FILE=/run/receiver.crt", arguments);
        machine.ready().await;
    }

    /// The statuses of the accepted events whose message has this text.
    fn statuses(&self, text: &str) -> Vec<String> {
        let received = self.received.lock();
        let events = received.accepted.iter().flat_map(|body| body.items("/events"));
        events.filter(|it| it.text("/message").contains(text)).map(|it| it.text("/status").to_owned()).collect()
    }

    async fn gets(&self, text: &str, statuses: &[&str]) {
        until(&format!("{text:?} is {statuses:?}"), async || self.statuses(text).len() >= statuses.len()).await;
        assert_eq!(self.statuses(text), statuses, "{text}");
    }

    async fn gets_a_heartbeat(&self) {
        let before = self.received.lock().heartbeats;
        until("a heartbeat arrives", async || self.received.lock().heartbeats > before).await;
    }
}

pub async fn each_problem_is_told_once_through_a_refusal_and_a_new_leader(lab: Lab) {
    let [first, second] = lab.machines();
    [&first, &second].into_iter().for_each(add_name_server);
    let receiver = Receiver::start().await;
    first.write(CONFIG, format!("notify-url: {SECRET}\n"));
    first.refused("rudder check-config", "config.yaml:1: notify-url: expected a valid https://");
    receiver.start_server(&first, "").await;
    let client = first.client();
    receiver.gets("this webhook now gets", &["started"]).await;
    receiver.gets(LOCAL, &["firing"]).await;
    receiver.gets_a_heartbeat().await;
    assert!(status_until(&first, 0, &[LOCAL]).await.ends_with("No problems found.\n"));

    fill_a_claim(&client).await;
    receiver.gets("a claim will be full soon: default/data", &["firing"]).await;
    status_until(&first, 0, &["a claim will be full soon", "but see the notes above"]).await;

    // The second server has a small disk, and brings a bucket at whose port nothing listens.
    second.must("mkdir -p /var/lib/kubelet; mount -t tmpfs -o size=100m tmpfs /var/lib/kubelet");
    second.must("fallocate -l 92M /var/lib/kubelet/filler");
    second.write("/run/s3", "aws_access_key_id=a\naws_secret_access_key=b\n");
    let s3 = "--backup-s3 s3://bucket --backup-s3-endpoint http://127.0.0.1:9000 --backup-s3-credentials-file /run/s3";
    let join = format!("{} {s3} --backup-without-passphrase", first.join_arguments("--control-plane"));
    receiver.start_server(&second, &join).await;
    let lasting = ["backups to S3 fail on the server m2", "a disk will be full soon: m2 has"];
    for text in lasting {
        receiver.gets(text, &["firing"]).await;
    }
    status_until(&first, WARNING, &lasting).await;
    receiver.gets(LOCAL, &["firing", "resolved"]).await;

    a_problem_passes_while_the_webhook_refuses(&receiver, &first, &client).await;
    let mut written = vec![client.get(&NODES, "", first.name()).await.unwrap().to_string(), record(&client).await];
    first.stop().await;
    written.push(first.log());
    let tells_of_quorum = |body: &Value| body.text("/server") == "m2" && body.text("/text").contains(NO_QUORUM);
    until("the other server tries to tell", async || receiver.received.lock().refused.iter().any(tells_of_quorum))
        .await;
    receiver.received.lock().refuses = false;
    receiver.gets(NO_QUORUM, &["firing"]).await;

    // Without the settings, the first server leaves the lead to the second.
    first.write(CONFIG, "{}");
    first.start("").await;
    receiver.gets(SITE, &["firing", "resolved"]).await;
    receiver.gets(NO_QUORUM, &["firing", "resolved"]).await;
    second.must("rm /var/lib/kubelet/filler");
    receiver.gets(lasting[1], &["firing", "resolved"]).await;
    receiver.gets_a_heartbeat().await;
    assert_eq!(receiver.statuses(lasting[0]), ["firing"]);
    assert_eq!(receiver.statuses("a claim will be full soon"), ["firing"]);
    assert_eq!(receiver.statuses("this webhook now gets"), ["started"]);

    written.push(second.log());
    written.extend(receiver.received.lock().accepted.iter().map(Value::to_string));
    for text in written {
        assert!(!text.contains(SECRET), "{text}");
    }
}

async fn fill_a_claim(client: &Client) {
    let mut small = claim("data");
    small["spec"]["storageClassName"] = "disk".into();
    small["spec"]["resources"]["requests"]["storage"] = "32Mi".into();
    client.create(&PERSISTENT_VOLUME_CLAIMS, &small).await.unwrap();
    let mut pod = workloads::pod("writer", "dd if=/dev/zero of=/data/large bs=1M count=40; sleep 1000");
    pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    client.create(&PODS, &pod).await.unwrap();
}

async fn a_problem_passes_while_the_webhook_refuses(receiver: &Receiver, server: &Machine, client: &Client) {
    receiver.received.lock().refuses = true;
    write_certificate(client, Duration::hours(60)).await;
    let spec = json!({"rules": [{"host": "web.test"}], "tls": [{"hosts": ["web.test"], "secretName": "web"}]});
    let ingress = json!({"metadata": {"name": "web", "namespace": "default"}, "spec": spec});
    client.create(&INGRESSES, &ingress).await.unwrap();
    status_until(server, ERROR, &[SITE, "notifications: the webhook answers 500"]).await;
    let heartbeats = receiver.received.lock().heartbeats;
    let is_stored = async |status: &str| {
        let record: Value = serde_json::from_str(&record(client).await).unwrap();
        let is_meant = |event: &Value| event.text("/status") == status && event.text("/message").contains(SITE);
        record.items("/unsent").iter().any(is_meant)
    };
    until("its beginning is stored", async || is_stored("firing").await).await;
    write_certificate(client, Duration::days(60)).await;
    until("its end is stored", async || is_stored("resolved").await).await;
    assert_eq!(receiver.received.lock().heartbeats, heartbeats);
}

async fn record(client: &Client) -> String {
    let stored = client.get(&CONFIG_MAPS, "kube-system", "rudder-notifications").await.unwrap();
    stored.text("/data/cluster").to_owned()
}

async fn write_certificate(client: &Client, left: Duration) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut parameters = rcgen::CertificateParams::new(["web.test".to_owned()]).unwrap();
    parameters.not_after = OffsetDateTime::now_utc() + left;
    let data = json!({"tls.crt": parameters.self_signed(&key).unwrap().pem(), "tls.key": key.serialize_pem()});
    let object = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "web"}, "type": "kubernetes.io/tls", "stringData": data,
    });
    let patch = Patch::Apply { object, manager: "test".into(), force: true };
    client.patch(&SECRETS, "default", "web", &patch).await.unwrap();
}
