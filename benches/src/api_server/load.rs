//! Requests to an API server over connections with one request at a time each.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::Context;
use bytes::Bytes;
use clap::ValueEnum;
use hdrhistogram::Histogram;
use http_body_util::{BodyExt, Full};
use hyper::{
    Method, Request, Response,
    body::Incoming,
    client::conn::http1::{self, SendRequest},
    header,
};
use hyper_util::rt::TokioIo;
use rand::Rng as _;
use rustls::{ClientConfig, pki_types::ServerName};
use serde_json::json;
use tokio::{net::TcpStream, task::JoinSet};
use tokio_rustls::TlsConnector;

use super::wrk;
use crate::{
    measure::{latencies, micros},
    seed,
};

/// Where lists and watches look; what is created goes elsewhere.
const FILLED: &str = "kube-public";
const CREATED: &str = "default";

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Work {
    Create,
    /// Creates with `generateName`, sent by `wrk`, which must be installed.
    CreateWrk,
    Update,
    Patch,
    Get,
    List,
    /// The pods of one node, as its kubelet asks for them.
    ListNode,
    /// As Go's clients ask for it.
    ListProtobuf,
    Watch,
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Work::Create => "create",
            Work::CreateWrk => "create-wrk",
            Work::Update => "update",
            Work::Patch => "patch",
            Work::Get => "get",
            Work::List => "list",
            Work::ListNode => "list-node",
            Work::ListProtobuf => "list-protobuf",
            Work::Watch => "watch",
        })
    }
}

#[derive(Clone)]
pub struct Target {
    port: u16,
    authorization: header::HeaderValue,
    tls: Arc<ClientConfig>,
}

/// What a workload gave.
pub struct Outcome {
    pub operations: u64,
    elapsed: Duration,
    latency: Histogram<u64>,
    pub errors: BTreeMap<String, u64>,
}

impl Outcome {
    fn new() -> Outcome {
        Outcome { operations: 0, elapsed: Duration::ZERO, latency: latencies(), errors: BTreeMap::new() }
    }

    pub fn per_second(&self) -> f64 {
        self.operations as f64 / self.elapsed.as_secs_f64()
    }

    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        self.latency.value_at_quantile(quantile) as f64 / 1000.0
    }

    fn add(&mut self, other: Outcome) {
        self.operations += other.operations;
        self.latency.add(&other.latency).expect("all have the same bounds");
        for (error, count) in other.errors {
            *self.errors.entry(error).or_default() += count;
        }
    }
}

impl Target {
    pub fn new(port: u16, token: &str, tls: Arc<ClientConfig>) -> anyhow::Result<Target> {
        Ok(Target { port, authorization: format!("Bearer {token}").parse()?, tls })
    }

    pub async fn is_ready(&self) -> bool {
        let asked = async {
            let answer = self.connect().await?.ask(Method::GET, "/readyz", Bytes::new()).await?;
            anyhow::Ok(answer.status().is_success())
        };
        asked.await.unwrap_or(false)
    }

    async fn connect(&self) -> anyhow::Result<Connection> {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from("localhost").expect("it is a name");
        let stream = TlsConnector::from(self.tls.clone()).connect(name, stream).await?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // Its end shows as the error of the next request.
        tokio::spawn(connection);
        Ok(Connection { sender, authorization: self.authorization.clone(), accept: "application/json" })
    }
}

struct Connection {
    sender: SendRequest<Full<Bytes>>,
    authorization: header::HeaderValue,
    accept: &'static str,
}

impl Connection {
    async fn ask(&mut self, method: Method, path: &str, body: Bytes) -> anyhow::Result<Response<Incoming>> {
        let media = if method == Method::PATCH { "application/strategic-merge-patch+json" } else { "application/json" };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, "localhost")
            .header(header::AUTHORIZATION, &self.authorization)
            .header(header::ACCEPT, self.accept)
            .header(header::CONTENT_TYPE, media)
            .body(Full::new(body))?;
        self.sender.ready().await?;
        Ok(self.sender.send_request(request).await?)
    }

    /// An error tells the server's own words.
    async fn done(&mut self, method: Method, path: &str, body: Bytes) -> anyhow::Result<()> {
        let mut answer = self.ask(method, path, body).await?;
        let status = answer.status();
        if !status.is_success() {
            let text = answer.into_body().collect().await?.to_bytes();
            anyhow::bail!("{status}: {}", String::from_utf8_lossy(&text));
        }
        while let Some(frame) = answer.frame().await {
            frame?;
        }
        Ok(())
    }
}

/// A pod as a Deployment makes it, about 1 KiB.
fn pod(name: &str, turn: u64) -> Bytes {
    pod_on("", name, turn)
}

fn pod_on(node: &str, name: &str, turn: u64) -> Bytes {
    // Written once: the load shares the machine with what is measured.
    static POD: LazyLock<String> = LazyLock::new(template);
    POD.replacen("@node", node, 1).replacen("@name", name, 1).replacen("@turn", &turn.to_string(), 1).into()
}

fn template() -> String {
    let hash = format!("{:010x}", seed::random(0).random_range(0..1_u64 << 40));
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": "@name",
            "labels": {"app": "web", "tier": "frontend", "pod-template-hash": hash, "turn": "@turn"},
            "annotations": {"prometheus.io/scrape": "true", "prometheus.io/port": "8080"},
        },
        "spec": {"nodeName": "@node", "containers": [{
            "name": "web",
            "image": "nginx:1.29",
            "ports": [{"name": "http", "containerPort": 8080}],
            "env": [
                {"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
                {"name": "DATABASE", "value": "db.default.svc.cluster.local:5432"},
            ],
            "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"memory": "256Mi"}},
            "readinessProbe": {"httpGet": {"path": "/healthz", "port": "http"}, "periodSeconds": 5},
            "volumeMounts": [{"name": "config", "mountPath": "/etc/web"}],
        }], "volumes": [{"name": "config", "configMap": {"name": "web"}}]},
    });
    pod.to_string()
}

fn pods(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/pods")
}

/// Gives the namespace that is listed its pods, a hundred on each node.
pub async fn fill(target: &Target, count: u32) -> anyhow::Result<()> {
    const CONNECTIONS: u32 = 20;
    let mut tasks = JoinSet::new();
    for first in 0..CONNECTIONS {
        let mut connection = target.connect().await?;
        tasks.spawn(async move {
            for number in (first..count).step_by(CONNECTIONS as usize) {
                let node = format!("node-{}", number % count.div_ceil(100));
                connection.done(Method::POST, &pods(FILLED), pod_on(&node, &format!("pod-{number}"), 0)).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended?.context("fill")?;
    }
    Ok(())
}

/// Works for `time`; a watch counts what its watchers see of the clients' updates.
pub async fn run(work: Work, target: &Target, clients: u16, watchers: u16, time: Duration) -> anyhow::Result<Outcome> {
    static RUNS: AtomicU64 = AtomicU64::new(0);
    if work == Work::CreateWrk {
        return create_with_wrk(target, clients, time).await;
    }
    let run = RUNS.fetch_add(1, Ordering::Relaxed);
    let events = Arc::new(AtomicU64::new(0));
    let mut watching = JoinSet::new();
    if work == Work::Watch {
        for _ in 0..watchers {
            let mut connection = target.connect().await?;
            // Without the pods that are there, of which a faster server has made more.
            let path =
                format!("{}?watch=true&sendInitialEvents=false&resourceVersionMatch=NotOlderThan", pods(CREATED));
            let mut answer = connection.ask(Method::GET, &path, Bytes::new()).await?;
            anyhow::ensure!(answer.status().is_success(), "watch: {}", answer.status());
            let events = events.clone();
            watching.spawn(async move {
                // Its connection lives as long as it does.
                let _connection = connection;
                while let Some(Ok(frame)) = answer.frame().await {
                    let lines = frame.data_ref().map_or(0, |data| memchr::memchr_iter(b'\n', data).count());
                    events.fetch_add(lines as u64, Ordering::Relaxed);
                }
            });
        }
    }
    let mut ready = Vec::new();
    for client in 0..clients {
        let mut connection = target.connect().await?;
        let own = format!("run-{run}-{client}");
        if matches!(work, Work::Update | Work::Patch | Work::Get | Work::Watch) {
            connection.done(Method::POST, &pods(CREATED), pod(&own, 0)).await?;
        }
        ready.push(keep_asking(work, connection, own, time));
    }
    let begin = Instant::now();
    let seen = events.load(Ordering::Relaxed);
    let mut tasks: JoinSet<Outcome> = ready.into_iter().collect();
    let mut outcome = Outcome::new();
    while let Some(ended) = tasks.join_next().await {
        outcome.add(ended?);
    }
    outcome.elapsed = begin.elapsed();
    if work == Work::Watch {
        outcome.operations = events.load(Ordering::Relaxed) - seen;
    }
    Ok(outcome)
}

async fn create_with_wrk(target: &Target, clients: u16, time: Duration) -> anyhow::Result<Outcome> {
    let url = format!("https://127.0.0.1:{}{}", target.port, pods(CREATED));
    let body = String::from_utf8_lossy(&pod("wrk-", 0)).replace(r#""name":"wrk-""#, r#""generateName":"wrk-""#);
    let summary = wrk::post(&url, &body, target.authorization.to_str()?, clients, time).await?;
    let mut outcome = Outcome { operations: summary.succeeded, elapsed: summary.elapsed, ..Outcome::new() };
    summary.percentiles.into_iter().for_each(|micros| outcome.latency.saturating_record(micros));
    outcome.errors.extend((summary.failed > 0).then(|| ("failed in wrk".to_owned(), summary.failed)));
    Ok(outcome)
}

async fn keep_asking(work: Work, mut connection: Connection, own: String, time: Duration) -> Outcome {
    let mut outcome = Outcome::new();
    let end = Instant::now() + time;
    let path = format!("{}/{own}", pods(CREATED));
    if work == Work::ListProtobuf {
        connection.accept = "application/vnd.kubernetes.protobuf";
    }
    for turn in 1.. {
        let begin = Instant::now();
        if begin >= end {
            break;
        }
        let asked = match work {
            Work::Create | Work::CreateWrk => {
                connection.done(Method::POST, &pods(CREATED), pod(&format!("{own}-{turn}"), turn)).await
            }
            Work::Update | Work::Watch => connection.done(Method::PUT, &path, pod(&own, turn)).await,
            Work::Patch => {
                let patch = format!(r#"{{"metadata":{{"labels":{{"turn":"{turn}"}}}}}}"#);
                connection.done(Method::PATCH, &path, patch.into()).await
            }
            Work::Get => connection.done(Method::GET, &path, Bytes::new()).await,
            Work::ListNode => {
                connection.done(Method::GET, "/api/v1/pods?fieldSelector=spec.nodeName=node-0", Bytes::new()).await
            }
            Work::List | Work::ListProtobuf => connection.done(Method::GET, &pods(FILLED), Bytes::new()).await,
        };
        match asked {
            Ok(()) => {
                outcome.operations += 1;
                outcome.latency.saturating_record(micros(begin.elapsed()));
            }
            Err(error) => {
                *outcome.errors.entry(format!("{error:#}")).or_default() += 1;
                if connection.sender.is_closed() {
                    break;
                }
            }
        }
    }
    outcome
}
